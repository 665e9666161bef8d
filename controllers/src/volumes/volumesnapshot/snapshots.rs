//! Gives each VolumeSnapshot its content, and deletes that by its policy. Pure.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::reference;
use keelson_client::snapshots::{
    ContentSource, ContentSpec, VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent,
};
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::sized::PROVISIONER;
use keelson_volumes::storage::snapshots::{FINALIZER, MAX_TOGETHER, SCHEDULED, TOGETHER};
use serde_json::json;

use super::installation::is_default;
use super::status;
use super::view::{
    MAX_SNAPSHOTS, View, claim_name, content_name, finalizers, group_of, has_finalizer,
    is_scheduled, together,
};
use crate::objects::meta;
use crate::objects::storage::is_local;
use crate::volumes::origins::Origin;
use crate::volumes::writes::{Verb, Write};

/// The members of a group are created one after the other, so a missing one is an error only after
/// this time.
const GROUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the next write for each snapshot of our driver.
pub fn plan(view: &View) -> Vec<Write> {
    let (mut planner, mut writes) = (
        Planner {
            view,
            counts: HashMap::new(),
        },
        Vec::new(),
    );
    view.contents
        .values()
        .for_each(|content| planner.count(content));
    for snapshot in view
        .snapshots
        .values()
        .filter(|snapshot| is_ours(view, snapshot))
    {
        match planner.next_write(snapshot) {
            Ok(write) => writes.extend(write),
            Err(why) => {
                writes.extend(status::fail(snapshot, why.clone(), view.now));
                writes.push(Write::warn(&**snapshot, "SnapshotFailed", why));
            }
        }
    }
    writes
}

/// Returns the time after which the plan may change although no object does.
pub fn again(view: &View) -> Option<Duration> {
    view.snapshots
        .values()
        .any(|snapshot| awaits_group(view, snapshot))
        .then_some(GROUP_TIMEOUT)
}

fn awaits_group(view: &View, snapshot: &VolumeSnapshot) -> bool {
    view.now
        .duration_since(meta::created(&snapshot.metadata))
        .unsigned_abs()
        < GROUP_TIMEOUT
        && group_of(&snapshot.metadata)
            .into_iter()
            .any(|name| !view.snapshots.contains_key(name))
}

fn is_ours(view: &View, snapshot: &VolumeSnapshot) -> bool {
    if has_finalizer(&snapshot.metadata, FINALIZER)
        || view.contents.contains_key(&content_name(snapshot))
    {
        return true;
    }
    // The content that such a snapshot names is not in the view, so it may be another driver's.
    if claim_name(snapshot).is_empty()
        || snapshot.status.bound_volume_snapshot_content_name.is_some()
    {
        return false;
    }
    match snapshot
        .spec
        .volume_snapshot_class_name
        .as_ref()
        .and_then(|name| view.classes.get(name))
    {
        Some(class) => class.driver == PROVISIONER,
        None => view.volume_of(claim_name(snapshot)).is_some_and(is_local),
    }
}

/// Deletes a deleted snapshot's content by its policy, and then removes the finalizer. It does not
/// wait until the content is gone, so that a node that is down holds up no namespace's deletion.
fn finalize(view: &View, snapshot: &VolumeSnapshot) -> Option<Write> {
    if !has_finalizer(&snapshot.metadata, FINALIZER) || view.is_in_use(snapshot) {
        return None;
    }
    Some(match view.content_of(snapshot) {
        Some(content)
            if content.spec.deletion_policy == "Delete"
                && content.metadata.deletion_timestamp.is_none() =>
        {
            Write::new(content, Verb::Delete)
        }
        _ => Write::patch(
            snapshot,
            json!({"metadata": {"finalizers": finalizers(&snapshot.metadata, FINALIZER, false)}}),
        ),
    })
}

/// Adds the finalizer and names the class. Upstream's controller cannot find the default class for
/// a volume that is not CSI.
fn adopt(snapshot: &VolumeSnapshot, content: &VolumeSnapshotContent) -> Option<Write> {
    let named = snapshot.spec.volume_snapshot_class_name.as_ref();
    let class = named.or(content
        .spec
        .volume_snapshot_class_name
        .as_ref()
        .filter(|_| !claim_name(snapshot).is_empty()));
    (!has_finalizer(&snapshot.metadata, FINALIZER) || class != named).then(|| {
        let metadata = json!({"finalizers": finalizers(&snapshot.metadata, FINALIZER, true)});
        Write::patch(
            snapshot,
            json!({"metadata": metadata, "spec": {"volumeSnapshotClassName": class}}),
        )
    })
}

/// Binds a pre-provisioned content that names the snapshot.
fn bind(snapshot: &VolumeSnapshot, content: &VolumeSnapshotContent) -> Result<Write, String> {
    let named = &content.spec.volume_snapshot_ref;
    let is_free = named.uid.as_deref().is_none_or(str::is_empty)
        && content.spec.source.snapshot_handle.is_some();
    if !is_free || named.name != snapshot.metadata.name || !claim_name(snapshot).is_empty() {
        return Err("its VolumeSnapshotContent belongs to another snapshot".to_owned());
    }
    Ok(Write::patch(
        content,
        json!({"spec": {"volumeSnapshotRef": {"uid": snapshot.metadata.uid}}}),
    ))
}

struct Planner<'a> {
    view: &'a View,
    /// The number of contents by volume, including those that are only planned.
    counts: HashMap<Option<String>, usize>,
}

