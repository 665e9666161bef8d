//! Decides which jobs a node's images and snapshots need. Nothing here does I/O.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::annotation;
use keelson_client::local_volumes::{image_mode, state_of};
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_volumes::Activity;
use keelson_volumes::image::{Action, Source};
use keelson_volumes::storage::snapshots::{FINALIZER, MAX_TOGETHER, SCHEDULED, TOGETHER};
use nodeagent_resources::volumes::provision;

use crate::directories::is_wanted;

/// A job on the node's disk, with the name of its volume or the names of its
/// VolumeSnapshotContents.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Job {
    /// Mounts a volume again whose file system has shut down.
    Recover(String),
    /// Creates a volume from its source.
    Populate(String),
    Grow(String, u64),
    /// Rolls a volume back, or converts it.
    Operate(String),
    /// Removes the image of a conversion that was cancelled.
    DropConversion(String),
    /// Removes the baseline of a volume that has lost its standby, or has left the node.
    DropBaseline(String),
    Snapshot(Vec<String>),
    /// Reports that the data of a snapshot has gone, or has come back.
    CheckSnapshot(String),
    DeleteSnapshot(String),
}

impl Job {
    /// Returns the kinds and names of what no other job may touch while this one runs.
    pub fn subjects(&self) -> Vec<(&'static str, String)> {
        match self.clone() {
            Job::Recover(name)
            | Job::Populate(name)
            | Job::Grow(name, _)
            | Job::Operate(name)
            | Job::DropConversion(name) => vec![("volume", name)],
            Job::DropBaseline(name) => vec![("baseline", name)],
            Job::Snapshot(names) => names.into_iter().map(|name| ("snapshot", name)).collect(),
            Job::CheckSnapshot(name) | Job::DeleteSnapshot(name) => vec![("snapshot", name)],
        }
    }
}

/// What is on the disk: the names of the volumes that need work, the baselines and the snapshots.
#[derive(Default, PartialEq)]
pub struct Findings {
    pub shut_down: Vec<String>,
    pub converted: Vec<String>,
    pub baselines: Vec<String>,
    /// The IDs of the snapshots that can be read, or `None` if the disk does not respond.
    pub snapshots: Option<HashSet<String>>,
}

pub fn jobs(
    volumes: &[Arc<PersistentVolume>],
    contents: &[Arc<VolumeSnapshotContent>],
    findings: Findings,
) -> Vec<Job> {
    let mut jobs = Vec::from_iter(findings.shut_down.into_iter().map(Job::Recover));
    let has_standby = |name: &String| {
        volumes.iter().any(|volume| {
            volume.metadata.name.as_ref() == Some(name) && state_of(volume).pair.is_some()
        })
    };
    jobs.extend(
        findings
            .baselines
            .into_iter()
            .filter(|name| !has_standby(name))
            .map(Job::DropBaseline),
    );
    jobs.extend(
        volumes
            .iter()
            .filter_map(|volume| of_volume(volume, &findings.converted)),
    );
    jobs.extend(
        contents.iter().filter_map(|content| {
            of_content(content, contents, volumes, findings.snapshots.as_ref())
        }),
    );
    jobs
}

pub fn of_volume(volume: &PersistentVolume, converted: &[String]) -> Option<Job> {
    let (name, state) = (volume.metadata.name.clone()?, state_of(volume).image);
    if state.operation.is_some() {
        return state.outcome().is_none().then_some(Job::Operate(name));
    }
    if image_mode(volume).is_none() {
        return converted
            .contains(&name)
            .then_some(Job::DropConversion(name));
    }
    if !is_wanted(volume) {
        return None;
    }
    if provision::annotation(volume) == Some("true") {
        return state.source.map(|_| Job::Populate(name));
    }
    state_of(volume).may_begin(Activity::Grow).ok()?;
    state
        .grow_to
        .filter(|wanted| state.report.grown < Some(*wanted))
        .map(|wanted| Job::Grow(name, wanted))
}

