//! Volumes behind claims: what a PersistentVolume is on this node.
//!
//! The pod's directory holds a symlink to the content, or a mount of it. A symlink cannot be
//! mistaken for the content when the directory is removed.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, Volume,
};
use keelson_client::annotation;
use keelson_client::storage::{claim_behind, claim_of};
use keelson_volumes::storage::directories::FS_GROUP;

use super::directories::{Directories, links_in};
use super::{CLAIMS, Failure, Problem, host_path, nfs, ownership};
use crate::spec;

/// Returns the path of the symlink or mount in the pod's directory for a PersistentVolumeClaim,
/// ephemeral or CSI volume. Returns `None` for other kinds.
pub fn path(pod_directory: &Path, volume: &Volume) -> Option<PathBuf> {
    let has_claim = volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.csi.is_some();
    has_claim.then(|| {
        pod_directory
            .join("volumes")
            .join(CLAIMS)
            .join(&volume.name)
    })
}

/// Returns the target of `link`, or `None` if it is not a symlink. Does not touch a mount at that
/// path, which may hang.
pub fn target(link: &Path) -> Option<PathBuf> {
    links_in(link.parent()?)
        .ok()?
        .into_iter()
        .find(|(found, _)| found == link)
        .map(|(_, target)| target)
}

/// The path of a local or a hostPath PersistentVolume.
pub fn path_on_node(persistent: &PersistentVolume) -> Option<PathBuf> {
    let source = persistent.spec.as_ref()?;
    let named = source
        .local
        .as_ref()
        .map(|local| &local.path)
        .or(source.host_path.as_ref().map(|host| &host.path));
    named.map(PathBuf::from)
}

/// Returns true if the volume's `persistentVolumeClaim` or `csi` source sets `readOnly`.
pub fn is_read_only(volume: &Volume) -> bool {
    let of_claim = volume
        .persistent_volume_claim
        .as_ref()
        .and_then(|claim| claim.read_only);
    of_claim.or(volume.csi.as_ref().and_then(|inline| inline.read_only)) == Some(true)
}

/// Returns the name of the PersistentVolume that the claim is bound to. Fails, in upstream's words,
/// if the claim is missing, being deleted or unbound.
pub fn evaluate(claim: Option<&PersistentVolumeClaim>, name: &str) -> Result<String, String> {
    let claim = claim.ok_or_else(|| {
        format!("failed to fetch PVC from API server: persistentvolumeclaims {name:?} not found")
    })?;
    if claim.metadata.deletion_timestamp.is_some() {
        return Err("PVC is being deleted".to_owned());
    }
    let is_bound = claim
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        == Some("Bound");
    let volume = keelson_client::storage::volume_name(claim).filter(|_| is_bound);
    volume
        .map(str::to_owned)
        .ok_or_else(|| "PVC is not bound".to_owned())
}

/// Checks that the pod owns the claim of an ephemeral volume, and that its containers use the
/// volume as its `volumeMode` requires.
pub fn check_use(pod: &Pod, volume: &Volume, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let is_owner = claim
        .metadata
        .owner_references
        .iter()
        .flatten()
        .any(|owner| owner.uid == spec::uid(pod));
    if volume.ephemeral.is_some() && !is_owner {
        let (namespace, name, claim) = (
            spec::namespace(pod),
            spec::name(pod),
            claim.metadata.name.as_deref().unwrap_or_default(),
        );
        return Err(format!(
            "PVC {namespace}/{claim} was not created for pod {namespace}/{name} (pod is not owner)"
        ));
    }
    let name = &volume.name;
    let is_block = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_mode.as_deref())
        == Some("Block");
    for (container, _) in spec::all_containers(pod) {
        if is_block
            && container
                .volume_mounts
                .iter()
                .flatten()
                .any(|mount| mount.name == *name)
        {
            return Err(format!(
                "volume {name} has volumeMode Block, but is specified in volumeMounts"
            ));
        }
        if !is_block
            && container
                .volume_devices
                .iter()
                .flatten()
                .any(|device| device.name == *name)
        {
            return Err(format!(
                "volume {name} has volumeMode Filesystem, but is specified in volumeDevices"
            ));
        }
    }
    Ok(())
}

