//! volumeMounts of a container as mounts of host paths: subPath, propagation, read-only.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeMount};
use nodeagent_host::machine::kubelet_directory;
use nodeagent_runtime::{Device, Mount, MountPropagation};

use super::{claimed, kernel, nested, sub_paths};
use crate::environment::{Budget, ConfigError, expansion};
use crate::spec;

/// Resolves a container's volumeMounts to host paths, and creates missing directories.
/// `environment` expands `subPathExpr`. Blocks.
pub fn resolve(
    pod_directory: &Path,
    pod: &Pod,
    container: &Container,
    environment: &[(String, String)],
) -> Result<Vec<Mount>, ConfigError> {
    let (mut mounts, mut written) = (Vec::new(), HashSet::new());
    for mount in container.volume_mounts.iter().flatten() {
        let volume = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == mount.name);
        let root = volume
            .and_then(|volume| super::path(pod_directory, volume))
            .ok_or_else(|| {
                ConfigError(format!(
                    "cannot find volume \"{}\" to mount into container \"{}\"",
                    mount.name, container.name
                ))
            })?;
        let has_claim = volume.is_some_and(|volume| claimed::path(pod_directory, volume).is_some());
        let sub_path = sub_path(mount, environment)?;
        let is_whole = sub_path.is_none();
        let source = match sub_path {
            // A claimed volume is mounted from the target of its symlink.
            None if has_claim => root.canonicalize().unwrap_or(root),
            None => root,
            Some(sub_path) => resolve_sub_path(&root, &sub_path, volume, container)?,
        };
        let propagation = match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => MountPropagation::HostToContainer,
            Some("Bidirectional") => MountPropagation::Bidirectional,
            _ => MountPropagation::Private,
        };
        let own = kubelet_directory::of_pod(pod_directory);
        if propagation != MountPropagation::Private && source.starts_with(own) {
            kubelet_directory::share(own).map_err(|error| {
                ConfigError(format!(
                    "failed to make {} a shared mount: {error}",
                    own.display()
                ))
            })?;
        }
        let made_by_us = volume.is_some_and(|volume| {
            volume.config_map.is_some()
                || volume.secret.is_some()
                || volume.projected.is_some()
                || volume.downward_api.is_some()
        });
        written.extend((made_by_us && is_whole).then_some(mounts.len()));
        let made_by_us = made_by_us || volume.is_some_and(|volume| volume.image.is_some());
        let is_claimed_read_only = volume.is_some_and(claimed::is_read_only);
        mounts.push(Mount {
            source: source.clone(),
            destination: absolute(&mount.mount_path),
            read_only: mount.read_only.unwrap_or(false) || made_by_us || is_claimed_read_only,
            recursive_read_only: is_recursive(mount, kernel::has_recursive_read_only())?,
            propagation,
        });
        if !source.exists() {
            std::fs::create_dir_all(&source).map_err(|error| {
                ConfigError(format!("failed to create {}: {error}", source.display()))
            })?;
        }
    }
    nested::create_mount_points(&mounts, &written).map_err(|error| {
        ConfigError(format!(
            "failed to create a mount point inside a volume: {error}"
        ))
    })?;
    Ok(mounts)
}

/// The raw block volumes of `container`.
pub fn devices(
    pod_directory: &Path,
    pod: &Pod,
    container: &Container,
) -> Result<Vec<Device>, ConfigError> {
    let mut devices = Vec::new();
    for device in container.volume_devices.iter().flatten() {
        let volume = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == device.name);
        let source = volume
            .and_then(|volume| claimed::path(pod_directory, volume))
            .ok_or_else(|| {
                ConfigError(format!(
                    "cannot find volume {:?} to pass into container {:?}",
                    device.name, container.name
                ))
            })?;
        let permissions = if volume.is_some_and(claimed::is_read_only) {
            "r"
        } else {
            "mrw"
        };
        devices.push(Device {
            source,
            destination: absolute(&device.device_path),
            permissions: permissions.to_owned(),
        });
    }
    Ok(devices)
}

