//! Claims whose standby copy is missing or behind.

use keelson_objects::{meta, time};
use keelson_standby::{Freshness, MAX_DATA_LOSS, REQUEST, Summary, Volume, max_data_loss};
use serde_json::Value;

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{NODES, Ref, VOLUMES};

/// The reasons of the events that say why a standby is behind.
const REASONS: [&str; 2] = ["VolumeFailoverWaits", "StandbyNotUpdated"];

/// Adds the standby of a bound claim to what else was found.
pub fn of_claim(inquiry: &Inquiry, claim: &Value, mut finding: Finding) -> Finding {
    let (this, request) = (Ref::of(claim), meta::annotation(claim, REQUEST));
    if let Err(why) = max_data_loss(request, meta::annotation(claim, MAX_DATA_LOSS)) {
        let message = format!("{this} never fails over by itself: {why}");
        finding.causes.push(Cause::new("InvalidStandby", this.clone(), message, "correct the annotation"));
    }
    let volume = request.and_then(|_| inquiry.get(VOLUMES, "", claim.sub("spec").text("volumeName")).found());
    let (volume, find_node) = (volume.unwrap_or_default(), |name: &str| inquiry.get(NODES, "", name).found());
    let Some(summary) = Summary::of(&volume, find_node, time::now().as_second()) else { return finding };
    finding.state += &format!(", with its standby on {summary}");
    if summary.is_current {
        return finding;
    }
    let command = format!("keelson volume failover {}/{}", this.namespace, this.name);
    let next = match Volume::of_value(&volume).freshness() {
        _ if summary.node.is_none() => "add a node that has room for the volume and can run its pods".to_owned(),
        Freshness::Ahead => {
            format!("the cluster was restored from before a failover. To go on with the newer data: {command}")
        }
        _ if summary.lag_seconds.is_some() => {
            format!("if the volume's node is lost, give up the latest writes: {command}")
        }
        _ => "see that the standby's node runs and has room, and wait for the copy".to_owned(),
    };
    let told = inquiry.events(claim).into_iter().find(|event| REASONS.contains(&event.text("reason")));
    let message = format!("{this} has no current standby: {summary}");
    let cause = Cause::new("StandbyBehind", this, message, next);
    finding.causes.push(cause.detail(told.map(|event| event.text("message").to_owned())));
    finding
}
