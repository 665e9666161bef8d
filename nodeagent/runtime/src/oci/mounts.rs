//! What a container finds mounted.

use std::path::Path;
use std::sync::LazyLock;

use nix::sys::statvfs::{FsFlags, statvfs};
use oci_spec::runtime::{Mount, MountBuilder};

use super::{ContainerInput, invalid};
use crate::{Error, MountPropagation};

/// Files of the pod that each of its containers sees, with their names in the pod's directory.
pub const POD_FILES: [(&str, &str); 3] = [
    ("/etc/hosts", "etc-hosts"),
    ("/etc/hostname", "hostname"),
    ("/etc/resolv.conf", "resolv.conf"),
];

/// Returns the paths that are hidden from unprivileged containers, as in upstream's
/// `pkg/securitycontext/util.go`. Interrupt and throttling counters would reveal what other
/// containers are doing.
pub fn masked_paths() -> Vec<String> {
    static THROTTLING: LazyLock<Vec<String>> =
        LazyLock::new(|| throttling_counters(Path::new("/sys/devices/system/cpu")));
    let paths = [
        "/proc/acpi",
        "/proc/asound",
        "/proc/interrupts",
        "/proc/kcore",
        "/proc/keys",
        "/proc/latency_stats",
        "/proc/timer_list",
        "/proc/timer_stats",
        "/proc/sched_debug",
        "/proc/scsi",
        "/sys/firmware",
        "/sys/devices/virtual/powercap",
    ];
    paths
        .map(str::to_string)
        .into_iter()
        .chain(THROTTLING.iter().cloned())
        .collect()
}

/// Returns the `thermal_throttle` directory of each CPU that has one in sysfs.
fn throttling_counters(cpus: &Path) -> Vec<String> {
    let counters = std::fs::read_dir(cpus)
        .into_iter()
        .flatten()
        .flatten()
        .map(|cpu| cpu.path().join("thermal_throttle"));
    counters
        .filter(|path| path.exists())
        .map(|path| path.display().to_string())
        .collect()
}

/// Returns the paths in `/proc` that are read-only in unprivileged containers.
pub fn readonly_paths() -> Vec<String> {
    [
        "/proc/bus",
        "/proc/fs",
        "/proc/irq",
        "/proc/sys",
        "/proc/sysrq-trigger",
    ]
    .map(str::to_string)
    .to_vec()
}

/// Builds a mount entry for an OCI spec.
fn mount(
    destination: impl AsRef<Path>,
    kind: &str,
    source: impl AsRef<Path>,
    options: &[&str],
) -> Result<Mount, Error> {
    MountBuilder::default()
        .destination(destination.as_ref())
        .typ(kind)
        .source(source.as_ref())
        .options(
            options
                .iter()
                .map(|option| option.to_string())
                .collect::<Vec<_>>(),
        )
        .build()
        .map_err(invalid)
}

/// Builds a bind mount. `read_only` is `ro` or `rro`. A writable mount does not say `rw`: since
/// 1.2, runc takes that as a request to clear the source's [`restrictions`].
fn bind(
    destination: impl AsRef<Path>,
    source: impl AsRef<Path>,
    propagation: &str,
    read_only: Option<&str>,
) -> Result<Mount, Error> {
    mount(
        destination,
        "bind",
        source,
        &Vec::from_iter(["rbind", propagation].into_iter().chain(read_only)),
    )
}

/// Returns the options that restrict the mount on which `source` lies. A runtime remounts a bind
/// mount that names any option, and crun remounts every one. That clears each restriction that is
/// not named.
fn restrictions(source: &Path) -> Vec<&'static str> {
    const OPTIONS: [(FsFlags, &str); 4] = [
        (FsFlags::ST_RDONLY, "ro"),
        (FsFlags::ST_NOSUID, "nosuid"),
        (FsFlags::ST_NODEV, "nodev"),
        (FsFlags::ST_NOEXEC, "noexec"),
    ];
    // The runtime reports a source that is missing.
    let flags = statvfs(source).map_or(FsFlags::empty(), |usage| usage.flags());
    OPTIONS
        .into_iter()
        .filter(|(flag, _)| flags.contains(*flag))
        .map(|(_, option)| option)
        .collect()
}

/// Returns the pause container's mounts: only `/proc` and `/dev`, which runc needs.
pub fn sandbox() -> Result<Vec<Mount>, Error> {
    Ok(vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"])?,
        mount(
            "/dev",
            "tmpfs",
            "tmpfs",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        )?,
    ])
}

/// Returns all mounts of a container: kernel file systems, `/dev/shm`, the pod's files in `/etc`,
/// the termination log and the volumes.
pub fn container(input: &ContainerInput<'_>) -> Result<Vec<Mount>, Error> {
    let (spec, sandbox) = (input.spec, input.sandbox);
    let privileged = spec.security.privileged;
    let access = if privileged { "rw" } else { "ro" };
    let mut mounts = vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"])?,
        mount(
            "/dev",
            "tmpfs",
            "tmpfs",
            &["nosuid", "strictatime", "mode=755", "size=65536k"],
        )?,
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &[
                "nosuid",
                "noexec",
                "newinstance",
                "ptmxmode=0666",
                "mode=0620",
                "gid=5",
            ],
        )?,
        mount(
            "/dev/mqueue",
            "mqueue",
            "mqueue",
            &["nosuid", "noexec", "nodev"],
        )?,
        mount(
            "/sys",
            "sysfs",
            "sysfs",
            &["nosuid", "noexec", "nodev", access],
        )?,
        mount(
            "/sys/fs/cgroup",
            "cgroup",
            "cgroup",
            &["nosuid", "noexec", "nodev", "relatime", access],
        )?,
    ];
    let asked = |destination: &str| {
        spec.mounts
            .iter()
            .any(|mount| mount.destination == Path::new(destination))
    };
    if !asked("/dev/shm") {
        mounts.push(match sandbox.host_ipc {
            true => bind("/dev/shm", "/dev/shm", "rprivate", None)?,
            // The pod's tmpfs has these flags already, but crun 1.8 clears those that a bind mount
            // does not name.
            false => mount(
                "/dev/shm",
                "bind",
                input.shared_memory,
                &["rbind", "rprivate", "nosuid", "nodev", "noexec"],
            )?,
        });
    }
    let pod_file_access = spec.security.read_only_root_filesystem.then_some("ro");
    for (destination, file) in POD_FILES {
        let source = sandbox.directory.join(file);
        if !asked(destination) {
            mounts.push(bind(destination, source, "rprivate", pod_file_access)?);
        }
    }
    if let Some((destination, source)) = input.termination_message {
        mounts.push(bind(destination, source, "rprivate", None)?);
    }

    // A parent directory must be mounted before the mounts inside it.
    let mut asked: Vec<_> = spec.mounts.iter().collect();
    asked.sort_by_key(|mount| mount.destination.components().count());
    for one in asked {
        let propagation = match one.propagation {
            MountPropagation::Private => "rprivate",
            MountPropagation::HostToContainer => "rslave",
            MountPropagation::Bidirectional => "rshared",
        };
        let access = match (one.read_only, one.recursive_read_only) {
            (true, true) => Some("rro"),
            (true, false) => Some("ro"),
            (false, _) => None,
        };
        let mut options = vec!["rbind", propagation];
        options.extend(
            restrictions(&one.source)
                .into_iter()
                .filter(|option| Some(*option) != access)
                .chain(access),
        );
        mounts.push(mount(&one.destination, "bind", &one.source, &options)?);
    }
    Ok(mounts)
}