/// Returns true if the mount is to be recursively read-only (KEP-3857). Fails if
/// `recursiveReadOnly` cannot be honoured.
pub fn is_recursive(mount: &VolumeMount, is_supported: bool) -> Result<bool, ConfigError> {
    let wanted = match mount.recursive_read_only.as_deref() {
        None | Some("Disabled") => return Ok(false),
        Some(wanted) => wanted,
    };
    let refused = |why: String| {
        Err(ConfigError(format!(
            "volume \"{}\" requested recursive read-only mode, but {why}",
            mount.name
        )))
    };
    if mount.read_only != Some(true) {
        return refused("it is not read-only".to_owned());
    }
    match mount.mount_propagation.as_deref() {
        None | Some("None") => {}
        Some(other) => {
            return refused(format!("it is not compatible with propagation \"{other}\""));
        }
    }
    match (wanted, is_supported) {
        ("IfPossible", _) => Ok(is_supported),
        ("Enabled", true) => Ok(true),
        ("Enabled", false) => refused("it is not supported by the runtime".to_owned()),
        (other, _) => Err(ConfigError(format!(
            "unknown recursive read-only mode \"{other}\""
        ))),
    }
}

/// Prefixes a relative path with `/`.
fn absolute(path: &str) -> PathBuf {
    Path::new("/").join(path)
}

/// Returns the mount's expanded `subPathExpr` or its `subPath`, or `None` if it has neither.
/// Rejects absolute paths and `..`.
fn sub_path(
    mount: &VolumeMount,
    environment: &[(String, String)],
) -> Result<Option<String>, ConfigError> {
    let sub_path = match (mount.sub_path_expr.as_deref(), mount.sub_path.as_deref()) {
        (Some(expression), _) if !expression.is_empty() => {
            let values = expansion::by_name(environment);
            let missing = RefCell::new(BTreeSet::new());
            let lookup = |name: &str| {
                let value = values.get(name).copied();
                // An empty value would stand for another directory, the volume itself perhaps.
                let value = value.filter(|value| !value.is_empty());
                if value.is_none() {
                    missing.borrow_mut().insert(name.to_owned());
                }
                value
            };
            let expanded = Budget::for_process().expand(expression, lookup)?;
            let missing: Vec<String> = missing.into_inner().into_iter().collect();
            if !missing.is_empty() {
                return Err(ConfigError(format!(
                    "missing value for {}",
                    missing.join(", ")
                )));
            }
            expanded
        }
        (_, Some(path)) if !path.is_empty() => path.to_owned(),
        _ => return Ok(None),
    };
    let components = Path::new(&sub_path).components();
    if Path::new(&sub_path).is_absolute() {
        return Err(ConfigError(format!(
            "error SubPath `{sub_path}` must not be an absolute path"
        )));
    }
    if components
        .into_iter()
        .any(|component| component == Component::ParentDir)
    {
        return Err(ConfigError(format!(
            "unable to provision SubPath `{sub_path}`: must not contain '..'"
        )));
    }
    Ok(Some(sub_path))
}

