//! Finds the volumes that must move together, and a node that fits all of their pods. Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::{can_share, is_shared, node_of, state_of};
use keelson_client::nodes::is_ready;
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::{ObjectKey, annotation};
use keelson_volumes::Activity;
use keelson_volumes::moves::{CAPABLE, FOR_DRAIN, State, TO_STANDBY};

use crate::cluster::{ClusterState, NodeInfo, PodInfo, image_bytes};
use crate::{filters, scores};

/// A failure names the objections of this many nodes.
const MAX_NAMED_NODES: usize = 5;

pub fn state(volume: &PersistentVolume) -> State {
    state_of(volume).moves
}

/// Local volumes of one node that pods or a standby tie together, and those pods. The volume whose
/// move is being decided comes first.
#[derive(Default)]
pub struct Group {
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub pods: Vec<Arc<PodInfo>>,
    /// True if one of the pods is on the node, and would be stopped.
    is_in_use: bool,
    /// True if none of the pods has started.
    pub is_pending: bool,
    /// The images that a node must have already.
    pub unpullable: Vec<String>,
}

/// Returns the volumes that tie the pod to a node, each with whether it is a generic ephemeral one.
/// A shared volume does not, so it moves alone.
fn volumes_of<'a>(
    pod: &'a PodInfo,
    cluster: &'a ClusterState,
) -> impl Iterator<Item = (&'a Arc<PersistentVolume>, bool)> {
    bound_volumes(pod, cluster).filter(|(volume, is_ephemeral)| *is_ephemeral || !is_shared(volume))
}

/// Returns the volumes that are bound to the pod's claims, each with whether it is a generic
/// ephemeral one.
fn bound_volumes<'a>(
    pod: &'a PodInfo,
    cluster: &'a ClusterState,
) -> impl Iterator<Item = (&'a Arc<PersistentVolume>, bool)> {
    pod.claims.iter().filter_map(|(key, is_ephemeral)| {
        let claim = cluster.storage.claim(key)?;
        let volume = cluster.storage.volume(volume_name(claim)?)?;
        (claim_of(volume)?.uid == claim.metadata.uid).then_some((volume, *is_ephemeral))
    })
}

/// Counts the pods of the moves under way on their targets, so that the same room is not given
/// twice.
pub fn anticipate(cluster: &mut ClusterState, requested: &[Arc<PersistentVolume>]) {
    for volume in requested {
        let Some(current) = state(volume).current else {
            continue;
        };
        for pod in Group::around(volume, cluster, &[]).pods {
            cluster.remove_pod(&pod.key);
            cluster.assume(pod, &current.to);
        }
    }
}

impl Group {
    /// Collects the group of `volume` from the pods of its node and those that wait for a node.
    pub fn around(
        volume: &Arc<PersistentVolume>,
        cluster: &ClusterState,
        waiting: &[Arc<PodInfo>],
    ) -> Group {
        let source = node_of(volume).and_then(|name| cluster.node(name));
        let mut others = Vec::from_iter(
            source
                .iter()
                .flat_map(|node| node.pods.values())
                .chain(waiting),
        );
        let mut group = Group::default();
        group.add(volume, cluster);
        while let Some(index) = others
            .iter()
            .position(|pod| volumes_of(pod, cluster).any(|(used, _)| group.has(used)))
        {
            let pod = others.swap_remove(index);
            for (used, is_ephemeral) in volumes_of(pod, cluster) {
                if !is_ephemeral && node_of(used) == node_of(volume) && !group.has(used) {
                    group.add(used, cluster);
                }
            }
            group.is_in_use |= pod.node_name().is_some();
            group.pods.push(pod.clone());
        }
        group
    }

    /// Adds a volume and the other members of its pair, which stay together also while they have no
    /// pod.
    fn add(&mut self, volume: &Arc<PersistentVolume>, cluster: &ClusterState) {
        self.volumes.push(volume.clone());
        for member in state_of(volume)
            .members()
            .iter()
            .filter_map(|name| cluster.storage.volume(name))
        {
            if node_of(member) == node_of(volume) && !self.has(member) {
                self.volumes.push(member.clone());
            }
        }
    }

    fn has(&self, volume: &PersistentVolume) -> bool {
        self.volumes
            .iter()
            .any(|member| member.metadata.name == volume.metadata.name)
    }

