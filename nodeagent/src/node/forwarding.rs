//! Looks after what pods need of the node's nftables: that other firewalls forward for them, and that the rules of their
//! plugins are there. Whoever reloads a firewall may flush both.

use std::time::Duration;

use ipnet::IpNet;
use keelson_nftables::barriers::{self, Passage};
use keelson_nftables::{Error, Family, dump};
use keelson_process::BoxError;

use crate::context::Context;

#[doc(hidden)]
pub use crate::released::run_forwarding as run;

/// Asking whether anything has changed is one short message.
const PERIOD: Duration = Duration::from_secs(2);
const NAME: &str = "keelson";
/// Where cni-bridge has its rules.
const PLUGINS: &str = "keelson-cni";

/// Runs until the process stops. `pods` has the cluster's range of each family.
pub(crate) async fn run_for(context: Context, pods: &[IpNet]) -> Result<(), BoxError> {
    let mut seen = None;
    // So that a flush is noticed that came while the agent was away.
    let mut had_rules = pods.len();
    loop {
        let now = dump::generation().ok();
        if now.is_none() || now != seen {
            let passages: Vec<Passage> = pods.iter().copied().map(Passage::Network).collect();
            let opened = tokio::task::spawn_blocking(move || barriers::let_through(NAME, &passages));
            if let Err(error) = opened.await? {
                tracing::warn!(%error, "a firewall of this machine may keep pods from each other and the world");
            }
            if families_with_rules(pods)? < had_rules {
                context.runtime.check_networks().await;
            }
            had_rules = families_with_rules(pods)?;
            seen = now;
        }
        tokio::select! {
            () = keelson_process::next_poll(PERIOD) => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

fn families_with_rules(pods: &[IpNet]) -> Result<usize, Error> {
    let mut count = 0;
    for range in pods {
        let family = if range.addr().is_ipv4() { Family::Ipv4 } else { Family::Ipv6 };
        count += usize::from(dump::tables(family)?.iter().any(|table| table == PLUGINS));
    }
    Ok(count)
}
