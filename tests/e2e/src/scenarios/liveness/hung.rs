//! Whole processes hang, or one thread of each. They are named and replaced, and containers go on.

use std::fs::File;
use std::thread::JoinHandle;

use keelson_harness::Result;
use nix::libc;
use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::site::{Site, signal};

pub fn processes() -> Result<()> {
    Site::run(1, 15, |site| {
        site.up(1)?;
        let (mut pids, containers) = (site.pids()?, site.containers()?);
        let supervisor = pids.remove("supervisor");
        signal(supervisor.into_iter().chain([pids["scheduler"]]), SIGSTOP);
        site.until_said("why", "scheduler hangs: it is stopped by a signal")?;
        signal(pids.values().copied(), SIGSTOP);
        signal(supervisor, SIGCONT);

        pids.iter()
            .try_for_each(|(process, pid)| site.until_replaced(process, *pid))?;
        let status = site.until_healthy()?;
        for (process, pid) in pids {
            assert!(
                status.contains(&format!("{process} hung and was replaced")),
                "{process}:\n{status}"
            );
            assert!(kept_threads(site, &process)?.contains(&format!("thread {pid} ")));
        }
        assert_eq!(site.containers()?, containers);
        Ok(())
    })
}

pub fn threads() -> Result<()> {
    Site::run(3, 6, |site| {
        site.up(1)?;
        let (pids, containers) = (site.pids()?, site.containers()?);
        let victims = [
            ("raftstore-member-2", "log-writer", "makes no progress"),
            (
                "apiserver",
                "actix-server wo",
                "a thread of the REST listener makes no progress",
            ),
            (
                "nodeproxy-node-1",
                "dns",
                "the DNS thread makes no progress",
            ),
            ("controllers", "controllers", "it does not respond"),
        ];
        victims
            .iter()
            .try_for_each(|(process, thread, _)| hold(pids[*process], thread).map(drop))?;
        for (process, _, reason) in victims {
            site.until_replaced(process, pids[process])?;
            let threads = kept_threads(site, process)?;
            assert!(
                threads.contains(reason) && threads.contains("state t"),
                "{threads}"
            );
        }
        site.until_healthy()?;
        site.until_said(
            "why",
            "On the machine of node/node-1, apiserver hung and was replaced",
        )?;
        let replaced = site
            .pids()?
            .into_iter()
            .filter(|(process, pid)| pids[process] != *pid);
        assert_eq!(replaced.count(), victims.len());

        // There is no systemd here.
        let keys = File::open(site.world.cluster.root().join("etc/keelson/pki"))?;
        keys.lock()?;
        let supervisor = hold(pids["supervisor"], "keelson")?;
        // The lock on the keys lasts as long as the supervisor, as if that hung while it held it.
        std::thread::spawn(move || {
            let _ = supervisor.join();
            drop(keys);
        });
        site.until_said("status", "the supervisor does not respond")?;
        site.world.cluster.keelson("up", &[])?;
        site.until_healthy()?;
        assert_eq!(site.containers()?, containers);
        Ok(())
    })
}

fn kept_threads(site: &Site, process: &str) -> Result<String> {
    Ok(std::fs::read_to_string(
        site.world
            .cluster
            .root()
            .join(format!("var/log/keelson/{process}.threads.log")),
    )?)
}

/// Stops the first thread of this name, as a debugger would, until its process is killed. The
/// returned thread ends then.
fn hold(pid: i32, name: &str) -> Result<JoinHandle<()>> {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let named = threads.find(|it| {
        std::fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it.trim() == name)
    });
    let thread: i32 = named
        .ok_or(format!("no thread is named {name}"))?
        .file_name()
        .to_string_lossy()
        .parse()?;
    Ok(std::thread::spawn(move || {
        for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
            // SAFETY: these requests take no pointers.
            assert_eq!(
                unsafe { libc::ptrace(request, thread, 0_usize, 0_usize) },
                0
            );
        }
        // The kernel shows a traced thread until its tracer has seen it end.
        while waitpid(Pid::from_raw(thread), Some(WaitPidFlag::__WALL)).is_ok() {}
    }))
}
