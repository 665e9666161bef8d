//! `keelson volume accept`, and the report on the volumes that wait for a person after a restore of
//! the cluster.

use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::local_volumes::{annotate, state_of};
use keelson_client::{Client, ListOptions, Patch};
use keelson_machine::requests::{POLL, retried};
use keelson_terminal::{Error, Result, prompt, say};
use keelson_volumes::outdated::SURVEY;
use keelson_volumes::standby::{REPORT, REQUEST};
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::{State, Volume, comparison};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::claims::{Bound, ClaimName};
use super::moves::bound_claim;

/// After the restore of a cluster, its workers take a moment to follow.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// Do not ask; without a terminal this is required
    #[arg(long, short)]
    yes: bool,
}

pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let asked = state_of(&Bound::read(client, &key).await?.volume);
    match asked.hold() {
        _ if asked.is_missing() => {
            return Err(Error::new(format!(
                "nothing was changed, because {} has no copy of {key}",
                asked.node
            ))
            .hint(format!(
                "`keelson why pvc/{} -n {}` has the choices",
                key.name, key.namespace
            )));
        }
        Some(State::Outdated | State::Unconfirmed) if asked.moves.left_for().is_none() => {}
        Some(State::Behind) => {
            return Err(Error::new(format!("{key} is {}", State::Behind))
                .hint(format!("type `keelson volume failover {key}`, or remove the claim's annotation {REQUEST}")));
        }
        Some(other) => {
            return Err(Error::new(format!(
                "nothing was changed, because {key} is {other}"
            )));
        }
        None => {
            say!("{key} is neither Outdated nor Unconfirmed.");
            return Ok(());
        }
    }
    let question = format!(
        "The copy of {key} on {} may lack writes. Go on with it?",
        asked.node
    );
    prompt::require_consent(options.yes, &question)?;
    let accept = async || {
        let object = client.all::<PersistentVolume>().get(&asked.name).await?;
        let volume = state_of(&object);
        // A switch that has begun meanwhile has its own generation.
        if volume.generation() != asked.generation()
            || volume.failover.is_some()
            || volume.moves.left_for().is_some()
        {
            return Ok(false);
        }
        let now = Timestamp::now().as_microsecond().unsigned_abs();
        annotate(client, &object, comparison::accepted(&volume, now))
            .await
            .map(|_| true)
    };
    if !retried("change the volume", accept).await? {
        return Err(Error::new("the volume has changed meanwhile")
            .hint("check `keelson volumes`, and try again"));
    }
    say!(
        "{key} goes on with its copy on {}. All other copies stay.",
        asked.node
    );
    Ok(())
}

/// Waits a moment until the nodes of a restored cluster have compared their copies, and says which
/// volumes get no pods. The user has said that the nodes in `lost` do not return.
pub async fn report_after_restore(client: &Client, lost: &[&str]) -> Result<()> {
    let local = ListOptions::labels(NODE);
    let list = async || {
        Result::<Vec<PersistentVolume>>::Ok(
            retried("list the volumes", async || client.all().list(&local).await)
                .await?
                .items,
        )
    };
    for volume in list()
        .await?
        .iter()
        .map(state_of)
        .filter(|_| !lost.is_empty())
    {
        let mut annotations = json!({});
        if volume.is_unconfirmed()
            && volume
                .standby()
                .is_some_and(|standby| lost.contains(&standby))
        {
            annotations[REPORT] = json!(null);
        }
        if let Some(mut survey) = volume.survey.filter(|survey| !survey.is_complete) {
            survey
                .heard
                .extend(lost.iter().map(|node| (*node).to_owned()));
            annotations[SURVEY] = json!(survey).to_string().into();
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        retried("change a volume", async || {
            client
                .all::<PersistentVolume>()
                .patch(&volume.name, &patch)
                .await
        })
        .await?;
    }
    let is_open = |volume: Volume| {
        volume.is_unconfirmed() || volume.awaits_nodes() || volume.moves.left_for().is_some()
    };
    let (deadline, mut volumes) = (Instant::now() + CONFIRMATION_TIMEOUT, list().await?);
    while Instant::now() < deadline && volumes.iter().map(state_of).any(is_open) {
        sleep(POLL).await;
        volumes = list().await?;
    }
    for object in &volumes {
        let Some(claim) = bound_claim(object) else {
            continue;
        };
        advice(&state_of(object), &claim).inspect(|advice| say!("{claim}: {advice}"));
    }
    Ok(())
}

fn advice(volume: &Volume, claim: &str) -> Option<String> {
    let standby = volume.standby().unwrap_or_default();
    Some(if volume.should_follow_standby() {
        format!(
            "its standby on {standby} has newer data. To go on with that: keelson volume failover {claim}"
        )
    } else if volume.is_unconfirmed() {
        format!(
            "its pods wait for its standby on {standby}, which may have newer data. If that node is lost, remove the claim's \
             annotation {REQUEST}."
        )
    } else if let Some(newer) = volume.newer_copy() {
        format!(
            "{} has newer data, and its pods wait for your choice. `keelson why` on the claim has the commands.",
            newer.node
        )
    } else if volume.awaits_nodes() {
        format!(
            "its pods wait until {} and all nodes that are Ready have said whether they have newer data.",
            volume.node
        )
    } else {
        return None;
    })
}
