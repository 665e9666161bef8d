//! What its devices add to a container.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_host::machine::kubelet_directory;
use nodeagent_runtime::{self as runtime, Extras, cdi};

use super::Devices;
use super::messages::{ContainerResponse, DeviceIds};
use super::record::{Claim, PreparedDevice, Record};
use crate::plugins::client::call;
use crate::spec;

/// Upstream's limit.
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);
/// Levels below a directory that a plugin names as a device, such as /dev/bus/usb.
const MAX_DEPTH: usize = 4;

/// The part that goes into a container's description. Where two plugins name the same thing, the
/// first one counts.
#[derive(Debug, Default)]
pub struct Given {
    environment: BTreeMap<String, String>,
    mounts: Vec<runtime::Mount>,
    devices: Vec<runtime::Device>,
}

impl Devices {
    /// Calls PreStartContainer of the plugins that ask for it.
    #[keelson_process::boxed]
    pub async fn before_start(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<(Given, Extras), String> {
        let Some(record) = self.record(spec::uid(pod)) else {
            return Ok(Default::default());
        };
        if record.is_unknown {
            return Err(
                "the record of the pod's devices cannot be read: delete the pod".to_owned(),
            );
        }
        let mut given = Given::default();
        let mut extras = Extras {
            kubelet_directory: self.root.clone(),
            ..Extras::default()
        };
        for assignment in record.assignments_of(&container.name) {
            if assignment.pre_start_required {
                let plugin = self.plugin(&assignment.resource).await?;
                let request = DeviceIds {
                    ids: assignment.devices.keys().cloned().collect(),
                };
                let called = call(
                    &plugin.socket,
                    "/v1beta1.DevicePlugin/PreStartContainer",
                    &request,
                    PRE_START_TIMEOUT,
                );
                let () = called.await.map_err(|error| {
                    format!("device plugin PreStartContainer rpc failed with err: {error}")
                })?;
            }
            given.add(&assignment.response, &self.root);
            add_extras(&mut extras, &assignment.response);
        }
        let claimed = claimed_by(&record, pod, container)
            .into_iter()
            .flat_map(|(_, devices)| devices);
        extras
            .cdi_devices
            .extend(claimed.flat_map(|(_, device)| device.cdi_devices.clone()));
        Ok((given, extras))
    }
}

/// Each device with the name of its driver.
pub type ClaimedDevices<'a> = Vec<(&'a str, &'a PreparedDevice)>;

/// Returns the claims behind a container's `resources.claims` and extended resources, with the
/// devices of the requests that it uses.
pub fn claimed_by<'a>(
    record: &'a Record,
    pod: &Pod,
    container: &Container,
) -> Vec<(&'a Claim, ClaimedDevices<'a>)> {
    let named = container
        .resources
        .as_ref()
        .and_then(|resources| resources.claims.as_deref())
        .unwrap_or_default();
    let of_claim = |claim: &'a Claim| {
        let named = named.iter().filter(|named| named.name == claim.entry);
        let mut uses: Vec<&str> = named
            .map(|named| named.request.as_deref().unwrap_or_default())
            .collect();
        if let Some(extended) = spec::extended_claim(pod).filter(|_| claim.entry.is_empty()) {
            let own = extended
                .request_mappings
                .iter()
                .filter(|mapping| mapping.container_name == container.name);
            uses.extend(own.map(|mapping| mapping.request_name.as_str()));
        }
        let is_used = |device: &PreparedDevice| uses.iter().any(|request| device.serves(request));
        let all = claim
            .drivers
            .iter()
            .flat_map(|(driver, devices)| devices.iter().map(move |one| (driver.as_str(), one)));
        (!uses.is_empty()).then(|| (claim, all.filter(|(_, device)| is_used(device)).collect()))
    };
    record.claims.iter().filter_map(of_claim).collect()
}

fn add_extras(extras: &mut Extras, response: &ContainerResponse) {
    extras.cdi_devices.extend(
        response
            .cdi_devices
            .iter()
            .map(|device| device.name.clone()),
    );
    for (key, value) in &response.annotations {
        if key.starts_with(cdi::ANNOTATION_PREFIX) {
            extras
                .cdi_devices
                .extend(value.split(',').map(str::to_owned));
        } else {
            extras
                .annotations
                .entry(key.clone())
                .or_insert_with(|| value.clone());
        }
    }
}

impl Given {
    fn add(&mut self, response: &ContainerResponse, root: &Path) {
        for (name, value) in &response.envs {
            self.environment
                .entry(name.clone())
                .or_insert_with(|| value.clone());
        }
        self.mounts
            .extend(response.mounts.iter().map(|mount| runtime::Mount {
                source: kubelet_directory::resolve(root, Path::new(&mount.host_path)),
                destination: mount.container_path.clone().into(),
                read_only: mount.read_only,
                ..runtime::Mount::default()
            }));
        self.devices
            .extend(response.devices.iter().map(|device| runtime::Device {
                source: device.host_path.clone().into(),
                destination: device.container_path.clone().into(),
                permissions: if device.permissions.is_empty() {
                    "rwm".to_owned()
                } else {
                    device.permissions.clone()
                },
            }));
    }