    /// Returns the best node for the group, or why there is none. This modifies `cluster`.
    pub fn choose_target(&self, cluster: &mut ClusterState) -> Result<String, String> {
        let source = self.check_source(cluster, Activity::Move, CAPABLE)?;
        if state(&self.volumes[0]).request.as_deref() == Some(TO_STANDBY) {
            return self.check_handover(cluster);
        }
        let chosen_before = self
            .volumes
            .iter()
            .find_map(|volume| state(volume).current)
            .map(|current| current.to);
        let fixed = state(&self.volumes[0])
            .requested_node()
            .map(str::to_owned)
            .or(chosen_before);
        if fixed.as_deref() == Some(source) {
            return Err(format!("it is on {source} already"));
        }
        self.choose(cluster, source, fixed, CAPABLE)
    }

    /// Returns the node for the group's standby, which is a node that the group could move to. This
    /// modifies `cluster`.
    pub fn choose_standby(&self, cluster: &mut ClusterState) -> Result<String, String> {
        let source =
            self.check_source(cluster, Activity::Pair, keelson_volumes::standby::CAPABLE)?;
        self.choose(cluster, source, None, keelson_volumes::standby::CAPABLE)
    }

    /// Returns the standby's node if the group's pods would start there. They then count on that
    /// node, as its failover would put them.
    pub fn check_standby(&self, cluster: &mut ClusterState) -> Result<String, String> {
        let pair = state_of(&self.volumes[0]).pair.ok_or("it has no standby")?;
        if self.volumes.len() > pair.members.len() {
            return Err("its pod also uses a volume without a standby".to_owned());
        }
        self.detach(cluster);
        let pods = self.lasting_pods();
        let lack = self
            .missing_image(cluster, &pair.node)
            .map(|image| format!("lacks the image {image:.300}"));
        let lack = lack.or_else(|| self.objection_to_serving(cluster, &pair.node));
        if let Some(why) = objection_after_preemption(cluster, &pods, &pair.node).or(lack) {
            return Err(format!("its standby's node {} {why}", pair.node));
        }
        for pod in pods {
            cluster.assume(pod, &pair.node);
        }
        Ok(pair.node)
    }

    /// Returns the standby's node if the group can be handed over to it. No user has asked for this
    /// very move, so each pod that it stops must have a controller that replaces it.
    fn check_handover(&self, cluster: &mut ClusterState) -> Result<String, String> {
        let mut stopped = if self.is_in_use {
            self.lasting_pods()
        } else {
            Vec::new()
        };
        if is_shared(&self.volumes[0]) {
            let is_client =
                |pod: &&Arc<PodInfo>| bound_volumes(pod, cluster).any(|(used, _)| self.has(used));
            stopped.extend(
                cluster
                    .nodes()
                    .flat_map(|node| node.pods.values())
                    .filter(is_client)
                    .cloned(),
            );
        }
        match stopped.iter().find(|pod| pod.controller().is_none()) {
            Some(pod) => Err(format!("no controller would replace pod {}", pod.key)),
            None => self.check_standby(cluster),
        }
    }

    /// Returns why the node cannot take a shared volume of the group, as words that follow its
    /// name.
    fn objection_to_serving(&self, cluster: &ClusterState, name: &str) -> Option<String> {
        let node = cluster.node(name)?.node.as_deref()?;
        let is_unfit = self.volumes.iter().any(|volume| is_shared(volume)) && !can_share(node);
        is_unfit.then(|| "cannot serve NFS".to_owned())
    }

    /// Returns true if all of the group's pods wait, and its own node cannot run them. This
    /// modifies `cluster`.
    pub fn is_shut_out(&self, cluster: &mut ClusterState) -> bool {
        let (pods, node) = (
            self.lasting_pods(),
            node_of(&self.volumes[0]).unwrap_or_default(),
        );
        if self.is_in_use {
            return self.is_pending && self.missing_image(cluster, node).is_some();
        }
        !pods.is_empty() && objection_after_preemption(cluster, &pods, node).is_some()
    }

    /// Returns true if the node selectors and node affinities of all of the group's pods allow this
    /// node.
    pub fn selects(&self, cluster: &ClusterState, node: &str) -> bool {
        let pods = self.lasting_pods();
        cluster.node(node).is_some_and(|it| {
            pods.iter()
                .all(|pod| it.is_selected(&pod.node_selector, pod.node_affinity()))
        })
    }

    fn missing_image(&self, cluster: &ClusterState, node: &str) -> Option<&String> {
        let node = cluster.node(node)?;
        self.unpullable
            .iter()
            .find(|image| super::images::lacks(node, image))
    }