/// Checks that the PersistentVolume's `claimRef` has the UID of this claim.
pub fn confirm(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let uid = |uid: &Option<String>| uid.clone().unwrap_or_default();
    let (owner, claim) = (
        claim_of(volume)
            .map(|owner| uid(&owner.uid))
            .unwrap_or_default(),
        uid(&claim.metadata.uid),
    );
    if owner == claim {
        return Ok(());
    }
    let volume = volume.metadata.name.as_deref().unwrap_or_default();
    Err(format!(
        "found PV object {volume:?} with pv.Spec.ClaimRef.UID {owner:?} that does not match expected pvcUID {claim:?}"
    ))
}

/// Makes a PersistentVolume available at `link`, first creating its directory if this node
/// provisions it. Blocks.
pub fn set_up(
    directories: &Directories,
    link: &Path,
    pod: &Pod,
    persistent: &PersistentVolume,
) -> Result<(), Problem> {
    if directories.keeps(persistent) {
        directories.ensure(persistent)?;
    }
    set_up_existing(link, pod, persistent)
}

/// Makes a PersistentVolume available at `link`: by a symlink for local and hostPath, by a mount
/// for NFS. Applies fsGroup to a local volume, but never creates its directory. Blocks.
pub fn set_up_existing(
    link: &Path,
    pod: &Pod,
    persistent: &PersistentVolume,
) -> Result<(), Problem> {
    let source = persistent.spec.clone().unwrap_or_default();
    let target = if let Some(local) = &source.local {
        let target = PathBuf::from(&local.path);
        if !target.exists() {
            return Err(Problem::Refused(format!(
                "path {:?} does not exist",
                local.path
            )));
        }
        if source.volume_mode.as_deref() != Some("Block") {
            if !target.is_dir() {
                let advice =
                    "mount the disk on the node and name its mount point, or use volumeMode: Block";
                return Err(Problem::Refused(format!(
                    "path {:?} is not a directory: {advice}",
                    local.path
                )));
            }
            // A read-only user, such as a backup, must not take the files away from the group that
            // writes them.
            let mut declared = spec::spec(pod).volumes.iter().flatten();
            let only_reads = declared.any(|own| link.ends_with(&own.name) && is_read_only(own));
            let is_exempt = annotation(&persistent.metadata, FS_GROUP) == Some("false");
            if !only_reads && !is_exempt {
                ownership::give_to_pod(&target, pod)?;
            }
        }
        target
    } else if let Some(host_path) = &source.host_path {
        let target = PathBuf::from(&host_path.path);
        host_path::check(&target, host_path.type_.as_deref().unwrap_or_default())
            .map_err(Problem::Refused)?;
        if !target.exists() {
            // A missing path without a `type` is created, as for a hostPath volume in the pod's own
            // spec.
            std::fs::create_dir_all(&target).map_err(Failure::at("make", &target))?;
        }
        target
    } else if let Some(nfs) = &source.nfs {
        let options = source.mount_options.as_deref().unwrap_or_default();
        return nfs::ensure(
            link,
            &nfs.server,
            &nfs.path,
            nfs.read_only == Some(true),
            options,
        );
    } else {
        return Err(Problem::Refused(format!(
            "this node does not support volumes of type {}: use a CSI driver",
            kind(&source)
        )));
    };
    ensure_symlink(link, &target)?;
    Ok(())
}

/// Returns the name of the PersistentVolume's source field, such as `iscsi`, for error messages.
fn kind(source: &PersistentVolumeSpec) -> String {
    const OTHERS: &[&str] = &[
        "accessModes",
        "capacity",
        "claimRef",
        "mountOptions",
        "nodeAffinity",
    ];
    let fields = serde_json::to_value(source).unwrap_or_default();
    let mut fields = fields.as_object().into_iter().flatten();
    let kind = fields.find(|(name, value)| value.is_object() && !OTHERS.contains(&name.as_str()));
    kind.map_or_else(|| "unknown".to_owned(), |(name, _)| name.clone())
}

/// Makes `link` a symlink to `target`, replacing a symlink that points elsewhere.
pub(super) fn ensure_symlink(link: &Path, target: &Path) -> Result<(), Failure> {
    match std::fs::read_link(link) {
        Ok(present) if present == target => return Ok(()),
        Ok(_) => std::fs::remove_file(link).map_err(Failure::at("remove", link))?,
        Err(_) => {}
    }
    if let Some(parent) = link.parent() {
        std::fs::create_dir_all(parent).map_err(Failure::at("make", parent))?;
    }
    std::os::unix::fs::symlink(target, link).map_err(Failure::at("link", link))
}