impl Planner<'_> {
    fn count(&mut self, content: &VolumeSnapshotContent) {
        *self
            .counts
            .entry(content.spec.source.volume_handle.clone())
            .or_default() += 1;
    }

    /// Returns the snapshot's next write, if any. Fails with the text for the snapshot's
    /// `status.error`.
    fn next_write(&mut self, snapshot: &VolumeSnapshot) -> Result<Option<Write>, String> {
        if snapshot.metadata.deletion_timestamp.is_some() {
            return Ok(finalize(self.view, snapshot));
        }
        if let Some(content) = self.view.content_of(snapshot) {
            return Ok(adopt(snapshot, content).or_else(|| status::copy(snapshot, content)));
        }
        if let Some(content) = self.view.contents.get(&content_name(snapshot)) {
            return bind(snapshot, content).map(Some);
        }
        let mut content = self.new_content(snapshot)?;
        if awaits_group(self.view, snapshot) {
            return Ok(None);
        }
        content.metadata.annotations = together(&self.group_contents(snapshot, &content)?);
        self.count(&content);
        Ok(adopt(snapshot, &content).or_else(|| Some(Write::create(&content))))
    }

    fn new_content(&self, snapshot: &VolumeSnapshot) -> Result<VolumeSnapshotContent, String> {
        let claim = claim_name(snapshot);
        // A second content would have later data under the old snapshot's name.
        if claim.is_empty() || snapshot.status.bound_volume_snapshot_content_name.is_some() {
            return Err("its VolumeSnapshotContent is gone".to_owned());
        }
        let volume = self.view.volume_of(claim);
        let (origin, class) = (Origin::of_claim(claim, volume)?, self.class_of(snapshot)?);
        let volume_handle = volume.and_then(|volume| volume.metadata.name.clone());
        if self
            .counts
            .get(&volume_handle)
            .is_some_and(|count| *count >= MAX_SNAPSHOTS)
        {
            return Err(format!(
                "the claim {claim:?} has reached the limit of {MAX_SNAPSHOTS} snapshots: delete some"
            ));
        }
        let scheduled =
            is_scheduled(&snapshot.metadata).then(|| (SCHEDULED.to_owned(), "true".to_owned()));
        let spec = ContentSpec {
            driver: PROVISIONER.to_owned(),
            // With Retain, a schedule would fill the disk.
            deletion_policy: if scheduled.is_some() {
                "Delete".to_owned()
            } else {
                class.deletion_policy.clone()
            },
            source: ContentSource {
                volume_handle,
                snapshot_handle: None,
            },
            source_volume_mode: Some(format!("{:?}", origin.shape.mode)),
            volume_snapshot_class_name: class.metadata.name.clone(),
            volume_snapshot_ref: reference(snapshot),
        };
        let metadata = ObjectMeta {
            name: Some(content_name(snapshot)),
            labels: Some(
                scheduled
                    .into_iter()
                    .chain([(NODE.to_owned(), origin.node)])
                    .collect(),
            ),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        };
        Ok(VolumeSnapshotContent {
            spec,
            ..VolumeSnapshotContent::new(metadata)
        })
    }

    fn class_of(&self, snapshot: &VolumeSnapshot) -> Result<&VolumeSnapshotClass, String> {
        let classes = &self.view.classes;
        let class = match &snapshot.spec.volume_snapshot_class_name {
            Some(name) => classes
                .get(name)
                .filter(|class| class.driver == PROVISIONER)
                .ok_or_else(|| format!("{PROVISIONER} has no VolumeSnapshotClass {name:?}"))?,
            None => classes
                .values()
                .filter(|class| is_default(class))
                .max_by_key(|class| meta::created(&class.metadata))
                .ok_or_else(|| format!("{PROVISIONER} has no default VolumeSnapshotClass"))?,
        };
        Ok(class)
    }

    /// Returns the names of the contents of the snapshot's group, if all can be taken together with
    /// its `own`.
    fn group_contents(
        &self,
        snapshot: &VolumeSnapshot,
        own: &VolumeSnapshotContent,
    ) -> Result<Vec<String>, String> {
        let group = group_of(&snapshot.metadata);
        if group.len() > MAX_TOGETHER
            || !(group.is_empty() || group.contains(meta::name(&snapshot.metadata)))
        {
            return Err(format!(
                "{TOGETHER} must list this snapshot, and at most {MAX_TOGETHER} in all"
            ));
        }
        let check = |name: &str| -> Result<String, String> {
            let member = self
                .view
                .snapshots
                .get(name)
                .filter(|member| member.metadata.deletion_timestamp.is_none());
            let member = member.ok_or("it does not exist")?;
            let content = self
                .view
                .content_of(member)
                .cloned()
                .map_or_else(|| self.new_content(member), Ok)?;
            if group_of(&member.metadata) != group {
                return Err(format!("it has another list in {TOGETHER}"));
            }
            if content.status.snapshot_handle.is_some() {
                return Err("it has been taken already".to_owned());
            }
            if meta::label(&content.metadata, NODE) != meta::label(&own.metadata, NODE) {
                return Err("its volume is on another node".to_owned());
            }
            Ok(content_name(member))
        };
        group
            .iter()
            .map(|name| {
                check(name).map_err(|why| format!("cannot be taken together with {name:?}: {why}"))
            })
            .collect()
    }
}
