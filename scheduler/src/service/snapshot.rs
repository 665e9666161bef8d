//! The cluster as a scheduler would see it that started now.
//!
//! It is built from the caches and not copied from the actor, so scheduling never waits for a plan,
//! and a scheduler that does not lead can reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_client::Client;
use keelson_process::metrics::Metrics;
use tokio::sync::{mpsc, watch};

use super::{Caches, Scheduler, Turns};
use crate::cluster::{ClusterState, PodInfo};
use crate::metrics::Counts;
use crate::outcome::Outcomes;
use crate::profile::Profiles;

impl Caches {
    /// The state, and the pods that wait for a node. It is read by the actor's own code, in a
    /// scheduler that never gets a turn, so the two cannot come to differ. The real one neither
    /// waits for it nor notices it.
    pub(crate) fn snapshot(
        &self,
        client: &Client,
        profiles: &Profiles,
    ) -> (ClusterState, Vec<Arc<PodInfo>>) {
        let counts = Counts::new(&Metrics::new("snapshot"));
        let outcomes = Outcomes::new(client.clone(), BTreeMap::new(), counts.clone());
        let turns = Turns {
            now: Arc::default(),
            at: watch::channel(None).0,
            news: mpsc::unbounded_channel().0,
        };
        let mut scheduler = Scheduler::new(
            self.clone(),
            outcomes,
            counts,
            turns,
            profiles.clone(),
            Arc::new([]),
        );
        scheduler.fill();
        let now = tokio::time::Instant::now();
        let waiting = std::iter::from_fn(|| scheduler.queue.pop(now))
            .map(|(pod, _)| pod)
            .collect();
        (scheduler.cluster, waiting)
    }
}
