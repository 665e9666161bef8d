//! The running cluster into which volumes are restored.

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::local_volumes::{is_shared, shape, state_of};
use keelson_client::storage::{claim_of, class_of_claim, volume_name};
use keelson_client::{Client, ListOptions, Patch, annotation, reference};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{api, volume_room};
use keelson_terminal::{Error, Result, in_time, retry, say};
use keelson_volumes::copier::{Job, RestoreOptions, Restored, Size};
use keelson_volumes::moves;
use keelson_volumes::storage::backups::RESTORING;
use keelson_volumes::storage::kept;
use keelson_volumes::storage::kept::OWNER;
use serde_json::{Value, json};

use super::options::Options;
use super::{checks, images, plan};
use crate::objects::Objects;
use crate::trial;
use crate::volumes::copier::Agent;
use crate::volumes::{Record, Repository, Rights};

pub const API_TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(200);
/// After the restore of a cluster, its workers take a moment to follow.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn request<T>(
    what: &str,
    call: impl Future<Output = Result<T, impl Display>>,
) -> Result<T> {
    in_time(what, API_TIMEOUT, call).await
}

pub struct Target<'a> {
    pub layout: &'a Layout,
    pub client: Client,
    pub options: &'a Options,
    /// The name of the backup's file.
    pub backup: &'a str,
    pub objects: &'a Objects<'a>,
    own_node: String,
    moves: HashMap<String, String>,
    /// These two are as the command has found them.
    nodes: HashSet<String>,
    pub volumes: HashMap<String, PersistentVolume>,
}

