//! Decides whether a backup's data becomes a directory or an image, and how large, without I/O.
//!
//! The backup of a file system's image has its files, like that of a directory, so either restores
//! into the other. That of a block device does not.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_client::local_volumes::{capacity_bytes, image_mode, shape};
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::Size;
use keelson_volumes::storage::sized::Mode;
use keelson_volumes::storage::{directories, sized};

/// Fails if the data of `backed_up` is of no use to the claim.
pub fn require_same_mode(
    backed_up: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Result<()> {
    let had = image_mode(backed_up).unwrap_or(Mode::Filesystem);
    let wanted = Mode::parse(
        claim
            .spec
            .as_ref()
            .and_then(|spec| spec.volume_mode.as_deref()),
    );
    if had == wanted {
        return Ok(());
    }
    Err(Error::new(format!(
        "the backup is of a volume with the volumeMode {had:?}, and the claim has {wanted:?}"
    ))
    .hint("restore it as a new claim, with --claim and --as NAME"))
}

/// Makes the volume what the provisioner of its class would make. With a foreign or a deleted
/// class, it stays as it was backed up.
pub fn follow_class(volume: &mut PersistentVolume, provisioner: Option<&str>) {
    let fs_type = match provisioner {
        _ if image_mode(volume) == Some(Mode::Block) => return,
        Some(sized::PROVISIONER) => Some(sized::FILE_SYSTEM.to_owned()),
        Some(directories::PROVISIONER) => None,
        _ => return,
    };
    volume
        .spec
        .get_or_insert_default()
        .local
        .get_or_insert_default()
        .fs_type = fs_type;
}

/// Returns the capacity of an image that has room for these files. The inodes of XFS, of 512 bytes
/// each, may take a quarter of it.
pub fn capacity_for(mode: Mode, files: Size) -> u64 {
    if mode == Mode::Block {
        0
    } else {
        files.bytes.max(files.inodes.saturating_mul(4 * 512))
    }
}

/// Raises an image's capacity to that of `backed_up`, and to what its files take: a directory may
/// have outgrown its request.
pub fn grow_to_hold(volume: &mut PersistentVolume, backed_up: &PersistentVolume, files: Size) {
    let Some(image) = shape(volume) else { return };
    let least = capacity_bytes(backed_up).max(capacity_for(image.mode, files));
    let capacity = image.mode.capacity_for(image.capacity.max(least));
    if capacity > image.capacity {
        let storage = Quantity(format!("{}Mi", capacity >> 20));
        volume.spec.get_or_insert_default().capacity =
            Some([("storage".to_owned(), storage)].into());
    }
}

#[cfg(test)]
mod tests {
    use keelson_volumes::storage::PROVISIONED_BY;
    use serde_json::{from_value, json};

    use super::*;

    fn volume(mode: &str, fs_type: Option<&str>, size: &str) -> PersistentVolume {
        let spec = json!({"volumeMode": mode, "local": {"path": "/", "fsType": fs_type}, "capacity": {"storage": size}});
        from_value(json!({"metadata": {"annotations": {PROVISIONED_BY: directories::PROVISIONER}}, "spec": spec}))
            .expect("a volume")
    }

    #[test]
    fn the_class_decides_on_an_image_and_the_backup_on_its_least_capacity() {
        for (mode, fs_type, size, provisioner, mebibytes) in [
            (
                "Filesystem",
                None,
                "1Mi",
                Some(sized::PROVISIONER),
                Some(208),
            ),
            (
                "Filesystem",
                Some("xfs"),
                "1Gi",
                Some(directories::PROVISIONER),
                None,
            ),
            ("Filesystem", Some("xfs"), "1Gi", None, Some(1024)),
            ("Block", None, "1Mi", Some(sized::PROVISIONER), Some(100)),
        ] {
            let mut restored = volume(mode, fs_type, "100Mi");
            follow_class(&mut restored, provisioner);
            grow_to_hold(&mut restored, &volume(mode, fs_type, size), Size::default());
            assert_eq!(
                shape(&restored).map(|image| image.capacity >> 20),
                mebibytes,
                "{mode} {provisioner:?}"
            );
        }
    }

    #[test]
    fn a_directory_that_has_outgrown_its_request_fits_its_image() {
        for (files, gibibytes) in [
            (
                Size {
                    bytes: 3 << 30,
                    inodes: 1,
                },
                3,
            ),
            (
                Size {
                    bytes: 1 << 30,
                    inodes: 1 << 20,
                },
                2,
            ),
        ] {
            let mut restored = volume("Filesystem", Some("xfs"), "1Gi");
            grow_to_hold(&mut restored, &volume("Filesystem", None, "1Gi"), files);
            assert_eq!(capacity_bytes(&restored) >> 30, gibibytes);
        }
    }

    #[test]
    fn block_devices_and_files_do_not_mix() {
        for (had, wanted) in [
            ("Block", "Block"),
            ("Block", "Filesystem"),
            ("Filesystem", "Block"),
        ] {
            let claim = from_value(json!({"spec": {"volumeMode": wanted}})).expect("a claim");
            assert_eq!(
                require_same_mode(&volume(had, None, "1Gi"), &claim).is_ok(),
                had == wanted
            );
        }
    }
}
