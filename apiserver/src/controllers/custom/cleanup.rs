//! Deletes the objects of a kind whose definition was deleted, and then lets the definition go.

use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_cluster::request::{Body, Request};
use apiserver_kinds::custom_resource_definition::{CLEANUP, set_condition};
use apiserver_pipeline::concurrent_deletes;
use apiserver_registry::{Form, Kind, Verb};
use futures::{StreamExt, stream};
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use serde_json::json;
use tokio::time::Instant;

use super::follow::Known;
use super::{conversion, kinds};

const POLL_EVERY: Duration = Duration::from_secs(5);
/// After so long people are told that something holds the objects.
const TIMEOUT: Duration = Duration::from_secs(60);

const IN_PROGRESS: &str = "InstanceDeletionInProgress";

/// A state of the condition `Terminating`.
struct Progress {
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// Comes back with the definition's uid when there is nothing left to do.
pub async fn run(cluster: Cluster, definitions: Arc<Kind>, known: Arc<Known>) -> String {
    let cleanup = Cleanup {
        cluster,
        definitions,
        known,
    };
    while let Err(error) =
        keelson_process::supervised!("custom-resource-cleanup", cleanup.try_run()).await
    {
        let name = &cleanup.known.definition.metadata.name;
        tracing::warn!(%error, name, "the objects of a deleted kind cannot be deleted yet");
        tokio::time::sleep(POLL_EVERY).await;
    }
    cleanup.known.definition.metadata.uid.clone()
}

struct Cleanup {
    cluster: Cluster,
    /// CustomResourceDefinition itself.
    definitions: Arc<Kind>,
    known: Arc<Known>,
}

impl Cleanup {
    async fn try_run(&self) -> Result<(), StatusError> {
        let message = "CustomResource deletion is in progress".to_owned();
        if !self
            .tell(
                Progress {
                    status: "True",
                    reason: IN_PROGRESS,
                    message,
                },
                false,
            )
            .await?
        {
            return Ok(());
        }
        let (reason, message) = match self.kind().await {
            Some(kind) => {
                self.delete_all(&kind).await?;
                ("InstanceDeletionCompleted", "removed all instances")
            }
            None => ("NeverEstablished", "resource was never established"),
        };
        self.tell(
            Progress {
                status: "False",
                reason,
                message: message.to_owned(),
            },
            true,
        )
        .await?;
        Ok(())
    }

    /// The version in which the objects are stored, served or not: who converts them has often been
    /// removed by now.
    async fn kind(&self) -> Option<Arc<Kind>> {
        if let Some(served) = self
            .known
            .kinds
            .iter()
            .find(|kind| kind.form.as_ref().is_some_and(Form::is_stored))
        {
            return Some(served.clone());
        }
        let Known {
            definition, source, ..
        } = &*self.known;
        let mut kind = kinds::of_storage(definition, source)?;
        conversion::connect(
            &self.cluster,
            definition,
            source,
            std::slice::from_mut(&mut kind),
        );
        let kind = self.cluster.registry().number(kind);
        self.cluster
            .cache()
            .add(self.cluster.store(), std::slice::from_ref(&kind))
            .await;
        // It is there for as long as it is used.
        self.cluster.cache().retire(std::slice::from_ref(&kind));
        Some(kind)
    }

    async fn delete_all(&self, kind: &Arc<Kind>) -> Result<(), StatusError> {
        let mut changes = self.cluster.cache().changes(kind);
        let since = Instant::now();
        loop {
            changes.borrow_and_update();
            self.cluster.caught_up().await?;
            let present = self.cluster.cache().snapshot(kind);
            // Another API server may have finished, and these be the objects of the next definition
            // of that name.
            if present.is_empty() || !self.is_defined().await? {
                return Ok(());
            }
            let left = present.iter().filter(|entry| !is_deleted(entry));
            let requests: Vec<Request> = left
                .map(|entry| deletion(kind, entry))
                .collect::<Result<_, _>>()?;
            let deletes = stream::iter(requests)
                .map(|request| async move { self.cluster.remove(&request).await });
            let ended: Vec<_> = deletes
                .buffer_unordered(concurrent_deletes(present.iter()))
                .collect()
                .await;
            ended.into_iter().collect::<Result<(), StatusError>>()?;
            if since.elapsed() > TIMEOUT {
                let message =
                    "could not confirm zero CustomResources remaining: timed out waiting for the condition".to_owned();
                self.tell(
                    Progress {
                        status: "True",
                        reason: "InstanceDeletionCheck",
                        message,
                    },
                    false,
                )
                .await?;
            }
            let _ = tokio::time::timeout(POLL_EVERY, changes.changed()).await;
        }
    }

    /// Whether this very definition exists.
    async fn is_defined(&self) -> Result<bool, StatusError> {
        let (definitions, metadata) = (&self.definitions, &self.known.definition.metadata);
        let present = self
            .cluster
            .current(
                &definitions.group,
                &definitions.resource,
                "",
                &metadata.name,
            )
            .await?;
        let Some(present) = present else {
            return Ok(false);
        };
        Ok(meta::uid(&present.value()?) == metadata.uid)
    }

    /// Writes the condition, and with the last one lets the definition go. False: it has gone
    /// already.
    async fn tell(&self, progress: Progress, is_last: bool) -> Result<bool, StatusError> {
        let metadata = &self.known.definition.metadata;
        let request = Request::own(Verb::Update, &self.definitions, "", &metadata.name);
        let now = time::now_seconds();
        let mut is_there = false;
        let written = self.cluster.modify(
            &request,
            &self.definitions,
            "",
            &metadata.name,
            |definition| {
                is_there = meta::uid(definition) == metadata.uid
                    && meta::finalizers(definition).any(|name| name == CLEANUP);
                if is_there {
                    let Progress {
                        status,
                        reason,
                        message,
                    } = &progress;
                    set_condition(definition, "Terminating", status, reason, message, &now);
                    if is_last {
                        meta::remove_finalizer(definition, CLEANUP);
                    }
                }
                Ok(())
            },
        );
        match written.await {
            Err(error) if error.is_not_found() => Ok(false),
            written => written.map(|_| is_there),
        }
    }
}

/// Builds a request that deletes this object. A UID precondition protects a later object of the
/// same name.
fn deletion(kind: &Arc<Kind>, entry: &Entry) -> Result<Request, StatusError> {
    let options = json!({ "preconditions": { "uid": meta::uid(&entry.value()?) } });
    let body = Body {
        bytes: options.to_string().into(),
        content_type: String::new(),
    };
    Ok(Request {
        body,
        ..Request::own(Verb::Delete, kind, entry.namespace(), entry.name())
    })
}

fn is_deleted(entry: &Entry) -> bool {
    entry
        .value()
        .is_ok_and(|object| meta::deletion_timestamp(&object).is_some())
}