    /// Returns the pods that a node must have room for. A pod that is being deleted counts only
    /// until its successor is there.
    fn lasting_pods(&self) -> Vec<Arc<PodInfo>> {
        let are_all_ending = self.pods.iter().all(|pod| pod.is_terminating());
        self.pods
            .iter()
            .filter(|pod| are_all_ending || !pod.is_terminating())
            .cloned()
            .collect()
    }

    /// Returns the best node other than `source`, or `fixed` if that is given and fits.
    /// `capability` is the annotation that the node must have.
    fn choose(
        &self,
        cluster: &mut ClusterState,
        source: &str,
        fixed: Option<String>,
        capability: &str,
    ) -> Result<String, String> {
        // Pods that do not run lose nothing by a move, so the user's choice stands. A group without
        // pods is placed like a pod with no requirements.
        let stand_in = [Arc::new(PodInfo::new(Arc::default()))];
        let pods = match (&fixed, self.pods.is_empty()) {
            (Some(_), _) if !self.is_in_use => &[][..],
            (_, true) => &stand_in[..],
            (_, false) => &self.pods[..],
        };
        let needed_room = self.needed_room(cluster);
        self.detach(cluster);
        let is_candidate = |node: &&NodeInfo| {
            fixed
                .as_deref()
                .map_or(node.name() != source, |fixed| node.name() == fixed)
        };
        let candidates = Vec::from_iter(cluster.nodes().filter(is_candidate));
        if candidates.is_empty() {
            return Err(fixed.map_or("there is no other node".to_owned(), |name| {
                format!("there is no node {name:.300}")
            }));
        }
        let scores = scores::score(cluster, pods.first().unwrap_or(&stand_in[0]), &candidates);
        let mut ranked = Vec::from_iter(
            scores
                .into_iter()
                .zip(candidates.iter().map(|node| node.name().to_owned())),
        );
        // The standby comes first, because it lacks only the latest changes.
        let standby = self
            .volumes
            .iter()
            .find_map(|volume| state_of(volume).pair)
            .map(|pair| pair.node);
        ranked.sort_by_key(|(score, node)| (Some(node) != standby.as_ref(), -score));
        let mut objections = Vec::new();
        for (_, node) in ranked {
            match objection(cluster, pods, needed_room, &node, capability)
                .or(self.objection_to_serving(cluster, &node))
            {
                None => return Ok(node),
                Some(why) if objections.len() < MAX_NAMED_NODES => {
                    objections.push(format!("{node} {why}"))
                }
                Some(_) => {}
            }
        }
        Err(objections.join("; "))
    }

    /// Returns the name of the group's node, or why the group cannot leave it.
    fn check_source(
        &self,
        cluster: &ClusterState,
        activity: Activity,
        capability: &str,
    ) -> Result<&str, String> {
        let volume = &self.volumes[0];
        let name = node_of(volume).ok_or("only the volumes of the built-in provisioners move")?;
        let node = cluster
            .node(name)
            .and_then(|node| node.node.as_deref())
            .ok_or_else(|| format!("its node {name} is gone"))?;
        let key = claim_of(volume).and_then(|claim| {
            Some(ObjectKey::new(
                claim.namespace.as_deref()?,
                claim.name.as_deref()?,
            ))
        });
        let is_ephemeral = |pod: &Arc<PodInfo>| {
            pod.claims
                .iter()
                .any(|(claim, is_ephemeral)| *is_ephemeral && Some(claim) == key.as_ref())
        };
        if self.pods.iter().any(is_ephemeral) {
            Err("it is an ephemeral volume, and ends with its pod".to_owned())
        } else if self
            .volumes
            .iter()
            .any(|member| member.metadata.deletion_timestamp.is_some())
        {
            Err("it is being deleted, or shares a pod with a volume that is".to_owned())
        } else if let Err(other) = self
            .volumes
            .iter()
            .try_for_each(|member| state_of(member).may_go_on(activity))
        {
            Err(format!(
                "it is {other}, or shares a pod with a volume that is"
            ))
        } else if !is_capable(node, capability) {
            Err(format!("its node {name} runs an earlier release"))
        } else if !is_ready(node) && state(volume).request.as_deref() == Some(FOR_DRAIN) {
            Err(format!("its node {name} is not Ready"))
        } else {
            Ok(name)
        }
    }

