//! Whether this machine can keep volumes of the class `sized`, and where their images lie.

use std::path::Path;

use keelson_machine::cluster::Layout;
use keelson_machine::host;

use super::{has_module, kernel_release, major_and_minor, module_lists};
use crate::check::{Outcome, Status, pass, warn};
use crate::installation::sized::Directory;

pub fn check(layout: &Layout, nodes: &[String]) -> Outcome {
    let directories = Vec::from_iter(nodes.iter().map(|node| Directory::of(layout, node)));
    let is_xfs_loaded =
        std::fs::read_to_string("/proc/filesystems").is_ok_and(|all| all.contains("\txfs\n"));
    let has_xfs = is_xfs_loaded || module_lists().is_some_and(|lists| has_module(&lists, "xfs"));
    let is_recent = major_and_minor(&kernel_release()).is_none_or(|version| version >= (5, 10));
    let needs = [
        (
            host::find("mkfs.xfs").is_some(),
            "mkfs.xfs",
            "install the package xfsprogs",
        ),
        (
            Path::new("/dev/loop-control").exists(),
            "/dev/loop-control",
            "type `modprobe loop` on the host",
        ),
        (
            has_xfs,
            "XFS in its kernel",
            "install the kernel's modules and type `modprobe xfs` on the host",
        ),
        (is_recent, "Linux 5.10 or newer", "upgrade the kernel"),
    ];
    let is_used = directories
        .iter()
        .any(|directory| !directory.mount_points().is_empty());
    unmet(&needs, is_used).unwrap_or_else(|| {
        let locations = Vec::from_iter(directories.iter().filter_map(location));
        match locations.is_empty() {
            true => pass("the machine can keep them: directly on a disk that is XFS with reflinks, or else in a pool"),
            false => pass(format!("their images lie {}", locations.join(", and "))),
        }
    })
}

/// Each need comes with whether it is met, and with its remedy. A machine without such volumes
/// misses nothing, and gets only a note.
fn unmet(needs: &[(bool, &str, &str)], is_used: bool) -> Option<Outcome> {
    let lacking = needs.iter().filter(|(is_met, ..)| !is_met);
    let (names, remedies): (Vec<_>, Vec<_>) =
        lacking.map(|(_, name, remedy)| (*name, *remedy)).unzip();
    let status = if is_used {
        Status::Warn
    } else {
        Status::NotApplicable
    };
    (!names.is_empty()).then(|| Outcome {
        status,
        ..warn(
            format!("the machine lacks {}", names.join(", ")),
            remedies.join("; "),
        )
    })
}

fn location(directory: &Directory) -> Option<String> {
    let (pool, images) = (directory.pool_file(), directory.images());
    if pool.exists() {
        return Some(format!(
            "in the pool {} (a disk that is XFS with reflinks would be faster)",
            pool.display()
        ));
    }
    images
        .exists()
        .then(|| format!("directly on XFS in {}", images.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_is_a_warning_only_on_a_machine_with_such_volumes() {
        for (is_met, is_used, status) in [
            (true, true, None),
            (false, true, Some(Status::Warn)),
            (false, false, Some(Status::NotApplicable)),
        ] {
            assert_eq!(
                unmet(&[(is_met, "mkfs.xfs", "install it")], is_used).map(|outcome| outcome.status),
                status
            );
        }
    }
}
