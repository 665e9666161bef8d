//! What the kernel can do with mounts.

use std::sync::LazyLock;

/// Returns true if the kernel can make a mount read-only together with its submounts
/// (`mount_setattr`).
pub fn has_recursive_read_only() -> bool {
    is_at_least((5, 12))
}

/// Returns true if user namespaces are enabled and the kernel supports ID-mapped mounts, including
/// those of a tmpfs.
pub fn has_user_namespaces() -> bool {
    let most = std::fs::read_to_string("/proc/sys/user/max_user_namespaces");
    is_at_least((6, 3)) && most.is_ok_and(|most| most.trim() != "0")
}

/// Returns true if the kernel is new enough to mount the images of sized volumes.
pub fn mounts_images() -> bool {
    is_at_least((5, 10))
}

/// Returns true if overlayfs has the mount option `volatile`.
pub fn has_volatile_overlays() -> bool {
    is_at_least((5, 10))
}

/// Returns true if the kernel can serve and mount NFS 4, and lets nftables tell its own sockets
/// from those of pods. It loads no module.
pub fn has_nfs() -> bool {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let (loaded, release) = (
        read("/proc/filesystems"),
        read("/proc/sys/kernel/osrelease"),
    );
    let modules = read(&format!("/lib/modules/{}/modules.dep", release.trim()));
    let has = |file_system: &str, module: &str| {
        loaded
            .lines()
            .any(|line| line.split('\t').nth(1) == Some(file_system))
            || modules.contains(module)
    };
    is_at_least((5, 13)) && has_all_groups() && has("nfsd", "/nfsd.ko") && has("nfs4", "/nfsv4.ko")
}

/// Returns true if all GIDs are mapped for the agent. In a user namespace, such as a rootless
/// container's, only some are.
pub fn has_all_groups() -> bool {
    let map = std::fs::read_to_string("/proc/self/gid_map");
    map.map_or(true, |map| {
        map.split_whitespace().eq(["0", "0", "4294967295"])
    })
}

/// Returns true if the running kernel has this (major, minor) version or a later one.
fn is_at_least(first: (u32, u32)) -> bool {
    static VERSION: LazyLock<Option<(u32, u32)>> =
        LazyLock::new(|| version(&std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?));
    *VERSION >= Some(first)
}

/// Parses the major and minor version from a kernel release string.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release
        .trim()
        .split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn releases_begin_with_a_version() {
        assert_eq!(version("6.18.0-virt\n"), Some((6, 18)));
        assert_eq!(version("5.4-rc1"), Some((5, 4)));
        assert_eq!(version("x"), None);
    }
}
