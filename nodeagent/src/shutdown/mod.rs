//! A machine that is switched off waits for its pods: the ordinary ones end first, then the
//! critical ones (KEP-2000).

mod logind;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use keelson_process::BoxError;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::memory::{PodVerdict, TERMINATED};
use nodeagent_pods::message::Message;
use nodeagent_resources::{events, spec};
use tokio::sync::Notify;

const RETRY: Duration = Duration::from_secs(60);
const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

pub struct Warden {
    pub context: Context,
    pub directory: Directory,
    /// For all pods; with none, shutdowns are not looked out for.
    pub grace: Duration,
    /// The last part of it.
    pub critical_grace: Duration,
    /// Notified when the node's conditions have changed.
    pub changed: Arc<Notify>,
}

impl Warden {
    /// Runs until the process stops.
    pub async fn run(&self) {
        if self.grace.is_zero() {
            return;
        }
        let watch = async {
            loop {
                if let Err(error) = self.see_one_through().await {
                    tracing::warn!(%error, "a shutdown of the machine will not wait for pods");
                    tokio::time::sleep(RETRY).await;
                }
                self.announce(false, "Shutdown manager detected shutdown cancellation");
            }
        };
        tokio::select! {
            _ = watch => {}
            () = self.context.process.shutdown.begun() => {}
        }
    }

    /// Returns if the shutdown is called off.
    async fn see_one_through(&self) -> Result<(), BoxError> {
        let mut signals = logind::Signals::new()?;
        let grace = self.grace.min(logind::longest_delay().await?);
        if grace < self.grace {
            tracing::warn!(
                ?grace,
                "pods get less than --shutdown-grace-period: raise InhibitDelayMaxSec in logind.conf"
            );
        }
        let critical = self
            .critical_grace
            .min(self.grace)
            .mul_f64(grace.div_duration_f64(self.grace));
        let delay = logind::delay()?;
        signals.until(true).await?;
        self.announce(true, "Shutdown manager detected shutdown event");
        self.end_pods(false, grace.saturating_sub(critical)).await;
        self.end_pods(true, critical).await;
        drop(delay);
        signals.until(false).await
    }

    fn announce(&self, is_under_way: bool, message: &str) {
        if self
            .context
            .shutting_down
            .swap(is_under_way, Ordering::AcqRel)
            != is_under_way
        {
            self.context.recorder.normal(
                &events::of_node(&self.context.node.name),
                "Shutdown",
                message,
            );
            self.changed.notify_one();
        }
    }

    /// Until the API shows that they have ended, so that their workloads make others elsewhere.
    async fn end_pods(&self, critical: bool, grace: Duration) {
        let left = || {
            let mut pods = self.directory.all();
            pods.retain(|pod| spec::is_critical(pod) == critical && !spec::has_ended(pod));
            pods
        };
        let begun = Instant::now();
        let verdict = PodVerdict {
            reason: TERMINATED.to_owned(),
            message: MESSAGE.to_owned(),
            grace: i64::try_from(grace.as_secs()).ok(),
            refused: false,
        };
        for pod in left() {
            self.directory
                .send(spec::uid(&pod), Message::Condemned(verdict.clone()))
                .await;
        }
        while begun.elapsed() < grace && !left().is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