    /// Returns the bytes of the group's images, and of the ephemeral ones that its pods get anew on
    /// the target.
    fn needed_room(&self, cluster: &ClusterState) -> u64 {
        let used = self.pods.iter().flat_map(|pod| volumes_of(pod, cluster));
        let ephemeral = used.filter_map(|(volume, is_ephemeral)| is_ephemeral.then_some(volume));
        self.volumes
            .iter()
            .chain(ephemeral)
            .filter_map(|volume| image_bytes(volume))
            .fold(0, u64::saturating_add)
    }

    /// Takes the pods off their node, and lets the group's volumes and the pods' ephemeral ones be
    /// reached from any node. Those volumes then take no room, so a member that is moving already
    /// does not count twice on its target.
    fn detach(&self, cluster: &mut ClusterState) {
        let mut freed = self.volumes.clone();
        for pod in &self.pods {
            cluster.remove_pod(&pod.key);
            freed.extend(
                volumes_of(pod, cluster)
                    .filter(|(_, is_ephemeral)| *is_ephemeral)
                    .map(|it| it.0.clone()),
            );
        }
        for mut volume in freed.into_iter().map(Arc::unwrap_or_clone) {
            volume.metadata.annotations = None;
            volume.spec.get_or_insert_default().node_affinity = None;
            cluster.storage.set_volume(
                &volume.metadata.name.clone().unwrap_or_default(),
                Some(Arc::new(volume)),
            );
        }
    }
}

/// Returns why a node cannot take a volume together with all of these pods, as words that follow
/// its name.
fn objection(
    cluster: &mut ClusterState,
    pods: &[Arc<PodInfo>],
    needed_room: u64,
    name: &str,
    capability: &str,
) -> Option<String> {
    let Some(node) = cluster
        .node(name)
        .and_then(|node| node.node.as_deref())
        .filter(|node| is_ready(node))
    else {
        return Some("is not Ready".to_owned());
    };
    if !is_capable(node, capability) {
        return Some("runs an earlier release".to_owned());
    }
    if needed_room > 0
        && let Err(why) = filters::volumes::check_room(cluster, cluster.node(name)?, needed_room)
    {
        return Some(format!(
            "cannot take {} MiB of sized volumes ({why})",
            needed_room >> 20
        ));
    }
    let objection = pods.iter().find_map(|pod| {
        let verdict = filters::evaluate(
            cluster,
            &filters::prepare(cluster, pod),
            pod,
            cluster.node(name)?,
        );
        cluster.assume(pod.clone(), name);
        let subject = if pod.key.name.is_empty() {
            "a pod".to_owned()
        } else {
            format!("pod {}", pod.key)
        };
        Some(format!(
            "cannot take {subject} ({})",
            verdict.err()?.reasons.join(", ")
        ))
    });
    pods.iter()
        .for_each(|pod| drop(cluster.remove_pod(&pod.key)));
    objection
}

/// Like [`objection`], for a node that has a copy already and on which the pods may preempt others.
fn objection_after_preemption(
    cluster: &mut ClusterState,
    pods: &[Arc<PodInfo>],
    name: &str,
) -> Option<String> {
    let priority = pods
        .iter()
        .map(|pod| pod.can_preempt().then_some(pod.priority))
        .min()
        .flatten();
    let residents = cluster
        .node(name)
        .into_iter()
        .flat_map(|node| node.pods.values());
    let victims = Vec::from_iter(
        residents
            .filter(|pod| Some(pod.priority) < priority)
            .cloned(),
    );
    victims
        .iter()
        .for_each(|victim| drop(cluster.remove_pod(&victim.key)));
    let objection = objection(cluster, pods, 0, name, keelson_volumes::standby::CAPABLE);
    for victim in victims {
        cluster.assume(victim, name);
    }
    objection
}

fn is_capable(node: &Node, capability: &str) -> bool {
    annotation(&node.metadata, capability).is_some()
}

#[cfg(test)]
mod tests {
    use keelson_client::local_volumes::affinity;
    use keelson_volumes::moves::{MOVE, REQUEST};
    use keelson_volumes::storage::{PROVISIONED_BY, directories, sized};
    use keelson_volumes::{image, sharing, standby};
    use serde_json::{Value, json};

    use super::*;
    use crate::moves::pairs::{Need, need};
    use crate::testing::{node, place, pod};

    fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("it has that type")
    }

    /// The node `a` has the volumes, and a pod of one CPU for each list of claims. `b` has one CPU,
    /// and `c` two. Each node has room for one image, which a volume is if its annotations name the
    /// provisioner.
    fn group(annotations: Value, pods: &[&[&str]]) -> (Group, ClusterState) {
        let mut cluster = ClusterState::default();
        for (name, cpu) in [("a", "8"), ("b", "1"), ("c", "2")] {
            let mut node = Node::clone(&node(
                name,
                cpu,
                json!({"kubernetes.io/hostname": name}),
                json!({}),
            ));
            node.metadata.annotations = typed(
                json!({CAPABLE: "true", standby::CAPABLE: "true", sized::ROOM: r#"{"bytes":400000000}"#}),
            );
            node.status.get_or_insert_default().conditions =
                typed(json!([{"type": "Ready", "status": "True"}]));
            cluster.set_node(Arc::new(node));
        }
        let here = affinity(
            cluster
                .node("a")
                .and_then(|node| node.node.as_deref())
                .expect("a node"),
        );
        let volumes = ["x", "y", "z"].map(|name| {
            let metadata =
                json!({"name": name, "uid": name, "annotations": {keelson_volumes::storage::BIND_COMPLETED: "yes"}});
            let claim = json!({"metadata": metadata, "spec": {"volumeName": name}});
            cluster.storage.set_claim(&ObjectKey::new("default", name), typed(claim));
            let metadata = json!({"name": name, "labels": {"keelson.dev/node": "a"}, "annotations": annotations[name]});
            let spec =
                json!({"claimRef": {"namespace": "default", "name": name, "uid": name}, "nodeAffinity": here, "local": {"path": "/", "fsType": "xfs"}});
            let volume: Arc<PersistentVolume> = typed(json!({"metadata": metadata, "spec": spec}));
            cluster.storage.set_volume(name, Some(volume.clone()));
            volume
        });
        for (index, claims) in pods.iter().enumerate() {
            let sources =
                Vec::from_iter(claims.iter().map(
                    |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}),
                ));
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
            place(
                &mut cluster,
                &pod(
                    &format!("p{index}"),
                    json!({"volumes": sources, "containers": containers}),
                ),
                "a",
            );
        }
        let mut group = Group::around(&volumes[0], &cluster, &[]);
        group.is_in_use = !group.pods.is_empty();
        for pod in &mut group.pods {
            let mut successor = crate::cluster::Pod::clone(&pod.pod);
            successor.spec.node_name = None;
            *pod = Arc::new(PodInfo::new(Arc::new(successor)));
        }
        anticipate(&mut cluster, &volumes);
        (group, cluster)
    }

    fn choose(annotations: Value, pods: &[&[&str]]) -> (usize, Result<String, String>) {
        let (group, mut cluster) = group(annotations, pods);
        (group.volumes.len(), group.choose_target(&mut cluster))
    }

    #[test]
    fn volumes_that_pods_tie_together_go_where_all_of_those_fit() {
        let to = |node: &str| json!({"x": {REQUEST: node}});
        assert_eq!(
            choose(to("*"), &[&["x", "y"], &["y", "z"]]),
            (3, Ok("c".to_owned()))
        );
        assert_eq!(
            choose(to("b"), &[&["x"], &["y", "z"]]),
            (1, Ok("b".to_owned()))
        );
        assert!(choose(to("*"), &[]).1.is_ok_and(|node| node != "a"));
        for (node, why) in [
            ("b", "b cannot take pod default/p1 (Insufficient cpu)"),
            ("a", "it is on a already"),
            ("d", "there is no node d"),
        ] {
            assert_eq!(choose(to(node), &[&["x"], &["x"]]).1, Err(why.to_owned()));
        }
    }

    #[test]
    fn a_shared_volume_moves_alone_and_only_to_a_node_with_nfs() {
        let shared = json!({REQUEST: "c", sharing::CLIENTS: "[]"});
        assert_eq!(
            choose(json!({"x": {REQUEST: "c"}, "y": shared}), &[&["x", "y"]]).0,
            1
        );

        let (group, mut cluster) = group(json!({"x": shared}), &[&["x", "y"]]);
        assert_eq!(group.volumes.len(), 1);
        assert_eq!(
            group.choose_target(&mut cluster),
            Err("c cannot serve NFS".to_owned())
        );
        let mut node = Node::clone(
            cluster
                .node("c")
                .and_then(|node| node.node.as_deref())
                .expect("a node"),
        );
        node.metadata.labels = typed(json!({sharing::CAPABLE: "true"}));
        cluster.set_node(Arc::new(node));
        assert_eq!(group.choose_target(&mut cluster), Ok("c".to_owned()));
    }

    #[test]
    fn an_image_moves_only_to_a_node_with_room_and_not_during_an_operation() {
        let image =
            |key: &str, value: &str| json!({PROVISIONED_BY: directories::PROVISIONER, key: value});
        let to_c = r#"{"id":"1","to":"c"}"#;
        assert_eq!(
            choose(
                json!({"x": image(REQUEST, "*"), "y": image(MOVE, to_c)}),
                &[]
            )
            .1,
            Ok("b".to_owned())
        );
        assert_eq!(
            choose(json!({"y": image(MOVE, to_c)}), &[&["x", "y"]]).1,
            Ok("c".to_owned())
        );
        for (other, why) in [
            (image(REQUEST, "*"), "enough free storage"),
            (
                image(
                    image::OPERATION,
                    r#"{"id":"1","action":{"rollBack":{"snapshot":"s"}}}"#,
                ),
                "rolled back",
            ),
        ] {
            let (_, target) = choose(
                json!({"x": image(REQUEST, "*"), "y": other}),
                &[&["x", "y"]],
            );
            assert!(target.is_err_and(|error| error.contains(why)), "{why}");
        }
    }

    #[test]
    fn a_standby_takes_room_and_is_the_first_choice_of_its_own_volume() {
        let image = |name: &str, standby: &str| {
            let pair = json!({"id": "1", "node": standby, "members": [name]}).to_string();
            json!({PROVISIONED_BY: directories::PROVISIONER, keelson_volumes::standby::PAIR: pair})
        };
        for [standby, other] in [["b", "c"], ["c", "b"]] {
            assert_eq!(
                choose(json!({"x": image("x", standby)}), &[]).1,
                Ok(standby.to_owned())
            );
            assert_eq!(
                choose(
                    json!({"x": image("x", "gone"), "y": image("y", standby)}),
                    &[]
                )
                .1,
                Ok(other.to_owned())
            );
        }
    }

    #[test]
    fn a_standby_takes_over_only_pods_that_would_start_there() {
        let check = |standby: &str, pods| {
            let pair = json!({"id": "1", "node": standby, "members": ["x"]}).to_string();
            let (group, mut cluster) = group(json!({"x": {standby::PAIR: pair}}), pods);
            group.check_standby(&mut cluster)
        };
        assert_eq!(check("c", &[&["x"], &["x"]]), Ok("c".to_owned()));
        assert!(check("b", &[&["x"], &["x"]]).is_err_and(|why| why.contains("Insufficient cpu")));
        assert!(check("c", &[&["x", "y"]]).is_err_and(|why| why.contains("without a standby")));
        let (_, target) = choose(json!({"x": {REQUEST: TO_STANDBY}}), &[&["x"]]);
        assert!(target.is_err_and(|why| why.contains("no controller would replace")));
    }

    #[test]
    fn a_standby_is_chosen_for_the_pods_and_replaced_if_they_exclude_its_node() {
        let need_of = |pair: Option<&str>, volume_name: Option<&str>, selector: Value| {
            let mut annotations = json!({PROVISIONED_BY: directories::PROVISIONER});
            if let Some(node) = pair {
                annotations[standby::PAIR] = json!({"id": "1", "node": node, "members": ["x"]})
                    .to_string()
                    .into();
            }
            let (mut group, mut cluster) = group(json!({"x": annotations}), &[]);
            let claim = json!({"metadata": {"uid": "x", "annotations": {standby::REQUEST: "true"}}, "spec": {"volumeName": volume_name}});
            cluster
                .storage
                .set_claim(&ObjectKey::new("default", "x"), typed(claim));
            group.pods.push(pod("p", json!({"nodeSelector": selector})));
            need(&group, &cluster, 0)
        };
        let (only_c, new_pair) = (
            json!({"kubernetes.io/hostname": "c"}),
            Need::Pair(vec!["x".to_owned()]),
        );
        assert_eq!(need_of(None, None, json!({})), Need::Nothing);
        assert_eq!(need_of(None, Some("x"), json!({})), new_pair);
        assert_eq!(need_of(Some("c"), Some("x"), only_c.clone()), Need::Nothing);
        assert_eq!(need_of(Some("b"), Some("x"), only_c), new_pair);
    }

    #[test]
    fn the_room_of_a_move_under_way_is_not_given_again() {
        let annotations = json!({"x": {REQUEST: "*"}, "y": {MOVE: r#"{"id":"1","to":"c"}"#}});
        assert_eq!(
            choose(annotations, &[&["x"], &["y"], &["y"]]),
            (1, Ok("b".to_owned()))
        );
    }
}
