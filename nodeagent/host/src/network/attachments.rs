//! What each pod was attached with, in one file an attachment: DEL and CHECK need the configuration
//! and the result of their ADD, whatever has changed since.

use std::fs;
use std::path::PathBuf;

use keelson_files::damage::Failure;
use keelson_files::{Durable, PARENTS, Volatile};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::config::NetworkList;
use super::plugin::{Command, Invocation};
use super::{Error, INTERFACE, Pod};
use crate::untrusted::if_found;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    pub network: String,
    pub container_id: String,
    pub interface: String,
    pub netns: String,
    pub args: String,
    /// Null if the file is damaged.
    pub config: Value,
    pub capabilities: Value,
    /// `None` while ADD runs.
    pub result: Option<Value>,
}

impl Attachment {
    pub fn new(list: &NetworkList, pod: &Pod<'_>) -> Self {
        Attachment {
            network: list.name.clone(),
            container_id: pod.sandbox_id.to_string(),
            interface: INTERFACE.to_string(),
            netns: pod.netns.display().to_string(),
            // The names that plugins know from upstream's runtimes.
            args: format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={};K8S_POD_UID={}",
                pod.namespace, pod.name, pod.sandbox_id, pod.uid
            ),
            config: list.source.clone(),
            capabilities: json!({ "portMappings": pod.port_mappings }),
            result: None,
        }
    }

    /// What the name of a damaged file still tells, which is enough for DEL.
    fn of_key(key: &str) -> Option<Self> {
        let [container_id, network, interface] =
            key.split('@').collect::<Vec<_>>().try_into().ok()?;
        Some(Attachment {
            network: network.to_owned(),
            container_id: container_id.to_owned(),
            interface: interface.to_owned(),
            netns: String::new(),
            args: String::new(),
            config: Value::Null,
            capabilities: Value::Null,
            result: None,
        })
    }

    pub fn invocation(&self, command: Command) -> Invocation {
        Invocation {
            command,
            container_id: self.container_id.clone(),
            netns: self.netns.clone(),
            interface: self.interface.clone(),
            args: self.args.clone(),
        }
    }

    pub fn key(&self) -> String {
        format!("{}@{}@{}", self.container_id, self.network, self.interface)
    }
}

pub struct Attachments {
    directory: PathBuf,
}

impl Attachments {
    pub fn new(directory: PathBuf) -> Self {
        Attachments { directory }
    }

    /// Returns when it is on disk: after a power cut, the plugins still hold what they gave the
    /// pod.
    pub async fn store(&self, attachment: &Attachment) -> Result<(), Error> {
        let (directory, path) = (
            self.directory.clone(),
            self.directory.join(attachment.key()),
        );
        let (failed, text) = (
            Error::io("writing", path.clone()),
            json!(attachment).to_string(),
        );
        let write = move || {
            Durable.create_directory(&directory, PARENTS)?;
            Durable.write(&path, text.as_bytes(), 0o644)
        };
        crate::untrusted::blocking(write)
            .await
            .flatten()
            .map_err(failed)
    }

    /// If a power cut brings it back, DEL runs once more.
    pub fn remove(&self, key: &str) -> Result<(), Error> {
        let path = self.directory.join(key);
        Volatile.remove(&path).map_err(Error::io("removing", path))
    }

    pub fn of_container(&self, container_id: &str) -> Result<Vec<Attachment>, Error> {
        let prefix = format!("{container_id}@");
        self.read(|name| name.starts_with(&prefix))
    }

    pub fn all(&self) -> Result<Vec<Attachment>, Error> {
        self.read(|_| true)
    }

    fn read(&self, chosen: impl Fn(&str) -> bool) -> Result<Vec<Attachment>, Error> {
        let listed = if_found(fs::read_dir(&self.directory))
            .map_err(Error::io("listing", &self.directory))?;
        let Some(entries) = listed else {
            return Ok(Vec::new());
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry.map_err(Error::io("listing", &self.directory))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Plugins keep their own state in directories beside the records.
            if name.starts_with('.') || !chosen(&name) || entry.path().is_dir() {
                continue;
            }
            let path = entry.path();
            let attachment = match crate::damage::read_json(&path) {
                // Removed while we listed.
                Ok(None) => continue,
                Ok(attachment) => attachment,
                Err(Failure::Damaged(_)) => None,
                Err(Failure::Inconclusive(error)) => {
                    return Err(Error::io("reading", &path)(error));
                }
            };
            found.extend(attachment.or_else(|| {
                tracing::warn!(path = %path.display(), "a network attachment is damaged");
                Attachment::of_key(&name)
            }));
        }
        Ok(found)
    }
}