/// Returns true while a clone, or a snapshot that somebody has asked for, is yet to be made of this
/// volume. A rollback waits for that.
pub fn is_to_be_copied(
    name: &str,
    volumes: &[Arc<PersistentVolume>],
    contents: &[Arc<VolumeSnapshotContent>],
) -> bool {
    let is_clone = |it: &Arc<PersistentVolume>| {
        is_wanted(it) && state_of(it).image.source == Some(Source::Volume(name.to_owned()))
    };
    let is_pending = |it: &Arc<VolumeSnapshotContent>| {
        let is_scheduled = it
            .metadata
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(SCHEDULED));
        it.spec.source.volume_handle.as_deref() == Some(name) && !was_taken(it) && !is_scheduled
    };
    volumes.iter().any(is_clone) || contents.iter().any(is_pending)
}

/// Returns the ID of the data that goes with a deleted content. An administrator may have given
/// several contents one handle.
pub fn data_to_retire<'a>(
    deleted: &'a VolumeSnapshotContent,
    all: &[Arc<VolumeSnapshotContent>],
) -> Option<&'a str> {
    let is_shared = all
        .iter()
        .any(|other| other.id() == deleted.id() && other.metadata.deletion_timestamp.is_none());
    deleted
        .id()
        .filter(|_| deleted.spec.deletion_policy == "Delete" && !is_shared)
}

/// Returns the snapshot from which a volume is yet to be created, or to which it is rolled back.
fn needed_snapshot(volume: &PersistentVolume) -> Option<String> {
    let state = state_of(volume).image;
    match (
        state.source,
        state.operation.map(|operation| operation.action),
    ) {
        (Some(Source::Snapshot(snapshot)), _) | (_, Some(Action::RollBack { snapshot }))
            if is_wanted(volume) =>
        {
            Some(snapshot)
        }
        _ => None,
    }
}

/// Returns true if the snapshot has been reported as ready at some time.
pub fn was_taken(content: &VolumeSnapshotContent) -> bool {
    content.status.snapshot_handle.is_some()
}

fn of_content(
    content: &VolumeSnapshotContent,
    all: &[Arc<VolumeSnapshotContent>],
    volumes: &[Arc<PersistentVolume>],
    on_disk: Option<&HashSet<String>>,
) -> Option<Job> {
    let (metadata, name) = (&content.metadata, content.metadata.name.clone()?);
    if metadata.deletion_timestamp.is_some() {
        let is_needed = volumes
            .iter()
            .filter_map(|volume| needed_snapshot(volume))
            .any(|id| content.id() == Some(&id));
        return (!is_needed
            && metadata
                .finalizers
                .iter()
                .flatten()
                .any(|it| it == FINALIZER))
        .then_some(Job::DeleteSnapshot(name));
    }
    if was_taken(content) {
        return (content.status.ready_to_use != Some(on_disk?.contains(content.id()?)))
            .then_some(Job::CheckSnapshot(name));
    }
    let others = annotation(metadata, TOGETHER)
        .into_iter()
        .flat_map(|list| list.split(','));
    let mut names = Vec::from_iter(
        others
            .take(MAX_TOGETHER)
            .map(|other| other.trim().to_owned())
            .chain([name]),
    );
    names.sort();
    names.dedup();
    let exists = |name: &String| {
        all.iter().any(|it| {
            it.metadata.name.as_ref() == Some(name) && it.metadata.deletion_timestamp.is_none()
        })
    };
    names.iter().all(exists).then_some(Job::Snapshot(names))
}

