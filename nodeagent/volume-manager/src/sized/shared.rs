//! The state that all jobs on sized volumes share.

use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::informer::Informer;
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_process::BoxError;
use keelson_volumes::storage::sized::PROVISIONER;
use nodeagent_host::machine::pressure::Thresholds;
use nodeagent_host::untrusted::blocking;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_volumes::sized::{Images, Mtimes};
use parking_lot::Mutex;

use crate::directories::subject;

pub struct Shared {
    pub context: Context,
    pub pods: Directory,
    pub nodes: Informer<Node>,
    /// The volumes of this node.
    pub volumes: Informer<PersistentVolume>,
    /// The snapshots of this node. They are watched from the time that it has a pool, or is found
    /// to have lost one.
    pub contents: OnceLock<Informer<VolumeSnapshotContent>>,
    pub thresholds: Thresholds,
    pub mtimes: Arc<Mutex<Mtimes>>,
}

impl Shared {
    pub fn own_volumes(&self) -> Vec<Arc<PersistentVolume>> {
        let directories = self.context.directories();
        self.volumes
            .store()
            .values()
            .filter(|volume| directories.keeps(volume))
            .cloned()
            .collect()
    }

    pub fn own_contents(&self) -> Vec<Arc<VolumeSnapshotContent>> {
        let Some(contents) = self.contents.get() else {
            return Vec::new();
        };
        contents
            .store()
            .values()
            .filter(|content| content.spec.driver == PROVISIONER)
            .cloned()
            .collect()
    }

    /// Reads a volume of this node from the API server, because the cache may still show a request
    /// that has been carried out.
    pub async fn fetch(&self, name: &str) -> Result<PersistentVolume, BoxError> {
        let elsewhere = || format!("the volume {name} is not on this node");
        self.volumes.get("", name).ok_or_else(elsewhere)?;
        let volume = self
            .context
            .client
            .all::<PersistentVolume>()
            .get(name)
            .await?;
        if self.context.directories().keeps(&volume) {
            Ok(volume)
        } else {
            Err(elsewhere().into())
        }
    }

    /// Reads a volume, and makes sure that it is mounted.
    pub async fn provide(&self, name: &str) -> Result<PersistentVolume, BoxError> {
        let (context, volume) = (&self.context, self.fetch(name).await?);
        context
            .provision
            .ensure(&context.client, &context.directories(), &volume)
            .await?;
        Ok(volume)
    }

    /// Runs `work` on a thread, with the node's images and this name.
    pub async fn on_disk<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Images, &str) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, BoxError> {
        let (images, name) = (self.context.images(), name.to_owned());
        Ok(blocking(move || work(&images, &name)).await??)
    }

    /// Records a warning event if `outcome` is an error, and returns `outcome`.
    pub fn warn_on_failure(
        &self,
        name: &str,
        reason: &'static str,
        outcome: Result<(), BoxError>,
    ) -> Result<(), BoxError> {
        if let (Err(error), Some(volume)) = (&outcome, self.volumes.get("", name)) {
            self.context
                .recorder
                .warning(&subject(&volume), reason, error.to_string());
        }
        outcome
    }
}
