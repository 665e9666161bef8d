//! Decides what changes in the objects of a backup before a restored cluster serves them.
//!
//! The disks have gone on since the backup. A request that was pending then may have been
//! cancelled, and another node may have newer data than the volume's own. Each function returns
//! annotations to set, in which null removes.

use keelson_objects::meta;
use serde_json::{Map, Value, json};

use crate::image::OPERATION;
use crate::moves;
use crate::outdated::{SURVEY, Survey};
use crate::standby::{ABANDONED, Abandoned, FAILOVER, REPORT, Report, Stage};
use crate::storage::sized::{OPERATION_FAILURE, ROLL_BACK_TO};
use crate::table::Activity;
use crate::volume::Volume;

const WHY: &str = "the cluster was restored from a backup";

pub fn claim_annotations(claim: &Value) -> Map<String, Value> {
    let mut changes = Map::new();
    if meta::annotation(claim, ROLL_BACK_TO).is_some() {
        changes.insert(ROLL_BACK_TO.into(), Value::Null);
        changes.insert(OPERATION_FAILURE.into(), WHY.into());
    }
    changes
}

/// A conversion and a switch that was committed go on, because the disks may have carried them out,
/// and they lose nothing.
pub fn volume_annotations(object: &Value) -> Map<String, Value> {
    let (volume, mut changes) = (Volume::of_value(object), Map::new());
    if volume.operation() == Some(Activity::RollBack) {
        changes.insert(OPERATION.into(), Value::Null);
    }
    if volume.moves.request.is_some() {
        changes.insert(moves::REQUEST.into(), Value::Null);
    }
    let pending = volume
        .failover
        .as_ref()
        .filter(|it| volume.is_leader() && !matches!(it.stage, Stage::Committed(_)));
    if let Some(failover) = pending {
        let abandoned = Abandoned {
            generation: failover.generation,
            why: WHY.to_owned(),
        };
        changes.insert(FAILOVER.into(), Value::Null);
        changes.insert(ABANDONED.into(), json!(abandoned).to_string().into());
    }
    if moves::is_directory_on(object, &volume.node) {
        changes.insert(SURVEY.into(), json!(Survey::default()).to_string().into());
    }
    if volume.pair.is_some() {
        let report = Report {
            is_unconfirmed: true,
            ..volume.report.unwrap_or_default()
        };
        changes.insert(REPORT.into(), json!(report).to_string().into());
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::State;
    use crate::replica::{self, Holding, Proof, Record};
    use crate::standby::PAIR;

    fn restored(annotations: Value) -> Volume {
        let annotations = annotations
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, it)| (key, it.to_string()));
        let mut object =
            json!({"metadata": {"name": "v", "annotations": Value::from_iter(annotations)}});
        let patch = json!({"metadata": {"annotations": volume_annotations(&object)}});
        keelson_objects::value::merge_patch(&mut object, &patch);
        Volume::of_value(&object)
    }

    #[test]
    fn nothing_that_was_pending_is_carried_out() {
        let volume = restored(json!({
            PAIR: {"id": "p", "node": "b", "members": ["v"]},
            OPERATION: {"id": "1", "action": {"rollBack": {"snapshot": "s"}}},
            FAILOVER: {"generation": 7, "stage": "stopped"},
            moves::REQUEST: "b",
        }));
        assert_eq!(Vec::from_iter(volume.states()), [State::Unconfirmed]);
        assert_eq!(volume.settled_generation(), 7, "the standby's seal is void");
        assert_eq!(restored(json!({})).states().next(), None);
    }

    #[test]
    fn a_volume_waits_until_its_standby_has_accepted_an_update_or_has_no_copy() {
        let volume = restored(json!({PAIR: {"id": "p", "node": "b", "members": ["v"]}}));
        let (record, proof) = (
            Some(Record::default()),
            Some(Proof {
                generation: 0,
                at: Duration::ZERO,
                time: 0,
            }),
        );
        for (record, proof, waits) in [
            (record.clone(), None, true),
            (record, proof, false),
            (None, None, false),
        ] {
            let holding = Holding {
                record,
                proof,
                image_generation: None,
            };
            assert_eq!(
                replica::report(&volume, &holding, Duration::ZERO).is_unconfirmed,
                waits,
                "{holding:?}"
            );
        }
    }
}
