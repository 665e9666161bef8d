//! Capabilities: the runtime's default set, what a security context adds and drops, and what the
//! host has.

use std::collections::HashSet;

use oci_spec::runtime::{Capability, LinuxCapabilities, LinuxCapabilitiesBuilder};

use super::invalid;
use crate::{Error, Security};

/// All Linux capabilities, indexed by their bit in the kernel's masks.
const BY_BIT: [Capability; 41] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::DacReadSearch,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setpcap,
    Capability::LinuxImmutable,
    Capability::NetBindService,
    Capability::NetBroadcast,
    Capability::NetAdmin,
    Capability::NetRaw,
    Capability::IpcLock,
    Capability::IpcOwner,
    Capability::SysModule,
    Capability::SysRawio,
    Capability::SysChroot,
    Capability::SysPtrace,
    Capability::SysPacct,
    Capability::SysAdmin,
    Capability::SysBoot,
    Capability::SysNice,
    Capability::SysResource,
    Capability::SysTime,
    Capability::SysTtyConfig,
    Capability::Mknod,
    Capability::Lease,
    Capability::AuditWrite,
    Capability::AuditControl,
    Capability::Setfcap,
    Capability::MacOverride,
    Capability::MacAdmin,
    Capability::Syslog,
    Capability::WakeAlarm,
    Capability::BlockSuspend,
    Capability::AuditRead,
    Capability::Perfmon,
    Capability::Bpf,
    Capability::CheckpointRestore,
];

/// The capabilities of a container that adds and drops none. Other runtimes use the same set.
const DEFAULT: [Capability; 14] = [
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fsetid,
    Capability::Fowner,
    Capability::Mknod,
    Capability::NetRaw,
    Capability::Setgid,
    Capability::Setuid,
    Capability::Setfcap,
    Capability::Setpcap,
    Capability::NetBindService,
    Capability::SysChroot,
    Capability::Kill,
    Capability::AuditWrite,
];

pub fn all() -> HashSet<Capability> {
    BY_BIT.into_iter().collect()
}

pub fn from_mask(mask: u64) -> HashSet<Capability> {
    BY_BIT
        .into_iter()
        .enumerate()
        .filter(|(bit, _)| mask & (1 << bit) != 0)
        .map(|(_, one)| one)
        .collect()
}

/// Returns the kernel's name of a capability, such as `CAP_SYS_ADMIN`.
pub fn name(capability: Capability) -> String {
    format!("CAP_{capability}")
}

fn parse(text: &str) -> Result<Capability, Error> {
    let plain = text
        .strip_prefix("CAP_")
        .unwrap_or(text)
        .to_ascii_uppercase();
    BY_BIT
        .into_iter()
        .find(|capability| capability.to_string() == plain)
        .ok_or_else(|| Error::InvalidSpec(format!("unknown capability {text:?}")))
}

/// Returns a container's OCI capability sets: what its security context asks for, limited to what
/// the host has.
pub fn of_container(
    security: &Security,
    of_host: &HashSet<Capability>,
) -> Result<LinuxCapabilities, Error> {
    build(
        requested(security)?
            .intersection(of_host)
            .copied()
            .collect(),
    )
}

/// Returns empty OCI capability sets.
pub fn none() -> Result<LinuxCapabilities, Error> {
    build(HashSet::new())
}

/// Returns the default capabilities with `add` and `drop` applied, or all for a privileged
/// container. `ALL` is applied first in both lists, so that single names override it.
fn requested(security: &Security) -> Result<HashSet<Capability>, Error> {
    if security.privileged {
        return Ok(all());
    }
    let is_all = |text: &&String| text.eq_ignore_ascii_case("ALL");
    let mut set: HashSet<Capability> = DEFAULT.into_iter().collect();
    if security.capabilities_add.iter().any(|text| is_all(&text)) {
        set = all();
    }
    if security.capabilities_drop.iter().any(|text| is_all(&text)) {
        set.clear();
    }
    for text in security
        .capabilities_add
        .iter()
        .filter(|text| !is_all(text))
    {
        set.insert(parse(text)?);
    }
    for text in security
        .capabilities_drop
        .iter()
        .filter(|text| !is_all(text))
    {
        set.remove(&parse(text)?);
    }
    Ok(set)
}

/// Builds OCI capabilities with `set` as the bounding, effective and permitted sets.
fn build(set: HashSet<Capability>) -> Result<LinuxCapabilities, Error> {
    let empty = HashSet::new();
    LinuxCapabilitiesBuilder::default()
        .bounding(set.clone())
        .effective(set.clone())
        .permitted(set)
        // Nothing is inheritable, or a process that drops root could regain capabilities through
        // execve.
        .inheritable(empty.clone())
        .ambient(empty)
        .build()
        .map_err(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(add: &[&str], drop: &[&str]) -> Vec<String> {
        let texts = |list: &[&str]| list.iter().map(|text| text.to_string()).collect();
        let security = Security {
            capabilities_add: texts(add),
            capabilities_drop: texts(drop),
            ..Security::default()
        };
        let mut names: Vec<String> = requested(&security)
            .expect("known names")
            .into_iter()
            .map(name)
            .collect();
        names.sort();
        names
    }

    #[test]
    fn adding_and_dropping() {
        assert_eq!(names(&[], &[]).len(), 14);
        assert_eq!(names(&["NET_ADMIN"], &["ALL"]), ["CAP_NET_ADMIN"]);
        assert_eq!(names(&["CAP_SYS_TIME"], &[]).len(), 15);
        assert_eq!(names(&["ALL"], &["SYS_ADMIN"]).len(), 40);
        assert!(!names(&["ALL"], &["SYS_ADMIN"]).contains(&"CAP_SYS_ADMIN".to_string()));
        assert!(parse("MAKE_COFFEE").is_err());
    }

    #[test]
    fn the_order_is_the_kernels() {
        assert_eq!(from_mask(1 << 21), HashSet::from([Capability::SysAdmin]));
        assert_eq!(
            from_mask(1 << 40),
            HashSet::from([Capability::CheckpointRestore])
        );
    }
}
