//! What the machine has, and what it lacks.

mod address;
mod choosing;
pub mod containers;
pub mod firewall;
pub mod forwarding;
pub mod mounts;
pub mod network;
mod path;
pub mod reachability;
mod routes;
pub mod slot;
pub mod standard_paths;
pub mod udev;
pub mod wireguard;

use std::path::{Path, PathBuf};

pub use address::{is_here, outer_addresses, source_towards};
pub use choosing::{Addresses, choose_address, choose_second_address};
use keelson_formats::family::Family;
use keelson_terminal::{Error, Result};
pub use mounts::Table;
pub use path::find;
pub use routes::routes;

use crate::cluster::{COMPONENTS, binary};
use crate::plan::Facts;

/// Binaries without which there are no containers, by the Debian package that brings each.
const NEEDED: [(&str, &str); 3] = [
    ("containerd", "containerd"),
    ("runc", "runc"),
    ("nft", "nftables"),
];

pub fn need_root() -> Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(
        Error::new("a cluster needs root: it makes namespaces, mounts and links")
            .hint("run the command with sudo"),
    )
}

pub fn need_ipv6() -> Result<()> {
    let switch = |interface: &str| {
        std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6"))
    };
    match switch("lo").as_deref().map(str::trim) {
        Ok("0") => Ok(()),
        Ok(_) => Err(Error::new(
            "the cluster has IPv6 ranges, and this machine has IPv6 switched off",
        )
        .hint("set net.ipv6.conf.all.disable_ipv6=0, also in /etc/sysctl.d")),
        Err(_) => Err(Error::new(
            "the cluster has IPv6 ranges, and this machine's kernel has no IPv6",
        )
        .hint("take ipv6.disable=1 from the kernel's command line, and reboot")),
    }
}

/// Checks for everything that a cluster needs before anything is changed.
pub fn check(binaries: &Path) -> Result<Facts> {
    need_root()?;
    let missing: Vec<_> = NEEDED
        .iter()
        .filter(|(name, _)| find(name).is_none())
        .collect();
    if !missing.is_empty() {
        let names: Vec<_> = missing.iter().map(|(name, _)| *name).collect();
        let packages: Vec<_> = missing.iter().map(|(_, package)| *package).collect();
        return Err(Error::new(format!("this machine has no {}", names.join(", "))).hint(format!(
            "on Debian or Ubuntu: apt-get install {}; elsewhere install the packages that have these binaries",
            packages.join(" ")
        )));
    }
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
        && !Path::new("/sys/fs/cgroup/memory").exists()
    {
        return Err(Error::new("no cgroups are mounted at /sys/fs/cgroup")
            .hint("mount them, for example with the package cgroupfs-mount"));
    }
    for component in COMPONENTS {
        if !binary(binaries, component).exists() {
            return Err(Error::new(format!("{} has no {component}", binaries.display()))
                .hint("run deploy/up, which builds all components, or say where they are with --binaries"));
        }
    }
    Ok(facts())
}

/// Checks for what a witness needs, which is the store's binary alone.
pub fn check_witness(binaries: &Path) -> Result<Facts> {
    need_root()?;
    if !printed(&binary(binaries, "raftstore"), "--help").contains("--witness") {
        return Err(Error::new(format!(
            "{} has no raftstore that can be a witness",
            binaries.display()
        ))
        .hint(
            "install this version's raftstore beside keelson, or say where it is with --binaries",
        ));
    }
    Ok(facts())
}

/// What is so about the machine, without a check.
pub fn facts() -> Facts {
    Facts {
        host_address: address::of_this_machine(Family::V4),
        containerd: find("containerd").unwrap_or_else(|| "/usr/bin/containerd".into()),
    }
}

pub fn this_binary() -> Result<PathBuf> {
    std::env::current_exe().map_err(|error| Error::tried("find the keelson binary", error))
}

/// The component's binary beside this one.
pub fn component(name: &str) -> Result<PathBuf> {
    let path = binary(&binaries(None)?, name);
    if path.exists() {
        return Ok(path);
    }
    Err(Error::new(format!("there is no {}", path.display()))
        .hint(format!("install {name} beside keelson")))
}

/// What a binary prints for a flag such as `--help`; nothing if it does not run.
pub fn printed(binary: &Path, flag: &str) -> String {
    let output = std::process::Command::new(binary).arg(flag).output();
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default()
}

/// The directory that was named, or that of this binary.
pub fn binaries(named: Option<&Path>) -> Result<PathBuf> {
    let directory = match named {
        Some(directory) => directory.to_owned(),
        None => this_binary()?
            .parent()
            .map(Path::to_owned)
            .unwrap_or_default(),
    };
    std::path::absolute(&directory).map_err(|error| Error::file("use", &directory, error))
}
