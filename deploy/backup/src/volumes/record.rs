//! What a backup says of one volume.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::annotation;
use keelson_client::placement::matches_term;
use keelson_terminal::output::{size, warn};
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::{Consistency, Copied, Damage, Job, Key, Size, Survey};
use keelson_volumes::storage::PROVISIONED_BY;
use keelson_volumes::storage::directories::{NODE, PROVISIONER};
use serde::{Deserialize, Serialize};

use super::copier::run_here;
use super::repository::{Repository, Rights};
use crate::objects::Objects;

#[derive(Clone, Serialize, Deserialize)]
pub struct Record {
    /// A hand-made volume has the label of its node here, which it lacks in the cluster. See
    /// [`Record::locate`].
    pub volume: PersistentVolume,
    pub claim: PersistentVolumeClaim,
    /// The path of the volume's repository, relative to the directory that has the backup's file.
    pub repository: String,
    pub key: Key,
    pub copied: Result<Copied, String>,
    /// The time since which the schedule that takes this backup has read all of the volume's data
    /// back.
    #[serde(skip)]
    pub read_back: Option<Timestamp>,
}

impl Record {
    /// Returns the path of a `local` or hostPath volume that Keelson has not provisioned, and
    /// `None` for any other volume.
    pub fn hand_made_path(volume: &PersistentVolume) -> Option<&str> {
        let spec = volume
            .spec
            .as_ref()
            .filter(|_| annotation(&volume.metadata, PROVISIONED_BY) != Some(PROVISIONER))?;
        let path = spec
            .local
            .as_ref()
            .map(|local| &local.path)
            .or(spec.host_path.as_ref().map(|host| &host.path));
        path.map(String::as_str)
    }

    /// Labels a hand-made volume with its node, as a provisioned volume is labelled. The node is
    /// certain if the volume's affinity admits exactly one of `nodes`. Otherwise the volume gets no
    /// label. Other volumes stay as they are.
    pub fn locate(volume: &mut PersistentVolume, nodes: &[Node]) {
        if Record::hand_made_path(volume).is_none() {
            return;
        }
        let required = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
        let admits = |node: &&Node| {
            let label = |key: &str| node.metadata.labels.as_ref()?.get(key).map(String::as_str);
            let matches = |term| matches_term(term, node.metadata.name.as_deref(), label);
            required.is_none_or(|required| required.node_selector_terms.iter().any(matches))
        };
        let admitted = Vec::from_iter(
            nodes
                .iter()
                .filter(admits)
                .filter_map(|node| node.metadata.name.clone()),
        );
        let labels = volume.metadata.labels.get_or_insert_default();
        match &admitted[..] {
            [only] => labels.insert(NODE.to_owned(), only.clone()),
            _ => labels.remove(NODE),
        };
    }

    pub fn volume_name(&self) -> &str {
        self.volume.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.claim.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn claim_name(&self) -> &str {
        self.claim.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn node(&self) -> &str {
        self.volume
            .metadata
            .labels
            .as_ref()
            .and_then(|labels| labels.get(NODE))
            .map_or("", String::as_str)
    }

    /// Returns `namespace/claim`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.namespace(), self.claim_name())
    }

    pub fn flaws(&self) -> &[String] {
        self.copied
            .as_ref()
            .map_or_else(std::slice::from_ref, |copied| &copied.flaws)
    }

    pub fn add_flaw(&mut self, flaw: String) {
        if let Ok(copied) = &mut self.copied {
            copied.flaws.push(flaw);
        }
    }

    /// See [`Copied::size`].
    pub fn size(&self) -> Option<Size> {
        self.copied.as_ref().ok()?.size
    }

    /// Reads all of `path` in the copy, on this machine.
    pub async fn survey(&self, objects: &Objects<'_>, path: &str) -> Result<Survey> {
        let snapshot = self.copied.as_ref().map_err(Error::new)?.snapshot.clone();
        let job = Job::Verify {
            key: self.key.clone(),
            snapshot,
            path: path.to_owned(),
        };
        let title = format!("Reading {}", self.title());
        run_here(
            &title,
            &job,
            &mut Repository::new(objects, &self.repository, Rights::Read),
            None,
        )
        .await
    }

    /// Tells the user in what a restored copy differs from the volume as it was.
    pub fn warn_of_shortcomings(&self, damage: &Damage) {
        let title = self.title();
        if self
            .copied
            .as_ref()
            .is_ok_and(|copied| !copied.is_of_one_instant())
        {
            warn(format_args!(
                "Warning: {title} is not of one instant, so a database in it may be inconsistent."
            ));
        }
        self.flaws().iter().for_each(|flaw| {
            warn(format_args!(
                "Warning: the backup of {title} is partial: {flaw}"
            ))
        });
        damage
            .lines()
            .iter()
            .for_each(|line| warn(format_args!("Warning: {title} lacks {line}")));
    }

    pub fn summary(&self) -> String {
        let Ok(Copied {
            files,
            bytes,
            added_bytes,
            consistency,
            ..
        }) = &self.copied
        else {
            return format!("{} on {}: not copied", self.title(), self.node());
        };
        let consistency = match consistency {
            Consistency::Unchanged => "of one instant, without a pause".to_owned(),
            Consistency::Paused { milliseconds } => {
                format!("of one instant, with a pause of {milliseconds} ms")
            }
            Consistency::Hooks => "not of one instant, between its hooks".to_owned(),
            Consistency::Live => "not of one instant".to_owned(),
        };
        let (bytes, added) = (size(*bytes), size(*added_bytes));
        format!(
            "{} on {}: {files} file(s), {bytes}, {added} added; {consistency}",
            self.title(),
            self.node()
        )
    }
}