/// Returns the real path of `sub_path` in the volume at `root`, creating missing directories. Fails
/// if a symlink leads out of the volume.
fn resolve_sub_path(
    root: &Path,
    sub_path: &str,
    volume: Option<&Volume>,
    container: &Container,
) -> Result<PathBuf, ConfigError> {
    let failed = |reason: String| {
        let volume = volume
            .map(|volume| volume.name.as_str())
            .unwrap_or_default();
        ConfigError(format!(
            "failed to prepare subPath for volumeMount \"{volume}\" of container \"{}\": {reason}",
            container.name
        ))
    };
    let root = root
        .canonicalize()
        .map_err(|error| failed(error.to_string()))?;
    let mode = std::fs::metadata(&root)
        .map_err(|error| failed(error.to_string()))?
        .permissions();
    let mut path = root.clone();
    for part in Path::new(sub_path)
        .components()
        .filter(|part| matches!(part, Component::Normal(_)))
    {
        path.push(part);
        if std::fs::symlink_metadata(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
        {
            // The new directory gets the mode of the volume's root, regardless of the umask.
            match sub_paths::make_directory(&path, mode.clone()) {
                // Another container of the pod was quicker.
                Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                    return Err(failed(error.to_string()));
                }
                _ => {}
            }
        }
        path = path
            .canonicalize()
            .map_err(|error| failed(error.to_string()))?;
        if !path.starts_with(&root) {
            return Err(failed(format!(
                "{} leads out of the volume",
                path.display()
            )));
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use serde_json::json;

    use super::*;

    fn mounts(root: &Path, mount: serde_json::Value) -> Result<Vec<Mount>, String> {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "volumes": [{"name": "data", "emptyDir": {}}],
            "containers": [{"name": "c", "volumeMounts": [mount]}]
        }}))
        .expect("a pod");
        let environment = [("POD", "web-1"), ("EMPTY", "")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        resolve(root, &pod, &spec::app_containers(&pod)[0], &environment)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn read_only_goes_down_where_it_is_asked_for() {
        let ask = |mode: &str, read_only: bool, is_supported| {
            let mount = json!({"name": "v", "mountPath": "/v", "recursiveReadOnly": mode, "readOnly": read_only});
            is_recursive(
                &serde_json::from_value(mount).expect("a mount"),
                is_supported,
            )
            .map_err(|error| error.0)
        };
        assert_eq!(ask("Disabled", false, true), Ok(false));
        assert_eq!(
            (
                ask("IfPossible", true, true),
                ask("IfPossible", true, false)
            ),
            (Ok(true), Ok(false))
        );
        assert_eq!(ask("Enabled", true, true), Ok(true));
        let why = "volume \"v\" requested recursive read-only mode, but it is not supported by the runtime";
        assert_eq!(ask("Enabled", true, false), Err(why.to_owned()));
        assert!(ask("Enabled", false, true).is_err());
    }

    #[test]
    fn a_volume_inside_a_config_map_has_its_mount_point() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = [
            "/etc/app/a/b",
            "/etc/app/a/b/deeper",
            "/etc/app/../out",
            "/etc/app/key/c",
            "/etc/app-2",
        ];
        let mut mounts = paths
            .map(|path| json!({"name": "data", "mountPath": path}))
            .to_vec();
        mounts.push(json!({"name": "settings", "mountPath": "/etc/app/"}));
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "settings", "configMap": {"name": "settings"}}],
            "containers": [{"name": "c", "volumeMounts": mounts}]
        }}))
        .expect("a pod");
        let volume = directory
            .path()
            .join("volumes/kubernetes.io~configmap/settings");
        std::fs::create_dir_all(volume.join("..set")).expect("made");
        std::os::unix::fs::symlink("..set", volume.join("key")).expect("linked");
        resolve(directory.path(), &pod, &spec::app_containers(&pod)[0], &[]).expect("mounts");
        let exists =
            ["a/b", "a/b/deeper", "../out", "key/c", "-2"].map(|path| volume.join(path).exists());
        assert_eq!(exists, [true, false, false, false, false]);
    }

    #[test]
    fn sub_paths_stay_within_their_volume() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("a path");
        let volume = root.join("volumes/kubernetes.io~empty-dir/data");
        std::fs::create_dir_all(&volume).expect("made");
        std::os::unix::fs::symlink("/etc", volume.join("out")).expect("linked");

        std::fs::set_permissions(&volume, std::fs::Permissions::from_mode(0o2777))
            .expect("opened up");

        let source = |mount| mounts(&root, mount).map(|mounts| mounts[0].source.clone());
        assert_eq!(
            source(json!({"name": "data", "mountPath": "/d"})),
            Ok(volume.clone())
        );
        assert_eq!(
            source(json!({"name": "data", "mountPath": "/d", "subPath": "a/b"})),
            Ok(volume.join("a/b"))
        );
        for made in ["a", "a/b"] {
            let mode = std::fs::metadata(volume.join(made))
                .expect("made")
                .permissions()
                .mode();
            assert_eq!(mode & 0o7777, 0o2777, "{made}");
        }
        let expression = json!({"name": "data", "mountPath": "/d", "subPathExpr": "$(POD)"});
        assert_eq!(source(expression), Ok(volume.join("web-1")));
        for path in ["../x", "out", "out/keelson-test", "/etc"] {
            assert!(
                source(json!({"name": "data", "mountPath": "/d", "subPath": path})).is_err(),
                "{path}"
            );
        }
        assert!(source(json!({"name": "none", "mountPath": "/d"})).is_err());
        for (expression, missing) in [
            ("a/$(NOPE)", "NOPE"),
            ("$(EMPTY)", "EMPTY"),
            ("$(NOPE)$(EMPTY)", "EMPTY, NOPE"),
        ] {
            let mount = json!({"name": "data", "mountPath": "/d", "subPathExpr": expression});
            assert_eq!(source(mount), Err(format!("missing value for {missing}")));
        }
    }
}
