//! Which system calls a container may make.
//!
//! `RuntimeDefault` is what containerd and Docker agree on: all that ordinary programs need, and
//! more with the capabilities that a container has. Calls that a machine's libseccomp does not know
//! by name are left out by runc.

use std::path::Path;

use oci_spec::runtime::{Capability, LinuxSeccomp};
use serde_json::{Value, json};

use crate::{Error, Seccomp, Security};

/// The seccomp action that permits a system call.
const ALLOW: &str = "SCMP_ACT_ALLOW";
/// The seccomp action that fails a system call with an errno.
const REFUSE: &str = "SCMP_ACT_ERRNO";
/// The errno returned for `clone3`. It makes the C library fall back to `clone`, whose flags
/// seccomp can filter.
const ENOSYS: i32 = 38;
/// The mask of the `clone` flags that create namespaces: CLONE_NEWNS, _NEWCGROUP, _NEWUTS, _NEWIPC,
/// _NEWUSER, _NEWPID and _NEWNET.
const NEW_NAMESPACES: u32 = 0x7e02_0000;
/// The socket family of the kernel's crypto API, which the default profile denies.
const AF_ALG: u32 = 38;
/// The socket family that reaches the hypervisor, which the default profile denies.
const AF_VSOCK: u32 = 40;
/// The allowed arguments of `personality`: PER_LINUX, PER_LINUX32, UNAME26, the last two together,
/// and the query.
const PERSONALITIES: [u32; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// The system calls on files that the default profile allows.
const FILE_SYSCALLS: &str = "access cachestat chdir chmod chown chown32 close close_range copy_file_range creat dup dup2 dup3 \
    faccessat faccessat2 fadvise64 fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 \
    fchownat fcntl fcntl64 fdatasync fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs \
    fstatfs64 fsync ftruncate ftruncate64 futimesat getcwd getdents getdents64 getxattr getxattrat inotify_add_watch \
    inotify_init inotify_init1 inotify_rm_watch ioctl lchown lchown32 lgetxattr link linkat listmount listxattr listxattrat \
    llistxattr _llseek lremovexattr lseek lsetxattr lstat lstat64 mkdir mkdirat mknod mknodat name_to_handle_at newfstatat \
    open openat openat2 pread64 preadv preadv2 pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv removexattr \
    removexattrat rename renameat renameat2 rmdir sendfile sendfile64 setxattr setxattrat splice stat stat64 statfs statfs64 \
    statmount statx symlink symlinkat sync sync_file_range syncfs tee truncate truncate64 umask unlink unlinkat utime \
    utimensat utimensat_time64 utimes vmsplice write writev";
/// The system calls for polling, futexes, pipes and asynchronous I/O that the default profile
/// allows.
const WAIT_SYSCALLS: &str = "epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old \
    eventfd eventfd2 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake get_robust_list io_cancel io_destroy \
    io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit _newselect pause pipe pipe2 poll ppoll ppoll_time64 \
    pselect6 pselect6_time64 select set_robust_list signalfd signalfd4";
/// The system calls for memory management that the default profile allows.
const MEMORY_SYSCALLS: &str = "brk madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mlock mlock2 mlockall mmap \
    mmap2 mprotect mremap mseal msync munlock munlockall munmap pkey_alloc pkey_free pkey_mprotect remap_file_pages";
/// The system calls for clocks and timers that the default profile allows.
const TIME_SYSCALLS: &str = "adjtimex alarm clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime \
    clock_gettime64 clock_nanosleep clock_nanosleep_time64 getitimer gettimeofday nanosleep setitimer time timer_create \
    timer_delete timerfd_create timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 timer_getoverrun \
    timer_gettime timer_gettime64 timer_settime timer_settime64 times";
/// The system calls for processes, credentials, signals and scheduling that the default profile
/// allows.
const PROCESS_SYSCALLS: &str = "capget capset execve execveat exit exit_group fork getcpu getegid getegid32 geteuid geteuid32 getgid \
    getgid32 getgroups getgroups32 getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid \
    getresuid32 getrlimit getrusage getsid get_thread_area gettid getuid getuid32 ioprio_get ioprio_set kill \
    landlock_add_rule landlock_create_ruleset landlock_restrict_self lsm_get_self_attr lsm_list_modules lsm_set_self_attr \
    pidfd_open pidfd_send_signal prctl prlimit64 process_mrelease process_vm_readv process_vm_writev ptrace restart_syscall \
    rseq rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait \
    rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_getaffinity sched_getattr sched_getparam sched_get_priority_max \
    sched_get_priority_min sched_getscheduler sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity \
    sched_setattr sched_setparam sched_setscheduler sched_yield seccomp setfsgid setfsgid32 setfsuid setfsuid32 setgid \
    setgid32 setgroups setgroups32 setpgid setpriority setregid setregid32 setresgid setresgid32 setresuid setresuid32 \
    setreuid setreuid32 setrlimit setsid set_thread_area set_tid_address setuid setuid32 sigaltstack sigprocmask sigreturn \
    sysinfo tgkill tkill ugetrlimit uname uretprobe vfork wait4 waitid waitpid";
/// The system calls for sockets and IPC that the default profile allows.
const SOCKET_AND_IPC_SYSCALLS: &str = "accept accept4 bind connect getpeername getsockname getsockopt ipc listen mq_getsetattr mq_notify \
    mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink msgctl msgget msgrcv msgsnd \
    recv recvfrom recvmmsg recvmmsg_time64 recvmsg semctl semget semop semtimedop semtimedop_time64 send sendmmsg sendmsg \
    sendto setsockopt shmat shmctl shmdt shmget shutdown socketcall socketpair";

/// The further system calls that the default profile allows to a container with each capability.
const SYSCALLS_BY_CAPABILITY: [(Capability, &str); 13] = [
    (Capability::DacReadSearch, "open_by_handle_at"),
    (
        Capability::SysAdmin,
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr move_mount open_tree \
         perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount umount2 unshare",
    ),
    (Capability::SysBoot, "reboot"),
    (Capability::SysChroot, "chroot"),
    (
        Capability::SysModule,
        "delete_module finit_module init_module",
    ),
    (Capability::SysPacct, "acct"),
    (Capability::SysPtrace, "kcmp pidfd_getfd process_madvise"),
    (Capability::SysRawio, "ioperm iopl"),
    (
        Capability::SysTime,
        "clock_settime clock_settime64 settimeofday stime",
    ),
    (Capability::SysTtyConfig, "vhangup"),
    (
        Capability::SysNice,
        "get_mempolicy mbind set_mempolicy set_mempolicy_home_node",
    ),
    (Capability::Syslog, "syslog"),
    (Capability::Bpf, "bpf"),
];

/// Returns a container's seccomp filter, or `None` if it is unconfined or privileged. `has` says
/// whether the container has a capability.
pub fn of_container(
    security: &Security,
    has: impl Fn(Capability) -> bool,
) -> Result<Option<LinuxSeccomp>, Error> {
    let is_supported = || {
        std::fs::read_to_string("/proc/self/status").is_ok_and(|text| text.contains("\nSeccomp:"))
    };
    match &security.seccomp {
        _ if security.privileged => Ok(None),
        Seccomp::Unconfined => Ok(None),
        Seccomp::RuntimeDefault if !is_supported() => Ok(None),
        Seccomp::RuntimeDefault => parse_profile(default_profile(has)).map(Some),
        Seccomp::Localhost(_) if !is_supported() => {
            Err(Error::InvalidSpec("seccomp is not supported".into()))
        }
        Seccomp::Localhost(path) => load_profile(path).map(Some),
    }
}

/// Reads a Localhost seccomp profile from a JSON file.
fn load_profile(path: &Path) -> Result<LinuxSeccomp, Error> {
    let failed =
        |why: String| Error::InvalidSpec(format!("cannot load seccomp profile {path:?}: {why}"));
    let text = keelson_formats::text::read_bytes(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => failed(format!(
            "open {}: no such file or directory",
            path.display()
        )),
        _ => failed(error.to_string()),
    })?;
    serde_json::from_slice(&text)
        .map_err(|error| failed(format!("decoding seccomp profile failed: {error}")))
}