/// Returns each volume of the pod that uses a PersistentVolumeClaim, with the name of that claim.
pub fn claims(pod: &Pod) -> impl Iterator<Item = (&Volume, String)> {
    let volumes = spec::spec(pod).volumes.iter().flatten();
    volumes.filter_map(|volume| Some((volume, claim_behind(spec::name(pod), volume)?)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object<K: serde::de::DeserializeOwned>(manifest: serde_json::Value) -> K {
        serde_json::from_value(manifest).expect("a valid object")
    }

    #[test]
    fn a_pod_is_led_to_its_volume_and_its_end_leaves_the_content() {
        let root = tempfile::tempdir().expect("a directory");
        let directories = Directories::new(root.path(), "a");
        let pod: Pod = object(json!({"spec": {"containers": [],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "c"}}]}}));
        let pod_directory = root.path().join("pods/1");
        let link = path(
            &pod_directory,
            &spec::spec(&pod).volumes.as_ref().expect("volumes")[0],
        )
        .expect("a path");
        let disk = root.path().join("disk");
        std::fs::create_dir(&disk).expect("made");
        std::fs::write(disk.join("file"), "x").expect("written");
        let persistent = |source: Value| object(json!({"metadata": {"name": "v"}, "spec": source}));

        for source in [
            json!({"hostPath": {"path": disk}}),
            json!({"local": {"path": disk}}),
        ] {
            set_up(&directories, &link, &pod, &persistent(source)).expect("mounted");
            assert_eq!(
                std::fs::read_to_string(link.join("file")).expect("there"),
                "x"
            );
        }
        assert_eq!(
            crate::volumes::directories::links_of(&pod_directory).expect("readable"),
            std::slice::from_ref(&disk)
        );
        let missing = root.path().join("made/deep");
        set_up(
            &directories,
            &link,
            &pod,
            &persistent(json!({"hostPath": {"path": missing}})),
        )
        .expect("mounted");
        assert!(missing.is_dir() && link.is_dir());
        std::fs::remove_dir_all(&pod_directory).expect("removed");
        assert!(disk.join("file").exists());
        let refused = |source| match set_up(&directories, &link, &pod, &persistent(source)) {
            Err(Problem::Refused(why)) => why,
            other => panic!("it was to be refused: {other:?}"),
        };
        assert_eq!(
            refused(json!({"local": {"path": "/does/not/exist"}})),
            "path \"/does/not/exist\" does not exist"
        );
        let target = json!({"iscsi": {"targetPortal": "t", "iqn": "i", "lun": 0}, "capacity": {}});
        assert_eq!(
            refused(target),
            "this node does not support volumes of type iscsi: use a CSI driver"
        );
    }

    #[test]
    fn a_pod_that_only_reads_changes_no_modes() {
        use std::os::unix::fs::MetadataExt as _;

        let root = tempfile::tempdir().expect("a directory");
        let disk = tempfile::tempdir().expect("a directory");
        let found = || disk.path().metadata().expect("there");
        let persistent = object(json!({"spec": {"local": {"path": disk.path()}}}));
        for read_only in [true, false] {
            let pod = json!({"spec": {"containers": [], "securityContext": {"fsGroup": found().gid()},
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "c", "readOnly": read_only}}]}});
            let pod = object(pod);
            set_up(
                &Directories::new(root.path(), "a"),
                &root.path().join("data"),
                &pod,
                &persistent,
            )
            .expect("mounted");
            assert_eq!(found().mode() & 0o2000 == 0, read_only);
        }
    }

    #[test]
    fn a_claim_has_to_be_bound() {
        let claim = |status: Value| {
            serde_json::from_value::<PersistentVolumeClaim>(status).expect("a claim")
        };
        let bound = claim(
            json!({"metadata": {}, "spec": {"volumeName": "v"}, "status": {"phase": "Bound"}}),
        );
        assert_eq!(evaluate(Some(&bound), "c").as_deref(), Ok("v"));
        let pending = claim(
            json!({"metadata": {}, "spec": {"volumeName": "v"}, "status": {"phase": "Pending"}}),
        );
        assert_eq!(
            evaluate(Some(&pending), "c"),
            Err("PVC is not bound".to_owned())
        );
        assert!(evaluate(None, "c").is_err());
    }
}
