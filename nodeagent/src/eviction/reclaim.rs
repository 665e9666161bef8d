//! What leaves a disk that is short before any running pod does.

use std::collections::HashSet;

use futures::stream::{self, StreamExt as _};
use keelson_process::BoxError;
use nodeagent_pods::message::Message;
use nodeagent_runtime::{Container, ContainerFilter};

use super::survey::Files;
use super::{Evictor, TIMEOUT};

/// Containers that are cleaned up at once, so that one whose shim hangs does not hold up the
/// others.
const PARALLEL: usize = 8;

impl Evictor {
    /// `files` are those on the disks that are short.
    pub(super) async fn reclaim(&self, files: Files) -> Result<(), BoxError> {
        let mut followed = HashSet::new();
        let containers = self
            .context
            .runtime
            .containers(&ContainerFilter::default())
            .await?;
        let all =
            stream::iter(containers.into_iter().rev()).for_each_concurrent(PARALLEL, |container| {
                let is_newest =
                    followed.insert((container.pod.uid.clone(), container.name.clone()));
                self.reclaim_from(container, is_newest, files)
            });
        if tokio::time::timeout(TIMEOUT, all).await.is_err() {
            tracing::warn!("not all dead containers were removed in time");
        }
        if files.volumes || files.layers {
            self.collector.remove_unused().await;
        }
        Ok(())
    }

    /// The newest run of a container stays with its newest log file: it tells how the container
    /// ended.
    async fn reclaim_from(&self, container: Container, is_newest: bool, files: Files) {
        let (runtime, attempt, has_ended) = (
            &self.context.runtime,
            container.attempt,
            container.exit().is_some(),
        );
        // On a disk that holds only logs, an eviction would free no more than the rotated files.
        let loses_rotated = has_ended || !(files.volumes || files.layers);
        if files.logs && is_newest {
            runtime
                .remove_logs(&container, move |name| {
                    name.attempt < attempt || (name.is_rotated && loses_rotated)
                })
                .await;
        }
        if is_newest || !has_ended {
            return;
        }
        if let Err(error) = runtime.remove_container(&container.id).await {
            tracing::warn!(container = container.id, %error, "cannot remove a dead container");
        }
        self.directory
            .send(
                &container.pod.uid,
                Message::ContainerChanged(container.id.clone()),
            )
            .await;
    }
}