fn parse_profile(profile: Value) -> Result<LinuxSeccomp, Error> {
    serde_json::from_value(profile)
        .map_err(|error| Error::InvalidSpec(format!("seccomp profile: {error}")))
}

/// Builds the RuntimeDefault profile as JSON, for a container with the capabilities that `has`
/// accepts.
fn default_profile(has: impl Fn(Capability) -> bool) -> Value {
    let (architectures, own) = if cfg!(target_arch = "aarch64") {
        (
            ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"].as_slice(),
            "arm_fadvise64_64 arm_sync_file_range breakpoint cacheflush set_tls sync_file_range2",
        )
    } else {
        (
            ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"].as_slice(),
            "arch_prctl modify_ldt",
        )
    };
    let allowed = |names: &str| json!({"names": names.split_whitespace().collect::<Vec<_>>(), "action": ALLOW});
    let only = |name: &str, value: u32, operator: &str| json!({"names": [name], "action": ALLOW, "args": [{"index": 0, "value": value, "op": operator}]});
    let mut calls: Vec<Value> = [
        FILE_SYSCALLS,
        WAIT_SYSCALLS,
        MEMORY_SYSCALLS,
        TIME_SYSCALLS,
        PROCESS_SYSCALLS,
        SOCKET_AND_IPC_SYSCALLS,
        own,
    ]
    .map(allowed)
    .into();
    // Each range has its own rule, because several conditions on one argument would be combined
    // with OR.
    calls.push(only("socket", AF_ALG, "SCMP_CMP_LT"));
    calls.push(only("socket", AF_ALG + 1, "SCMP_CMP_EQ"));
    calls.push(only("socket", AF_VSOCK, "SCMP_CMP_GT"));
    calls.extend(PERSONALITIES.map(|value| only("personality", value, "SCMP_CMP_EQ")));
    calls.extend(
        SYSCALLS_BY_CAPABILITY
            .iter()
            .filter(|(capability, _)| has(*capability))
            .map(|(_, names)| allowed(names)),
    );
    if !has(Capability::SysAdmin) {
        // The container may create processes, but no namespaces.
        let masked = json!([{"index": 0, "value": NEW_NAMESPACES, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]);
        calls.push(json!({"names": ["clone"], "action": ALLOW, "args": masked}));
        calls.push(json!({"names": ["clone3"], "action": REFUSE, "errnoRet": ENOSYS}));
    }
    json!({"defaultAction": REFUSE, "architectures": architectures, "syscalls": calls})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(profile: &Value) -> Vec<&str> {
        let calls = profile["syscalls"].as_array().into_iter().flatten();
        calls
            .flat_map(|call| call["names"].as_array().into_iter().flatten())
            .filter_map(Value::as_str)
            .collect()
    }

    #[test]
    fn capabilities_bring_their_calls() {
        let plain = default_profile(|_| false);
        assert!(parse_profile(plain.clone()).is_ok());
        assert!(names(&plain).contains(&"openat") && !names(&plain).contains(&"mount"));
        let admin = default_profile(|capability| capability == Capability::SysAdmin);
        assert!(names(&admin).contains(&"mount"));
        let mut all = names(&plain);
        all.retain(|name| !["socket", "personality"].contains(name));
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count, "no call is named twice");
    }

    #[test]
    fn a_missing_profile_is_named() {
        let security = Security {
            seccomp: Seccomp::Localhost("/none/x.json".into()),
            ..Security::default()
        };
        let error = of_container(&security, |_| false)
            .expect_err("there is none")
            .to_string();
        assert_eq!(
            error,
            "cannot load seccomp profile \"/none/x.json\": open /none/x.json: no such file or directory"
        );
    }
}