    /// The container's own variables take precedence.
    pub fn environment_under(&self, mut own: Vec<(String, String)>) -> Vec<(String, String)> {
        let mut given = self.environment.clone();
        given.retain(|name, _| own.iter().all(|(known, _)| known != name));
        own.splice(..0, given);
        own
    }

    /// Adds mounts and device nodes at the paths that are still free. As containerd does, it
    /// creates a missing source of a mount as a directory, and takes a directory for the devices in
    /// it. Blocks.
    pub fn add_files(
        self,
        mounts: &mut Vec<runtime::Mount>,
        devices: &mut Vec<runtime::Device>,
    ) -> Result<(), String> {
        for mount in self.mounts {
            if !mount.source.exists() {
                std::fs::create_dir_all(&mount.source).map_err(|error| {
                    format!(
                        "cannot create {} for a device plugin: {error}",
                        mount.source.display()
                    )
                })?;
            }
            if mounts
                .iter()
                .all(|known| known.destination != mount.destination)
            {
                mounts.push(mount);
            }
        }
        self.devices
            .into_iter()
            .for_each(|device| add_device(devices, device, MAX_DEPTH));
        Ok(())
    }
}

fn add_device(devices: &mut Vec<runtime::Device>, device: runtime::Device, depth: usize) {
    let Ok(entries) = std::fs::read_dir(&device.source) else {
        if devices
            .iter()
            .all(|known| known.destination != device.destination)
        {
            devices.push(device);
        }
        return;
    };
    for entry in entries.flatten() {
        let is_wanted = |kind: std::fs::FileType| {
            kind.is_char_device() || kind.is_block_device() || (kind.is_dir() && depth > 0)
        };
        if entry.file_type().is_ok_and(is_wanted) {
            let destination = device.destination.join(entry.file_name());
            let inner = runtime::Device {
                source: entry.path(),
                destination,
                permissions: device.permissions.clone(),
            };
            add_device(devices, inner, depth.saturating_sub(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_gets_the_devices_of_the_requests_that_it_names() {
        let device = |name: &str, requests: &[&str]| json!({"requests": requests, "pool": "", "device": name, "cdiDevices": []});
        let devices = [
            device("a", &["one"]),
            device("b", &["two/small"]),
            device("c", &[]),
        ];
        let claim = json!({"entry": "gpus", "namespace": "", "name": "", "uid": "", "drivers": {"example.com": devices}});
        let record: Record = serde_json::from_value(json!({"claims": [claim]})).expect("a record");
        for (claims, expected) in [
            (json!([{"name": "gpus"}]), "abc"),
            (json!([{"name": "gpus", "request": "two"}]), "bc"),
            (json!([{"name": "other"}]), ""),
        ] {
            let container =
                serde_json::from_value(json!({"name": "a", "resources": {"claims": claims}}))
                    .expect("a container");
            let claimed = claimed_by(&record, &Pod::default(), &container)
                .into_iter()
                .flat_map(|(_, devices)| devices);
            assert_eq!(
                claimed
                    .map(|(_, device)| device.device.as_str())
                    .collect::<String>(),
                expected
            );
        }
    }

    #[test]
    fn a_plugins_response_yields_to_the_pods_spec() {
        let response = json!({
            "envs": {"VISIBLE": "0", "OWN": "plugin"},
            "devices": [{"containerPath": "/dev/all", "hostPath": "/dev", "permissions": "rw"}],
            "annotations": {"cdi.k8s.io/plugin_1": "a.com/b=0,a.com/b=1", "a.com/mode": "fast"},
        });
        let response = serde_json::from_value(response).expect("a response");
        let (mut given, mut extras) = (Given::default(), Extras::default());
        given.add(&response, Path::new("/agent"));
        add_extras(&mut extras, &response);
        assert_eq!(
            json!([extras.cdi_devices, extras.annotations]),
            json!([["a.com/b=0", "a.com/b=1"], {"a.com/mode": "fast"}])
        );
        let environment = given.environment_under(vec![("OWN".into(), "pod".into())]);
        assert_eq!(
            json!(environment),
            json!([["VISIBLE", "0"], ["OWN", "pod"]])
        );
        let mut devices = Vec::new();
        given
            .add_files(&mut Vec::new(), &mut devices)
            .expect("added");
        assert!(
            devices
                .iter()
                .any(|one| one.source == Path::new("/dev/null")
                    && one.destination == Path::new("/dev/all/null"))
        );
    }
}
