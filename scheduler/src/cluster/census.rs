//! Tallies that follow every change, so that no decision walks over all pods.
//!
//! Pods of one workload ask the same questions. The first one pays for a walk; the result is then
//! kept current for as long as it is among the last that were asked for.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;

use super::tally::Namespaces;
use super::{AffinityTerm, Counts, NodeInfo, PodInfo, Subject, Tally, Topology};

/// Each costs a comparison whenever a pod comes or goes.
const KEPT: usize = 64;
/// What a required term of a present pod weighs for a pod that it means.
const REQUIRED_WEIGHT: i64 = 1;

#[derive(Default)]
pub(super) struct Census {
    /// The one that was asked for last stands last.
    asked: Mutex<Vec<Arc<Tally>>>,
    /// Where the pods are that have a term of required anti-affinity.
    pub avoiding: HashMap<AffinityTerm, Arc<Tally>>,
    /// What all other terms of present pods weigh together, where these pods are.
    pub liking: HashMap<AffinityTerm, Counts>,
    /// The pods of each controller on each node: nearly every workload asks for its own, so these
    /// are found without a walk.
    controlled: HashMap<Box<str>, HashMap<Box<str>, i64>>,
}

impl Census {
    pub fn tally(
        &self,
        subject: Subject,
        topology: Topology,
        nodes: &BTreeMap<String, NodeInfo>,
        namespaces: &Namespaces,
    ) -> Arc<Tally> {
        let mut asked = self.asked.lock();
        let tally = match asked
            .iter()
            .rposition(|kept| kept.topology == topology && kept.subject == subject)
        {
            Some(index) => asked.remove(index),
            None => self.walk(Tally::new(subject, topology), nodes, namespaces),
        };
        if asked.len() == KEPT {
            asked.remove(0);
        }
        asked.push(tally.clone());
        tally
    }

    fn walk(
        &self,
        tally: Tally,
        nodes: &BTreeMap<String, NodeInfo>,
        namespaces: &Namespaces,
    ) -> Arc<Tally> {
        let nodes: Vec<&NodeInfo> = match &tally.subject {
            Subject::Siblings(uid) => {
                let names = self
                    .controlled
                    .get(uid.as_str())
                    .into_iter()
                    .flat_map(HashMap::keys);
                names.filter_map(|name| nodes.get(&**name)).collect()
            }
            _ => nodes.values().collect(),
        };
        let mut tally = Arc::new(tally);
        for node in nodes {
            tally.shift_node(node, 1);
            node.pods
                .values()
                .for_each(|pod| tally.shift_pod(pod, node, 1, namespaces));
        }
        tally
    }

    /// Terms may mean other pods than before.
    pub fn namespaces_changed(&mut self) {
        self.asked
            .get_mut()
            .retain(|tally| !matches!(tally.subject, Subject::Meant(_)));
    }

    /// Counts a node with all of its pods by so many more.
    pub fn shift_node(&mut self, node: &NodeInfo, by: i64, namespaces: &Namespaces) {
        self.asked
            .get_mut()
            .iter_mut()
            .for_each(|tally| tally.shift_node(node, by));
        node.pods
            .values()
            .for_each(|pod| self.shift_pod(pod, node, by, namespaces));
    }

