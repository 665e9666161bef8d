//! The `containerEdits` of a CDI spec, applied to an OCI spec.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use nodeagent_host::machine::kubelet_directory;
use oci_spec::runtime as oci;
use oci_spec::runtime::{LinuxDeviceType, Spec};
use serde::Deserialize;
use serde_json::Value;

/// An edit that is not known is an error: without it the device would not work.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<DeviceNode>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    intel_rdt: Option<oci::LinuxIntelRdt>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct DeviceNode {
    path: PathBuf,
    host_path: Option<PathBuf>,
    #[serde(rename = "type")]
    kind: Option<LinuxDeviceType>,
    #[serde(default)]
    major: i64,
    #[serde(default)]
    minor: i64,
    file_mode: Option<u32>,
    #[serde(default)]
    permissions: String,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Mount {
    host_path: PathBuf,
    container_path: PathBuf,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: PathBuf,
    args: Option<Vec<String>>,
    env: Option<Vec<String>>,
    timeout: Option<i64>,
}

pub fn apply(edits: &Value, spec: &mut Spec, kubelet_directory: &Path) -> Result<(), String> {
    let edits =
        Edits::deserialize(edits).map_err(|error| format!("invalid container edits: {error}"))?;
    let process = spec.process_mut().get_or_insert_default();
    for variable in edits.env {
        let name = variable
            .split_once('=')
            .map(|(name, _)| name)
            .filter(|name| !name.is_empty());
        let prefix = format!(
            "{}=",
            name.ok_or_else(|| format!("invalid environment variable {variable:?}"))?
        );
        let environment = process.env_mut().get_or_insert_default();
        environment.retain(|known| !known.starts_with(&prefix));
        environment.push(variable);
    }
    for gid in edits.additional_gids.into_iter().filter(|gid| *gid != 0) {
        let groups = process
            .user_mut()
            .additional_gids_mut()
            .get_or_insert_default();
        if !groups.contains(&gid) {
            groups.push(gid);
        }
    }
    let user = process.user().clone();
    let linux = spec.linux_mut().get_or_insert_default();
    for mut node in edits.device_nodes {
        node.host_path = node
            .host_path
            .map(|path| kubelet_directory::resolve(kubelet_directory, &path));
        node.add_to(linux, &user)?;
    }
    if edits.intel_rdt.is_some() {
        linux.set_intel_rdt(edits.intel_rdt);
    }
    for mount in edits.mounts {
        mount.add_to(spec.mounts_mut().get_or_insert_default(), kubelet_directory);
    }
    for mut hook in edits.hooks {
        hook.resolve_paths(kubelet_directory);
        hook.add_to(spec.hooks_mut().get_or_insert_default())?;
    }
    Ok(())
}

impl DeviceNode {
    fn add_to(mut self, linux: &mut oci::Linux, user: &oci::User) -> Result<(), String> {
        let kind = match self.kind {
            Some(LinuxDeviceType::A) => {
                return Err(format!("device {:?}: invalid type \"a\"", self.path));
            }
            Some(kind) if self.major != 0 || kind == LinuxDeviceType::P => kind,
            _ => self.complete_from_host()?,
        };
        let mut device = oci::LinuxDevice::default();
        device
            .set_path(self.path)
            .set_typ(kind)
            .set_major(self.major)
            .set_minor(self.minor);
        // Go's file modes have the type of the file in their upper bits.
        device.set_file_mode(self.file_mode.map(|mode| mode & 0o7777));
        device
            .set_uid(self.uid.or(Some(user.uid())))
            .set_gid(self.gid.or(Some(user.gid())));
        let devices = linux.devices_mut().get_or_insert_default();
        devices.retain(|known| known.path() != device.path());
        devices.push(device);

        if matches!(kind, LinuxDeviceType::B | LinuxDeviceType::C) && self.permissions != "none" {
            let access = if self.permissions.is_empty() {
                "rwm".to_owned()
            } else {
                self.permissions
            };
            let mut rule = oci::LinuxDeviceCgroup::default();
            rule.set_allow(true)
                .set_typ(Some(kind))
                .set_access(Some(access));
            rule.set_major(Some(self.major)).set_minor(Some(self.minor));
            linux
                .resources_mut()
                .get_or_insert_default()
                .devices_mut()
                .get_or_insert_default()
                .push(rule);
        }
        Ok(())
    }

