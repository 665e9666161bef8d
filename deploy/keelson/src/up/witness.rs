//! Starts a witness.

use std::time::{Duration, Instant};

use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::store::{Access, records};
use keelson_membership::certs::renewal;
use keelson_terminal::{Error, Progress, Result, say};

use super::{MEMBERS_LIMIT, rollout, waiting};
use crate::store;

/// The number of steps that [`start`] shows.
pub const STEPS: u32 = 2;
const POLL: Duration = Duration::from_millis(250);

/// Returns when the witness votes.
pub async fn start(layout: &Layout, cluster: &Cluster, progress: &mut Progress) -> Result<()> {
    let started = async {
        let processes = async {
            super::start(layout, cluster)?;
            rollout::wait_for_processes(layout, cluster).await
        };
        progress
            .step("Starting the store's member", processes)
            .await?;
        progress
            .step(
                "Catching up with the servers",
                wait_for_vote(layout, cluster),
            )
            .await?;
        waiting::wait_for_revocations(layout, cluster).await
    };
    waiting::unless_superseded(layout, cluster, rollout::guarded(layout, cluster, started)).await?;
    say!(
        "\nThis machine is the witness {} of the cluster.",
        cluster.machine_name()
    );
    if let Ok(Some(advice)) = store::present_advice(layout).await {
        say!("{advice}");
    }
    Ok(())
}

async fn wait_for_vote(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let started = Instant::now();
    while !votes(layout, cluster).await.unwrap_or(false) {
        // Each call has a server take the next step for the member. The supervisor calls too, but
        // less often.
        let called = renewal::renew(layout, cluster, false).await;
        Mark::Removed.refuse(layout)?;
        if started.elapsed() > MEMBERS_LIMIT {
            let mut reasons = records::problems(layout, cluster);
            reasons.extend(called.err().map(|error| error.to_string()));
            return Err(Error::new("this witness does not vote yet").listing(reasons).hint(
                "it goes on trying, and a slow link may need longer; see `keelson status` here and on a server",
            ));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

async fn votes(layout: &Layout, cluster: &Cluster) -> Result<bool> {
    let members = Access::own(layout)?.members_now().await?;
    Ok(members
        .iter()
        .any(|member| !member.is_learner && member.peer_ur_ls.contains(&cluster.peer_url(0))))
}