    /// Counts a pod by so many more, if its node exists.
    pub fn shift_pod(&mut self, pod: &PodInfo, node: &NodeInfo, by: i64, namespaces: &Namespaces) {
        if node.node.is_none() {
            return;
        }
        self.asked
            .get_mut()
            .iter_mut()
            .for_each(|tally| tally.shift_pod(pod, node, by, namespaces));
        for term in &pod.anti_affinity {
            let empty = || Arc::new(Tally::new(Subject::Avoiding(term.clone()), term.topology()));
            let tally = self.avoiding.entry(term.clone()).or_insert_with(empty);
            tally.shift_pod(pod, node, by, namespaces);
            if tally.pods.domains() == 0 {
                self.avoiding.remove(term);
            }
        }
        let preferred = pod
            .preferred_affinity
            .iter()
            .map(|liking| (&liking.term, liking.weight));
        for (term, weight) in
            preferred.chain(pod.affinity.iter().map(|term| (term, REQUIRED_WEIGHT)))
        {
            let Some(domain) = node.domain(term.topology()) else {
                continue;
            };
            let weights = self.liking.entry(term.clone()).or_default();
            weights.add(domain, by * weight);
            if weights.domains() == 0 {
                self.liking.remove(term);
            }
        }
        if let Some(uid) = pod.controller() {
            let nodes = self.controlled.entry(uid.into()).or_default();
            let count = nodes.entry(node.name().into()).or_default();
            *count += by;
            if *count == 0 && nodes.remove(node.name()).is_some() && nodes.is_empty() {
                self.controlled.remove(uid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use serde_json::json;

    use super::*;
    use crate::cluster::ClusterState;
    use crate::testing::{node, object, place};

    fn pod(name: &str, app: &str, is_leaving: bool) -> Arc<PodInfo> {
        let selector = json!({"matchLabels": {"app": app}});
        let term = json!({"labelSelector": selector, "topologyKey": "zone", "namespaceSelector": {"matchLabels": {"team": "0"}}});
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let spec = json!({"affinity": {"podAffinity": terms, "podAntiAffinity": terms}, "topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]});
        let mut pod = object(name, json!({"app": app}), spec);
        pod["metadata"]["ownerReferences"] = json!([{"uid": app, "controller": true}]);
        pod["metadata"]["deletionTimestamp"] = is_leaving.then_some("2026-01-01T00:00:00Z").into();
        Arc::new(PodInfo::new(Arc::new(
            serde_json::from_value(pod).expect("a pod"),
        )))
    }

    fn seen(cluster: &ClusterState) -> (Vec<Arc<Tally>>, Vec<Counts>) {
        let asking = pod("asking", "0", false);
        let subjects = [
            Subject::Meant(asking.affinity.clone()),
            Subject::Siblings("0".to_owned()),
            Subject::spread(&asking, &asking.spread[0]),
        ];
        let asked = subjects
            .into_iter()
            .map(|subject| cluster.tally(subject, "zone"));
        let liking = cluster
            .liking(&asking)
            .map(|(_, weights)| weights.clone())
            .collect();
        (asked.chain(cluster.avoiding(&asking)).collect(), liking)
    }

    #[test]
    fn what_followed_every_change_is_what_is_counted_anew() {
        let mut dice = StdRng::seed_from_u64(1);
        let mut one_of = |count: u8| dice.random_range(0..count).to_string();
        let mut cluster = ClusterState::default();
        let mut were_counted = 0;
        for step in 0..1000 {
            match one_of(8).as_str() {
                "0" | "1" => {
                    _ = cluster.set_node(node(
                        &one_of(5),
                        "4",
                        json!({"zone": one_of(3)}),
                        json!({}),
                    ))
                }
                "2" => cluster.remove_node(&one_of(5)),
                "3" => _ = cluster.remove_pod(&pod(&one_of(12), "0", false).key),
                "4" => {
                    cluster.set_namespace("default", Some([("team".to_owned(), one_of(2))].into()))
                }
                _ => place(
                    &mut cluster,
                    &pod(&one_of(12), &one_of(2), one_of(4) == "0"),
                    &one_of(5),
                ),
            }
            let mut anew = ClusterState::default();
            anew.set_namespace("default", cluster.namespace_labels("default").cloned());
            for node in cluster.nodes() {
                anew.set_node(node.node.clone().expect("it exists"));
                node.pods
                    .values()
                    .for_each(|pod| place(&mut anew, pod, node.name()));
            }
            let followed = seen(&cluster);
            assert_eq!(followed, seen(&anew), "step {step}");
            were_counted += usize::from(followed.0.iter().all(|tally| tally.pods.domains() > 0));
        }
        assert!(were_counted > 100, "{were_counted}");
    }
}
