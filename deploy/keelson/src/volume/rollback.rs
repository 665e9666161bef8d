//! `keelson volume rollback`.

use clap::Args;
use keelson_cli::volumes;
use keelson_client::Client;
use keelson_client::local_volumes::state_of;
use keelson_machine::cluster::Layout;
use keelson_machine::requests::as_admin;
use keelson_terminal::{Error, Result, prompt, say};
use keelson_volumes::Activity;
use keelson_volumes::retired::Kind;
use keelson_volumes::storage::sized::{OPERATION_FAILURE, ROLL_BACK_TO};
use serde_json::json;

use super::claims::{Bound, ClaimName};
use super::{operation, snapshot};

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// The VolumeSnapshot, in the claim's namespace
    #[arg(long, value_name = "SNAPSHOT", required_unless_present = "cancel")]
    to: Option<String>,
    /// Do not ask before later writes are discarded; without a terminal this is required
    #[arg(long, short)]
    yes: bool,
    /// Also evict pods that no controller would replace
    #[arg(long)]
    force: bool,
    /// Give up a rollback that still waits for the pods to end
    #[arg(long, conflicts_with_all = ["to", "yes", "force"])]
    cancel: bool,
}

pub async fn command(layout: &Layout, client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let bound = Bound::read(client, &key).await?;
    let Some(to) = options.to.as_deref() else {
        return cancel(client, &bound).await;
    };
    let is_resumed = bound.claim_annotation(ROLL_BACK_TO) == Some(to);
    let mut earlier = Vec::new();
    if !is_resumed {
        earlier = discarded(layout, &bound).await?;
        request(client, &bound, to, options).await?;
    }
    say!("Rolling {key} back to {to}.");
    let ended = operation::follow(client, &key, |now| {
        now.claim_annotation(ROLL_BACK_TO).is_none()
    })
    .await?;
    if let Some(failure) = ended.claim_annotation(OPERATION_FAILURE) {
        return Err(Error::tried(format!("roll {key} back"), failure)
            .hint("remove the cause and try again"));
    }
    let [before, after] = [&bound, &ended].map(|it| state_of(&it.volume).image.report.outcome);
    if before == after && !is_resumed {
        return Err(Error::new("the rollback was cancelled"));
    }
    say!("Rolled {key} back to {to}.");
    match discarded(layout, &ended)
        .await?
        .iter()
        .rfind(|id| !earlier.contains(id))
    {
        Some(id) => {
            say!(
                "The later writes stay in the retired copy {id} for a day, unless its disk runs short of room."
            )
        }
        None => say!(
            "Its node lists no copy of the later writes: it keeps one only if its disk has room."
        ),
    }
    Ok(())
}

/// Returns the IDs of the copies that rollbacks have left of the volume, the oldest first.
async fn discarded(layout: &Layout, bound: &Bound) -> Result<Vec<String>> {
    let volume = state_of(&bound.volume);
    let mut copies = volumes::retired_on(&as_admin(layout).await?, &volume.node).await;
    copies.retain(|copy| copy.kind == Kind::BeforeRollback && copy.volume == volume.name);
    Ok(copies.into_iter().map(|copy| copy.id).collect())
}

async fn request(client: &Client, bound: &Bound, to: &str, options: &Options) -> Result<()> {
    let key = &bound.key;
    snapshot::require_sized(bound)?;
    operation::check(client, bound, Activity::RollBack, options.force).await?;
    let status = snapshot::read(client, &key.namespace, to).await?.status;
    if status.ready_to_use != Some(true) {
        return Err(Error::new(format!("the snapshot {to} is not ready"))
            .hint("`kubectl describe volumesnapshot` says why"));
    }
    let taken = status
        .creation_time
        .map_or("the snapshot".to_owned(), |time| format!("{:.0}", time.0));
    let question =
        format!("All that was written to {key} after {taken} will be lost. Roll it back?");
    let advice = format!(
        "to keep the present data too, first type `keelson volume snapshot {key}`; --yes does not ask"
    );
    prompt::require_consent(options.yes, &question).map_err(|error| error.hint(advice))?;
    operation::annotate_claim(
        client,
        bound,
        json!({ROLL_BACK_TO: to, OPERATION_FAILURE: null}),
    )
    .await
}

async fn cancel(client: &Client, bound: &Bound) -> Result<()> {
    if bound.claim_annotation(ROLL_BACK_TO).is_none() {
        return Err(Error::new("the volume is not being rolled back"));
    }
    operation::annotate_claim(client, bound, json!({ROLL_BACK_TO: null})).await?;
    say!("The rollback is given up, unless the claim's pods had ended already.");
    Ok(())
}