impl<'a> Target<'a> {
    pub async fn connect(
        layout: &'a Layout,
        objects: &'a Objects<'a>,
        backup: &'a str,
        options: &'a Options,
    ) -> Result<Target<'a>> {
        let cluster = Cluster::demand_or(
            layout,
            "to restore a whole cluster with its volumes, name only the backup",
        )?;
        cluster.require_server("restore volumes on a server of the cluster")?;
        trial::refuse(&cluster)?;
        let client = api::client(layout)?;
        let all_nodes = api::nodes(&client).await?;
        let nodes: HashSet<String> = all_nodes
            .iter()
            .filter_map(|node| node.metadata.name.clone())
            .collect();
        if let Some((_, unknown)) = options.moves.iter().find(|(_, new)| !nodes.contains(new)) {
            return Err(
                Error::new(format!("--move: the cluster has no node {unknown}"))
                    .hint("let it join, and type the command again"),
            );
        }
        let mut volumes = request(
            "list the volumes",
            client
                .all::<PersistentVolume>()
                .list(&ListOptions::default()),
        )
        .await?
        .items;
        volumes
            .iter_mut()
            .for_each(|volume| Record::locate(volume, &all_nodes));
        let volumes = volumes
            .into_iter()
            .map(|volume| (plan::name(&volume.metadata).to_owned(), volume))
            .collect();
        let (own_node, moves) = (
            cluster.node_names().remove(0),
            options.moves.iter().cloned().collect(),
        );
        Ok(Target {
            layout,
            client,
            options,
            backup,
            objects,
            own_node,
            moves,
            nodes,
            volumes,
        })
    }

    /// Makes this machine the destination for the volumes of the server that has taken the backup.
    pub fn take_over_from(&mut self, backup: &Layout) -> Result<()> {
        self.moves
            .entry(Cluster::demand(backup)?.node_names().remove(0))
            .or_insert_with(|| self.own_node.clone());
        Ok(())
    }

    /// Returns the node that a volume is on, or was on last.
    pub fn home<'r>(&'r self, volume: &str, record: &'r Record) -> &'r str {
        self.volumes
            .get(volume)
            .and_then(plan::node_of)
            .unwrap_or(record.node())
    }

    /// A node that is only off has newer data than the backup, so its volumes move only if the user
    /// has said that it is lost.
    pub fn destination<'r>(&'r self, home: &'r str) -> &'r str {
        self.moves.get(home).map_or(
            if self.nodes.contains(home) {
                home
            } else {
                &self.own_node
            },
            String::as_str,
        )
    }

    pub async fn reach_now(&self, name: &str) -> Result<(Node, Agent)> {
        let node = request("read the node", self.client.all::<Node>().get(name)).await?;
        Agent::connect(self.layout, &node)
            .await
            .map(|agent| (node, agent))
    }

    pub async fn reach(&self, name: &str) -> Result<(Node, Agent)> {
        // A worker that has not heard of the restore yet accepts the connection, and rejects the
        // certificate only afterwards.
        let try_a_job = async || {
            let (node, agent) = self.reach_now(name).await?;
            agent
                .run::<bool>(
                    name,
                    &Job::Has {
                        name: String::new(),
                        inspect: None,
                    },
                    &mut [],
                )
                .await
                .map(|_| (node, agent))
        };
        if let Ok(reached) = try_a_job().await {
            return Ok(reached);
        }
        say!("Waiting for the node {name} ...");
        let reached = retry(NODE_TIMEOUT, POLL, try_a_job).await;
        reached.map_err(|error| {
            error.hint(format!(
                "start it or let it join; if it is lost, add --move {name}={}",
                self.own_node
            ))
        })
    }

    /// Returns the node to which the volume has moved since the objects were backed up. One that
    /// they lack may have joined later, so it counts until the user says that it is lost.
    pub async fn moved_to(
        &self,
        node: &Node,
        agent: &Agent,
        record: &Record,
    ) -> Result<Option<String>> {
        let is_capable = annotation(&node.metadata, moves::CAPABLE).is_some();
        let is_there =
            |volume: &&PersistentVolume| plan::node_of(volume) == node.metadata.name.as_deref();
        let Some(volume) = self
            .volumes
            .get(record.volume_name())
            .filter(|volume| is_capable && is_there(volume))
        else {
            return Ok(None);
        };
        let (name, uid) = (
            record.volume_name().to_owned(),
            volume.metadata.uid.clone().unwrap_or_default(),
        );
        let job = Job::MovedTo {
            name,
            uid,
            generation: state_of(volume).generation(),
        };
        Ok(agent
            .run::<Option<String>>(&record.title(), &job, &mut [])
            .await?
            .filter(|to| self.nodes.contains(to) || !self.moves.contains_key(to)))
    }

    /// Gives the volume its directory or image with the record's data. Returns false if it has one
    /// already.
    pub async fn fill(
        &self,
        agent: &Agent,
        volume: &PersistentVolume,
        record: &Record,
        options: RestoreOptions,
    ) -> Result<bool> {
        let (name, snapshot) = (
            plan::name(&volume.metadata).to_owned(),
            self.options.copy_in(record)?.snapshot.clone(),
        );
        let (key, title, node) = (
            record.key.clone(),
            record.title(),
            plan::node_of(volume).unwrap_or_default(),
        );
        let job = Job::Restore {
            key,
            snapshot,
            path: String::new(),
            name,
            image: shape(volume),
            options: Some(options),
        };
        let repository = Repository::new(self.objects, &record.repository, Rights::Read);
        let restored: Restored = agent.run(&title, &job, &mut [repository]).await?;
        for id in &restored.set_aside {
            say!(
                "{title}: {node} had a copy from an earlier time, which is kept as the retired copy {id}"
            );
        }
        record.warn_of_shortcomings(&restored.damage);
        if restored.is_new {
            say!("{title}: restored on {node}");
        }
        if is_shared(&record.volume) && !is_shared(volume) {
            say!(
                "{title}: {node} cannot serve NFS, so only its own pods can use this volume; --move names another node"
            );
        }
        Ok(restored.is_new)
    }

    pub async fn patch_volume(&self, name: &str, patch: Value) -> Result<()> {
        let patched = async {
            match self
                .client
                .all::<PersistentVolume>()
                .patch(name, &Patch::Merge(patch))
                .await
            {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        };
        request(&format!("change the volume {name}"), patched).await
    }

    pub async fn set_restoring(&self, volume: &str, is_restoring: bool) -> Result<()> {
        let mut annotations = json!({RESTORING: is_restoring.then_some(self.backup)});
        // A person who restores a backup has chosen its data, however old it is.
        if is_restoring {
            annotations[keelson_volumes::outdated::REMEMBERED] = Value::Null;
        }
        self.patch_volume(volume, json!({"metadata": {"annotations": annotations}}))
            .await
    }

    pub async fn retain(&self, volume: &str) -> Result<()> {
        self.patch_volume(
            volume,
            json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}),
        )
        .await
    }

    /// Gives a reserved volume to the claim that has been created for it.
    pub async fn bind(
        &self,
        volume: &str,
        claim: &PersistentVolumeClaim,
        namespace_uid: &str,
    ) -> Result<()> {
        if volume_name(claim) != Some(volume) {
            return Err(Error::new(format!(
                "something else has created the claim {}",
                plan::name(&claim.metadata)
            ))
            .hint("delete that claim, and type the command again"));
        }
        let metadata = json!({"annotations": {OWNER: kept::owner(namespace_uid)}});
        self.patch_volume(
            volume,
            json!({"metadata": metadata, "spec": {"claimRef": reference(claim)}}),
        )
        .await
    }

    /// Returns the volume that an interrupted restore has reserved for a claim.
    pub fn reserved_for(&self, claim: &PersistentVolumeClaim) -> Result<Option<&PersistentVolume>> {
        for (name, volume) in &self.volumes {
            let is_its = claim_of(volume).is_some_and(|it| {
                *it == plan::reservation(claim)
                    || (&it.namespace, &it.name)
                        == (&claim.metadata.namespace, &claim.metadata.name)
            });
            let is_released = volume
                .status
                .as_ref()
                .is_some_and(|status| status.phase.as_deref() == Some("Released"));
            let is_given_up = is_released || volume.metadata.deletion_timestamp.is_some();
            match annotation(&volume.metadata, RESTORING).filter(|_| is_its && !is_given_up) {
                Some(backup) if backup == self.backup => return Ok(Some(volume)),
                Some(other) => {
                    return Err(Error::new(format!(
                        "a restore of this claim from {other} is unfinished"
                    ))
                    .hint(format!(
                        "finish it, or give it up: kubectl delete pv {name} --wait=false"
                    )));
                }
                None => {}
            }
        }
        Ok(None)
    }

    /// Returns the record's volume in the claim's class, which may be another than at the time of
    /// the backup.
    pub async fn volume_for(
        &self,
        claim: &PersistentVolumeClaim,
        record: &Record,
    ) -> Result<PersistentVolume> {
        images::require_same_mode(&record.volume, claim)?;
        let mut volume = plan::provisioned(&record.volume);
        volume.spec.get_or_insert_default().storage_class_name =
            class_of_claim(claim).map(str::to_owned);
        if let Some(name) = class_of_claim(claim).filter(|name| !name.is_empty()) {
            let class = request(
                "read the claim's StorageClass",
                self.client.all::<StorageClass>().find(name),
            )
            .await?;
            images::follow_class(
                &mut volume,
                class.as_ref().map(|class| class.provisioner.as_str()),
            );
        }
        Ok(volume)
    }

    /// Fails unless the volume's node has `room` for what is `needed`, and for an image also has
    /// not promised that to other volumes.
    pub async fn require_room(
        &self,
        volume: &PersistentVolume,
        needed: Size,
        room: Option<Size>,
        home: &str,
    ) -> Result<()> {
        let node = plan::node_of(volume).unwrap_or_default();
        let remedy = format!("remove the cause, or choose another node with --move {home}=NODE");
        if let Some(image) = shape(volume) {
            volume_room::require(
                &self.client,
                node,
                plan::name(&volume.metadata),
                image,
                &remedy,
            )
            .await?;
        }
        checks::require_room(node, needed, room).map_err(|error| error.hint(remedy))
    }
}
