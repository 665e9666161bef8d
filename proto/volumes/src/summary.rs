//! Summarizes a volume's standby for people.

use std::fmt;
use std::time::Duration;

use keelson_formats::durations;
use keelson_objects::fencing::FENCE;
use keelson_objects::meta;
use serde::Serialize;
use serde_json::Value;

use crate::failover::Obstacle;
use crate::standby::{CURRENT_WITHIN, Checks, Freshness, PROTECTION, Protection};
use crate::volume::Volume;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    pub node: Option<String>,
    pub is_current: bool,
    /// An upper bound of the copy's lag, if a copy exists and its age is known.
    pub lag_seconds: Option<u64>,
    /// The lag in a few words, or the reason why it is unknown.
    pub state: String,
    /// Why the volume would not fail over by itself. It is `None` if the volume is protected.
    pub unprotected: Option<String>,
    #[serde(flatten)]
    pub checks: Checks,
}

impl Summary {
    /// Returns `None` for a volume that has asked for no standby. `find_node` returns a Node that
    /// the user may read.
    pub fn of(
        object: &Value,
        find_node: impl FnOnce(&str) -> Option<Value>,
        now: i64,
    ) -> Option<Summary> {
        let volume = Volume::of_value(object);
        let checks = volume
            .report
            .as_ref()
            .map(|report| report.checks)
            .unwrap_or_default();
        let Some(node) = volume.standby() else {
            let (state, unprotected) = (volume.unplaced?, Some("it has no standby".to_owned()));
            return Some(Summary {
                node: None,
                is_current: false,
                lag_seconds: None,
                state,
                unprotected,
                checks,
            });
        };
        // A node that is down cannot correct its last report, so the report does not count then.
        let is_down = find_node(node).is_some_and(|node| !is_up(&node));
        let (lag_seconds, state) = match volume.freshness() {
            _ if is_down => (None, "node down".to_owned()),
            _ if volume.is_unconfirmed() => (None, "not heard since the restore".to_owned()),
            Freshness::Missing => (None, "no copy yet".to_owned()),
            Freshness::Ahead => (None, "newer than the volume".to_owned()),
            Freshness::Current => (
                Some(CURRENT_WITHIN.as_secs()),
                format!("<{CURRENT_WITHIN:?} behind"),
            ),
            Freshness::Behind { since } => {
                let lag = now
                    .saturating_sub(since)
                    .clamp(0, i32::MAX.into())
                    .unsigned_abs();
                (
                    Some(lag),
                    format!("{} behind", durations::text(Duration::from_secs(lag))),
                )
            }
        };
        let is_current =
            !is_down && !volume.is_unconfirmed() && volume.freshness() == Freshness::Current;
        let unprotected = match meta::annotation(object, PROTECTION)
            .and_then(|text| serde_json::from_str(text).ok())
        {
            _ if is_down => Some(Obstacle::StandbyDown.to_string()),
            Some(Protection { obstacle }) => {
                obstacle.or((!is_current).then(|| Obstacle::NotCurrent.to_string()))
            }
            None => Some("the controllers have not checked it yet".to_owned()),
        };
        Some(Summary {
            node: Some(node.to_owned()),
            is_current,
            lag_seconds,
            state,
            unprotected,
            checks,
        })
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            to,
            "{} ({})",
            self.node.as_deref().unwrap_or("no node"),
            self.state
        )
    }
}

fn is_up(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    meta::annotation(node, FENCE).is_none()
        && conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}
