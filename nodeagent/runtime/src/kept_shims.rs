//! Has containerd keep each container's shim across its restarts, so that no exit code is lost.
//!
//! `nodeagent_containerd` has the reason and the calls. A failure here stops no container: on a
//! full disk, pods still have to end.

use std::sync::atomic::Ordering;

use super::handlers::Handler;
use super::record::ContainerRecord;
use super::{ContainerFilter, Error, Runtime};

impl Runtime {
    /// Fails only if containerd does not respond.
    pub(super) async fn keep_shim(&self, id: &str, record: &ContainerRecord) -> Result<(), Error> {
        if !self.inner.can_keep_shims.load(Ordering::SeqCst) {
            return Ok(());
        }
        match self
            .inner
            .containerd
            .keep_shim(id, &Handler::of_record(&record.runtime).shim)
            .await
        {
            Err(error) if !error.is_inconclusive() => {
                tracing::warn!(container = id, %error, "a restart of containerd may lose a container's exit code");
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// What this leaves behind goes at the next start of the agent or of containerd.
    pub(super) async fn release_shim(&self, id: &str) {
        if self.inner.can_keep_shims.load(Ordering::SeqCst)
            && let Err(error) = self.inner.containerd.release_shim(id).await
        {
            tracing::warn!(container = id, %error, "cannot remove the record that kept a container's shim");
        }
    }

    /// Covers the containers that an earlier release or containerd 1.6 has started, and drops the
    /// records of removed ones.
    pub(super) async fn sync_kept_shims(&self) -> Result<(), Error> {
        let kept = match self.inner.containerd.kept_shims().await {
            Err(error) if !error.is_inconclusive() => {
                tracing::warn!(%error, "a restart of containerd may lose exit codes");
                None
            }
            outcome => outcome?,
        };
        self.inner
            .can_keep_shims
            .store(kept.is_some(), Ordering::SeqCst);
        let Some(mut kept) = kept else { return Ok(()) };
        for container in self.inner.table.containers(&ContainerFilter::default()) {
            if !kept.remove(&container.id)
                && container.exit().is_none()
                && let Some(row) = self.inner.table.row(&container.id)
            {
                self.keep_shim(&container.id, &row.record).await?;
            }
        }
        for removed in kept {
            self.release_shim(&removed).await;
        }
        Ok(())
    }
}
