//! What is written into containerd beside each container, so that a restarted agent knows it again.
//!
//! Identity stands in labels, where other tools see it and lists can be filtered by it; the rest is
//! one JSON document in an extension. How a container ended is a second one, written before its
//! task is let go.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::time::SystemTime;

use containerd_client::services::v1::{Container as Stored, container::Runtime as StoredRuntime};
use prost_types::Any;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::handlers::{Handler, RUNC};
use super::{Error, Exit, Image, Options, PodIdentity, TerminationMessagePolicy};

pub const KIND: &str = "keelson.dev/kind";
pub const SANDBOX: &str = "keelson.dev/sandbox";
const ATTEMPT: &str = "keelson.dev/attempt";
const SPEC_HASH: &str = "keelson.dev/spec-hash";
const RECORD: &str = "keelson.dev/record";
pub const EXIT: &str = "keelson.dev/exit";
const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub enum Record {
    Sandbox(SandboxRecord),
    Container(ContainerRecord),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SandboxRecord {
    pub pod: PodIdentity,
    pub attempt: u32,
    pub created_at: SystemTime,
    pub cgroup_parent: String,
    /// A [`Handler`].
    #[serde(default = "runc")]
    pub runtime: String,
    pub directory: PathBuf,
    pub hostname: String,
    pub host_network: bool,
    pub host_pid: bool,
    pub host_ipc: bool,
    pub first_user: Option<u32>,
    pub share_process_namespace: bool,
    /// The sandbox has [no pause container](super::pinning), and so no task, image or snapshot.
    #[serde(default)]
    pub pinned: bool,
    pub annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContainerRecord {
    pub pod: PodIdentity,
    pub sandbox_id: String,
    pub name: String,
    pub attempt: u32,
    pub created_at: SystemTime,
    pub image: String,
    pub image_id: String,
    pub spec_hash: String,
    pub tty: bool,
    pub stdin: bool,
    pub stdin_once: bool,
    pub log_path: PathBuf,
    pub cgroup: String,
    /// The sandbox's.
    #[serde(default = "runc")]
    pub runtime: String,
    pub stop_signal: String,
    /// On the host.
    pub termination_message_file: Option<PathBuf>,
    pub termination_message_policy: TerminationMessagePolicy,
    /// Where the volumes lie that its image declares.
    pub volumes: Option<PathBuf>,
    /// What it binds with shifted owners, in a pod that has a user namespace.
    #[serde(default)]
    pub shifted: Vec<PathBuf>,
    /// Its writable layer is [mounted without syncs](super::volatile).
    #[serde(default)]
    pub volatile: bool,
    pub user: Option<Box<oci_spec::runtime::User>>,
    pub annotations: BTreeMap<String, String>,
}

impl Record {
    pub fn pod(&self) -> &PodIdentity {
        match self {
            Record::Sandbox(record) => &record.pod,
            Record::Container(record) => &record.pod,
        }
    }

    fn handler(&self) -> Handler {
        match self {
            Record::Sandbox(record) => Handler::of_record(&record.runtime),
            Record::Container(record) => Handler::of_record(&record.runtime),
        }
    }

    fn labels(&self) -> HashMap<String, String> {
        let pod = self.pod();
        let mut labels = HashMap::from([
            (
                "io.kubernetes.pod.namespace".to_string(),
                pod.namespace.clone(),
            ),
            ("io.kubernetes.pod.name".to_string(), pod.name.clone()),
            ("io.kubernetes.pod.uid".to_string(), pod.uid.clone()),
        ]);
        match self {
            Record::Sandbox(record) => {
                labels.insert(KIND.into(), "sandbox".into());
                labels.insert(ATTEMPT.into(), record.attempt.to_string());
            }
            Record::Container(record) => {
                labels.insert(KIND.into(), "container".into());
                labels.insert("io.kubernetes.container.name".into(), record.name.clone());
                labels.insert(ATTEMPT.into(), record.attempt.to_string());
                labels.insert(SANDBOX.into(), record.sandbox_id.clone());
                labels.insert(SPEC_HASH.into(), record.spec_hash.clone());
            }
        }
        labels
    }

    /// Returns the container that containerd is told to create. Without an image it has no
    /// snapshot.
    pub fn stored(
        &self,
        id: &str,
        image: Option<&Image>,
        spec: &oci_spec::runtime::Spec,
        options: &Options,
    ) -> Result<Stored, Error> {
        let invalid = |error: serde_json::Error| Error::InvalidSpec(error.to_string());
        let handler = self.handler();
        Ok(Stored {
            id: id.to_string(),
            labels: self.labels(),
            image: image
                .map(|image| image.reference.clone())
                .unwrap_or_default(),
            runtime: Some(StoredRuntime {
                options: handler.shim_options(options.runc_root.as_deref()),
                name: handler.shim,
            }),
            spec: Some(Any {
                type_url: SPEC_TYPE.into(),
                value: serde_json::to_vec(spec).map_err(invalid)?,
            }),
            snapshotter: options.snapshotter.clone(),
            snapshot_key: image.map(|_| id.to_string()).unwrap_or_default(),
            extensions: HashMap::from([(
                RECORD.to_string(),
                document(RECORD, self).map_err(invalid)?,
            )]),
            ..Stored::default()
        })
    }

    /// `None` for what somebody else made.
    pub fn of(stored: &Stored) -> Option<Record> {
        read(stored, RECORD)
    }
}

/// Returns the default for records that were written before the runtime could be chosen.
fn runc() -> String {
    RUNC.to_owned()
}

pub fn exit_of(stored: &Stored) -> Option<Exit> {
    read(stored, EXIT)
}

pub fn exit_document(exit: &Exit) -> Result<Any, serde_json::Error> {
    document(EXIT, exit)
}

fn document(kind: &str, value: &impl Serialize) -> Result<Any, serde_json::Error> {
    Ok(Any {
        type_url: kind.to_string(),
        value: serde_json::to_vec(value)?,
    })
}

fn read<T: DeserializeOwned>(stored: &Stored, kind: &str) -> Option<T> {
    let any = stored.extensions.get(kind)?;
    match serde_json::from_slice(&any.value) {
        Ok(value) => Some(value),
        Err(error) => {
            tracing::warn!(container = stored.id, kind, %error, "cannot read what an agent wrote");
            None
        }
    }
}
