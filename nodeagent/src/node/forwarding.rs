//! Looks after what pods need of the node's nftables: that other firewalls forward for them, and
//! that the rules of their plugins are there. Whoever reloads a firewall may flush both, or bring
//! back old ones.

use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::barriers::{self, Passage};
use keelson_nftables::dump;
use keelson_process::BoxError;
use nodeagent_host::network::tables;
use nodeagent_pods::context::Context;

/// Asking whether anything has changed is one short message.
const PERIOD: Duration = Duration::from_secs(2);
const NAME: &str = "keelson";

/// Runs until the process stops. `pods` has the cluster's range of each family.
pub(crate) async fn run(context: Context, pods: &[IpNet]) -> Result<(), BoxError> {
    let mut seen = None;
    // The first round repairs what was flushed or loaded while the agent was away.
    let (mut repaired, mut pruned_for) = (None, None);
    loop {
        let now = dump::generation().ok();
        if now.is_none() || now != seen {
            let passages: Vec<Passage> = pods.iter().copied().map(Passage::Network).collect();
            let opened =
                keelson_process::spawn_blocking(move || barriers::let_through(NAME, &passages));
            if let Err(error) = opened.await? {
                tracing::warn!(%error, "a firewall of this machine may keep pods from each other and the world");
            }
            // They are taken first, so that a reload during the repair causes another.
            let fingerprints = Some(tables::fingerprints()?);
            if fingerprints != repaired {
                context.runtime.check_networks().await;
                (repaired, pruned_for) = (fingerprints, None);
            }
            seen = now;
        }
        let subnets = context.runtime.pod_cidrs();
        if pruned_for.as_ref() != Some(&subnets) {
            let (runtime, own) = (context.runtime.clone(), subnets.clone());
            match keelson_process::spawn_blocking(move || runtime.prune_network_tables(&own))
                .await?
            {
                Ok(()) => pruned_for = Some(subnets),
                Err(error) => {
                    tracing::warn!(%error, "cannot remove the rules of pods that are gone, trying again")
                }
            }
        }
        tokio::select! {
            () = keelson_process::next_poll(PERIOD) => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}
