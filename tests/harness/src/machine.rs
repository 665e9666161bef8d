//! A machine of a test's own, as far as the network goes: a namespace with loopback, one link and a
//! default route.
//!
//! What a binary there does to the network (bridges, routes, nft tables, sysctls) touches nothing
//! outside, and is gone with the last process in it. Namespaces belong to threads: the work runs on
//! a thread of its own, and every process that it starts is born in there.

use nix::sched::{CloneFlags, unshare};
use nix::unistd::gettid;

use super::{Result, catching, run};

/// What `ip` is told to make the link: its other end stays beside it and plays the outside. The
/// addresses are of the block for tests between networks (RFC 2544).
const LINKS: [&str; 6] = [
    "link set lo up",
    "link add eth0 type veth peer name outside",
    "addr add 198.18.0.2/24 dev eth0",
    "link set outside up",
    "link set eth0 up",
    "route add default via 198.18.0.1",
];

/// The address of the machine.
pub const MACHINE: &str = "198.18.0.2";

/// Runs the work on a machine of its own and returns what it returned.
pub fn on_a_machine_of_its_own(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let whole = || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| format!("make a network namespace: {error}"))?;
        for link in LINKS {
            let words: Vec<_> = link.split(' ').collect();
            let output = run("ip", &words, None)?;
            if !output.succeeded() {
                return Err(format!("ip {link}: {}", output.stderr).into());
            }
        }
        work()
    };
    std::thread::scope(|scope| {
        scope
            .spawn(|| catching(whole))
            .join()
            .expect("a caught panic ends no thread")
    })
}

/// From within such a machine: runs the work on a second one, at the other end of its link.
pub fn on_the_machine_beside(work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let namespace = || format!("/proc/{}/task/{}/ns/net", std::process::id(), gettid());
    let first = format!("--net={}", namespace());
    let whole = || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| format!("make a network namespace: {error}"))?;
        let own = namespace();
        let moved = [
            "nsenter", &first, "ip", "link", "set", "outside", "netns", &own,
        ];
        let here = [
            "link set lo up",
            "addr add 198.18.0.1/24 dev outside",
            "link set outside up",
            "route add default via 198.18.0.2",
        ];
        let here = here.iter().map(|words| {
            std::iter::once("ip")
                .chain(words.split(' '))
                .collect::<Vec<_>>()
        });
        for words in std::iter::once(moved.to_vec()).chain(here) {
            let output = run(words[0], &words[1..], None)?;
            if !output.succeeded() {
                return Err(format!("{}: {}", words.join(" "), output.stderr).into());
            }
        }
        work()
    };
    std::thread::scope(|scope| {
        scope
            .spawn(|| catching(whole))
            .join()
            .expect("a caught panic ends no thread")
    })
}

/// Unmounts the unified hierarchy of a machine with hybrid cgroups, which crun refuses. Fails
/// outside `tests/sandbox`.
pub fn allow_crun() -> Result<()> {
    if !std::env::temp_dir().join(".sandbox").exists() {
        return Err("this changes the mounts of cgroups, so it runs only in tests/sandbox".into());
    }
    let unified = std::path::Path::new("/sys/fs/cgroup/unified");
    if unified.exists() {
        nix::mount::umount(unified)?;
        std::fs::remove_dir(unified)?;
    }
    Ok(())
}