#[cfg(test)]
mod tests {
    use keelson_client::local_volumes::annotation_patch;
    use keelson_volumes::image::{GROW_TO, OPERATION, REPORT, SOURCE};
    use keelson_volumes::moves;
    use keelson_volumes::standby::{PAIR, Pair};
    use keelson_volumes::storage::PROVISIONED_BY;
    use keelson_volumes::storage::directories::{CREATE, PROVISIONER};
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_volume_gets_the_job_that_its_annotations_ask_for() {
        let (name, rollback) = (
            || "v".to_owned(),
            json!({"id": "1", "action": {"rollBack": {"snapshot": "s"}}}),
        );
        for (mut annotations, expected) in [
            (json!({GROW_TO: "9"}), Some(Job::Grow(name(), 9))),
            (json!({GROW_TO: "9", REPORT: {"grown": 9}}), None),
            (
                json!({GROW_TO: "9", moves::MOVE: {"id": "1", "to": "b"}}),
                None,
            ),
            (
                json!({CREATE: "true", SOURCE: {"snapshot": "s"}}),
                Some(Job::Populate(name())),
            ),
            (json!({CREATE: "false", SOURCE: {"snapshot": "s"}}), None),
            (
                json!({OPERATION: rollback, REPORT: {"outcome": {"id": "0"}}}),
                Some(Job::Operate(name())),
            ),
            (
                json!({OPERATION: rollback, REPORT: {"outcome": {"id": "1"}}}),
                None,
            ),
        ] {
            annotations[PROVISIONED_BY] = PROVISIONER.into();
            let mut volume = annotation_patch(None, annotations);
            (volume["metadata"]["name"], volume["spec"]) = (
                "v".into(),
                json!({"local": {"path": "/v", "fsType": "xfs"}}),
            );
            assert_eq!(
                of_volume(&from_value(volume.clone()).unwrap(), &[name()]),
                expected,
                "{volume}"
            );
        }
    }

    #[test]
    fn a_baseline_stays_only_while_its_volume_has_a_standby() {
        let volume = |name: &str, annotations| {
            let mut volume = annotation_patch(None, annotations);
            volume["metadata"]["name"] = name.into();
            from_value(volume).unwrap()
        };
        let pair = Pair {
            id: "p".into(),
            node: "b".into(),
            members: vec!["paired".into()],
        };
        let volumes = [
            volume("paired", json!({PAIR: pair})),
            volume("alone", json!({})),
        ];
        let findings = Findings {
            baselines: ["paired", "alone", "gone"].map(String::from).into(),
            ..Findings::default()
        };
        assert_eq!(
            jobs(&volumes, &[], findings),
            ["alone", "gone"].map(|name| Job::DropBaseline(name.into()))
        );
    }

    #[test]
    fn data_stays_while_another_content_names_it() {
        let deleted =
            from_value(json!({"metadata": {"name": "a"}, "spec": {"deletionPolicy": "Delete"}}))
                .unwrap();
        let other = from_value(json!({"spec": {"source": {"snapshotHandle": "node/a"}}})).unwrap();
        assert_eq!(
            [
                data_to_retire(&deleted, &[]),
                data_to_retire(&deleted, &[other])
            ],
            [Some("a"), None]
        );
    }

    #[test]
    fn a_snapshot_is_ready_while_its_data_is_there_and_is_never_taken_again() {
        for (is_ready, is_there) in [(true, true), (true, false), (false, true), (false, false)] {
            let content = json!({"metadata": {"name": "a"}, "status": {"snapshotHandle": "node/a", "readyToUse": is_ready}});
            let findings = Findings {
                snapshots: Some(HashSet::from_iter(is_there.then(|| "a".into()))),
                ..Findings::default()
            };
            let expected =
                Vec::from_iter((is_ready != is_there).then(|| Job::CheckSnapshot("a".into())));
            assert_eq!(
                jobs(&[], &[from_value(content).unwrap()], findings),
                expected
            );
        }
    }

    #[test]
    fn a_group_is_taken_only_when_all_of_it_exists() {
        let both = ["b", "a"].map(|name| {
            from_value(json!({"metadata": {"name": name, "annotations": {TOGETHER: "b,a"}}}))
                .unwrap()
        });
        assert_eq!(jobs(&[], &both[..1], Findings::default()), []);
        assert_eq!(
            jobs(&[], &both, Findings::default())[0],
            Job::Snapshot(vec!["a".into(), "b".into()])
        );
    }
}