    fn complete_from_host(&mut self) -> Result<LinuxDeviceType, String> {
        let path = self.host_path.as_ref().unwrap_or(&self.path);
        let file = std::fs::metadata(path)
            .map_err(|error| format!("failed to stat CDI host device {path:?}: {error}"))?;
        let kind = match file.file_type() {
            kind if kind.is_char_device() => LinuxDeviceType::C,
            kind if kind.is_block_device() => LinuxDeviceType::B,
            kind if kind.is_fifo() => LinuxDeviceType::P,
            _ => return Err(format!("CDI host device {path:?} is not a device node")),
        };
        if self.kind.is_some_and(|named| named != kind) {
            return Err(format!(
                "CDI host device {path:?} is not of the type that its spec names"
            ));
        }
        if self.major == 0 {
            (self.major, self.minor) = (
                libc::major(file.rdev()).into(),
                libc::minor(file.rdev()).into(),
            );
        }
        self.file_mode.get_or_insert(file.mode());
        Ok(kind)
    }
}

impl Mount {
    fn add_to(self, mounts: &mut Vec<oci::Mount>, kubelet_directory: &Path) {
        let is_bind = self
            .options
            .iter()
            .flatten()
            .any(|option| option == "bind" || option == "rbind");
        let mut mount = oci::Mount::default();
        mount.set_source(Some(kubelet_directory::resolve(
            kubelet_directory,
            &self.host_path,
        )));
        mount.set_typ(self.kind.or_else(|| is_bind.then(|| "bind".to_owned())));
        mount
            .set_destination(self.container_path)
            .set_options(self.options);
        mounts.retain(|known| known.destination() != mount.destination());
        mounts.push(mount);
        // Parents before what is mounted inside them.
        mounts.sort_by_key(|mount| mount.destination().components().count());
    }
}

impl Hook {
    /// A driver names its files as its pod sees them, which is not how a node sees them that lacks
    /// `/var/lib/kubelet`.
    fn resolve_paths(&mut self, root: &Path) {
        // That one runs in the container's root.
        if self.hook_name == "startContainer"
            || kubelet_directory::is_same(root, kubelet_directory::NAME.as_ref())
        {
            return;
        }
        self.path = kubelet_directory::resolve(root, &self.path);
        for word in self.args.iter_mut().chain(&mut self.env).flatten() {
            // A path, or NAME=PATH.
            let start = if word.starts_with('/') {
                0
            } else {
                word.find('=').map_or(0, |sign| sign + 1)
            };
            let resolved = kubelet_directory::resolve(root, Path::new(&word[start..]));
            word.replace_range(start.., &resolved.to_string_lossy());
        }
    }

    fn add_to(self, hooks: &mut oci::Hooks) -> Result<(), String> {
        let list = match self.hook_name.as_str() {
            #[allow(deprecated, reason = "CDI has it, and runc runs it")]
            "prestart" => hooks.prestart_mut(),
            "createRuntime" => hooks.create_runtime_mut(),
            "createContainer" => hooks.create_container_mut(),
            "startContainer" => hooks.start_container_mut(),
            "poststart" => hooks.poststart_mut(),
            "poststop" => hooks.poststop_mut(),
            other => return Err(format!("invalid hook name {other:?}")),
        };
        let mut hook = oci::Hook::default();
        hook.set_path(self.path)
            .set_args(self.args)
            .set_env(self.env)
            .set_timeout(self.timeout);
        list.get_or_insert_default().push(hook);
        Ok(())
    }
}
