//! What outlives the agent: the devices of each pod, in its directory, and the resources that
//! plugins had registered.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use keelson_files::Durable;
use keelson_files::damage::Failure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::messages::ContainerResponse;

/// The names have the version of their format.
const POD_FILE: &str = "devices.v1.json";
const RESOURCES_FILE: &str = "device-resources.v1.json";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub assignments: Vec<Assignment>,
    pub claims: Vec<Claim>,
    /// The file could not be read, so the pod may have any device.
    #[serde(skip)]
    pub is_unknown: bool,
}

/// The devices of one plugin that one container has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    pub container: String,
    pub resource: String,
    /// IDs, each with its NUMA nodes.
    pub devices: BTreeMap<String, Vec<i64>>,
    pub pre_start_required: bool,
    pub response: ContainerResponse,
}

/// A ResourceClaim that drivers have prepared, or are about to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Claim {
    /// Its name in the pod's `spec.resourceClaims`. It is empty for the claim of the pod's extended
    /// resources.
    pub entry: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Each driver with the devices that it has prepared.
    pub drivers: BTreeMap<String, Vec<PreparedDevice>>,
}

/// As a driver's response to NodePrepareResources has it.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreparedDevice {
    /// Empty if it is for all requests of the claim.
    #[prost(string, repeated, tag = "1")]
    pub requests: Vec<String>,
    #[prost(string, tag = "2")]
    pub pool: String,
    #[prost(string, tag = "3")]
    pub device: String,
    #[prost(string, repeated, tag = "4")]
    pub cdi_devices: Vec<String>,
    #[prost(string, optional, tag = "5")]
    pub share_id: Option<String>,
}

impl PreparedDevice {
    /// Returns true if the device is for this request of its claim. An empty name stands for all
    /// requests.
    pub fn serves(&self, request: &str) -> bool {
        request.is_empty()
            || self.requests.is_empty()
            || self
                .requests
                .iter()
                .any(|own| own.split('/').next() == Some(request))
    }
}

impl Record {
    pub fn is_empty(&self) -> bool {
        self.assignments.is_empty() && self.claims.is_empty()
    }

    pub fn assignments_of<'a>(
        &'a self,
        container: &'a str,
    ) -> impl Iterator<Item = &'a Assignment> {
        self.assignments
            .iter()
            .filter(move |assignment| assignment.container == container)
    }

    /// Loads the records of all pods, keyed by pod UID.
    pub fn load_all(root: &Path) -> BTreeMap<String, Record> {
        let pods = std::fs::read_dir(root.join("pods"))
            .into_iter()
            .flatten()
            .flatten();
        let load = |pod: &Path| {
            read(&pod.join(POD_FILE)).unwrap_or(Some(Record {
                is_unknown: true,
                ..Record::default()
            }))
        };
        pods.filter_map(|pod| Some((pod.file_name().into_string().ok()?, load(&pod.path())?)))
            .collect()
    }

    /// Blocks until it is on disk: a driver must hear of the end of a claim also after a power
    /// failure.
    pub fn save(&self, root: &Path, pod_uid: &str) -> io::Result<()> {
        let directory = root.join("pods").join(pod_uid);
        if self.is_empty() {
            return Durable.remove(&directory.join(POD_FILE));
        }
        Durable.write(&directory.join(POD_FILE), &serde_json::to_vec(self)?, 0o644)
    }
}

/// Each resource with the number of its healthy devices.
pub fn load_resources(root: &Path) -> BTreeMap<String, i64> {
    read(&root.join(RESOURCES_FILE))
        .ok()
        .flatten()
        .unwrap_or_default()
}

pub fn save_resources(root: &Path, resources: BTreeMap<String, i64>) -> io::Result<()> {
    Durable.write(
        &root.join(RESOURCES_FILE),
        &serde_json::to_vec(&resources)?,
        0o644,
    )
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    nodeagent_host::damage::read_json(path).map_err(|(Failure::Damaged(error) | Failure::Inconclusive(error))| {
        tracing::warn!(path = %path.display(), %error, "cannot read a file of allocated devices");
        error
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read this.
    const STORED: &str = r#"{"assignments":[{"container":"a","resource":"example.com/gpu","devices":{"0":[1]},
        "preStartRequired":true,"response":{"envs":{"A":"b"},"mounts":[{"containerPath":"/a","hostPath":"/b","readOnly":true}],
        "devices":[{"containerPath":"/dev/a","hostPath":"/dev/b","permissions":"rw"}],"annotations":{"a":"b"},
        "cdiDevices":[{"name":"example.com/gpu=0"}]}}],
        "claims":[{"entry":"e","namespace":"n","name":"c","uid":"u","drivers":{"example.com":[{"requests":["r"],"pool":"p",
        "device":"d","cdiDevices":["example.com/gpu=1"],"shareId":null}]}}]}"#;

    #[test]
    fn the_first_format_is_read_and_written() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(root.path().join("pods/pod")).expect("made");
        let record: Record = serde_json::from_str(STORED).expect("a record");
        record.save(root.path(), "pod").expect("saved");
        let loaded = serde_json::json!(Record::load_all(root.path())["pod"]);
        assert_eq!(
            loaded,
            serde_json::from_str::<serde_json::Value>(STORED).expect("JSON")
        );
        std::fs::write(root.path().join("pods/pod").join(POD_FILE), "{").expect("damaged");
        assert!(Record::load_all(root.path())["pod"].is_unknown);
        Record::default().save(root.path(), "pod").expect("removed");
        assert!(Record::load_all(root.path()).is_empty());
    }
}
