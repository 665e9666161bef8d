//! Preemption: which pods of lower priority would have to go for a pod that fits nowhere.
//!
//! Pure: it names a node and the victims, or says why there are none. Disruption budgets are broken only where no node can do
//! without that.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use keelson_client::ObjectKey;

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::decide::{Unfit, histogram};
use crate::filters::{self, Prepared, Rejection};

const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
/// Nodes on which victims are looked for: a tenth of all, and of small clusters so many.
const LOOK_AT_LEAST: usize = 100;

/// A node on which room can be made.
#[derive(Debug)]
pub struct Candidate {
    pub node: String,
    /// The most important first.
    pub victims: Vec<Arc<PodInfo>>,
    /// Those of them whose disruption budgets do not allow it.
    pub violations: usize,
}

/// The best candidate, or the reason why there is none in upstream's words.
pub fn preempt(cluster: &ClusterState, pod: &PodInfo, unfit: &Unfit) -> Result<Candidate, String> {
    if !pod.profile().preempts {
        return Err("not enabled for this pod's profile.".to_owned());
    }
    if !pod.can_preempt() {
        return Err("not eligible due to preemptionPolicy=Never.".to_owned());
    }
    if waits_for_victims(cluster, pod) {
        return Err("not eligible due to a terminating pod on the nominated node.".to_owned());
    }
    let rivals = filters::rivals(cluster, pod);
    let enough = (unfit.nodes / 10).max(LOOK_AT_LEAST);
    let mut prepared = filters::prepare(cluster, pod)
        .map_err(|_| histogram(unfit.nodes, std::iter::repeat_n(NOT_HELPFUL, unfit.nodes)))?;
    let mut candidates: Vec<Candidate> = Vec::new();
    let mut reasons: Vec<String> = Vec::new();
    for (name, rejection) in &unfit.rejections {
        let node = cluster.node(name).filter(|_| rejection.resolvable);
        let Some(node) = node else { continue };
        match victims(cluster, pod, node, &rivals, &mut prepared) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => reasons.extend(why),
        }
        if candidates.len() >= enough && candidates.iter().any(|candidate| candidate.violations == 0) {
            break;
        }
    }
    let judged = unfit.rejections.iter().filter(|(_, rejection)| rejection.resolvable).count();
    reasons.extend((judged..unfit.nodes).map(|_| NOT_HELPFUL.to_owned()));
    let best = candidates.into_iter().min_by_key(rank);
    best.ok_or_else(|| histogram(unfit.nodes, reasons.iter().map(String::as_str)))
}

/// The pod was promised a node, and pods of lower priority are leaving it.
fn waits_for_victims(cluster: &ClusterState, pod: &PodInfo) -> bool {
    let node = cluster.promised(pod);
    node.is_some_and(|node| node.pods.values().any(|other| other.is_terminating() && other.priority < pod.priority))
}

fn started(pod: &PodInfo) -> Timestamp {
    pod.pod.status.start_time.as_ref().map_or(Timestamp::MAX, |time| time.0)
}

/// A node as it would be without some of its pods.
struct Trial<'a> {
    cluster: &'a ClusterState,
    pod: &'a PodInfo,
    node: NodeInfo,
    prepared: &'a mut Prepared,
}

impl Trial<'_> {
    fn take(&mut self, other: &PodInfo) {
        self.prepared.shift(self.cluster, other, &self.node, -1);
        self.node.remove_pod(&other.key);
    }

    fn put_back(&mut self, other: &Arc<PodInfo>) {
        self.node.add_pod(other.clone());
        self.prepared.shift(self.cluster, other, &self.node, 1);
    }

    fn judge(&self) -> Result<(), Rejection> {
        filters::local(self.pod, &self.node)?;
        filters::attachable(&self.cluster.storage, self.pod, &self.node)?;
        filters::company(self.prepared, self.pod, &self.node)
    }
}

/// The fewest pods that must leave the node, or what the node lacks even without any pod of lower priority. Rivals must
/// leave in any case. `prepared` is as it was in the end.
fn victims(
    cluster: &ClusterState,
    pod: &PodInfo,
    node: &NodeInfo,
    rivals: &BTreeSet<ObjectKey>,
    prepared: &mut Prepared,
) -> Result<Candidate, Vec<String>> {
    let mut lower: Vec<Arc<PodInfo>> =
        node.pods.values().filter(|other| other.priority < pod.priority).cloned().collect();
    if lower.is_empty() {
        return Err(vec![NO_VICTIMS.to_owned()]);
    }
    // Room that is promised to others is not there for this pod.
    let crowded = cluster.with_nominated(node, pod).unwrap_or_else(|| node.without([]));
    let mut trial = Trial { cluster, pod, node: crowded, prepared };
    lower.iter().for_each(|other| trial.take(other));
    let has_left = |key: &ObjectKey| lower.iter().any(|other| other.key == *key);
    let emptied = trial.judge().and_then(|()| filters::claims(cluster, pod, node, has_left));
    if let Err(rejection) = emptied {
        lower.iter().for_each(|other| trial.put_back(other));
        return Err(rejection.reasons);
    }
    // The most important ones, and of equals those that run longest, are let stay first; before them those whose budgets
    // do not allow that they go.
    lower.sort_by_key(|other| (Reverse(other.priority), started(other)));
    let (protected, free) = cluster.by_budget(lower);
    let mut victims = Vec::new();
    let mut violations = 0;
    let all = protected.into_iter().map(|other| (other, true)).chain(free.into_iter().map(|other| (other, false)));
    for (other, is_protected) in all {
        if !rivals.contains(&other.key) {
            trial.put_back(&other);
            if trial.judge().is_ok() {
                continue;
            }
            trial.take(&other);
        }
        violations += usize::from(is_protected);
        victims.push(other);
    }
    victims.iter().for_each(|victim| trial.put_back(victim));
    victims.sort_by_key(|victim| (Reverse(victim.priority), started(victim)));
    Ok(Candidate { node: node.name().to_owned(), victims, violations })
}

/// Upstream's preferences, the lowest first: the fewest budgets broken, the least important worst victim, the least important victims together,
/// the fewest, and those that started last.
fn rank(candidate: &Candidate) -> (usize, i32, i64, usize, Reverse<Timestamp>) {
    let worst = candidate.victims.iter().map(|victim| victim.priority).max().unwrap_or(i32::MIN);
    // Shifted to be positive, so that more victims never weigh less.
    let sum = candidate.victims.iter().map(|victim| i64::from(victim.priority) + i64::from(i32::MAX) + 1).sum();
    let of_worst = candidate.victims.iter().filter(|victim| victim.priority == worst);
    let earliest = of_worst.map(|victim| started(victim)).min().unwrap_or(Timestamp::MAX);
    (candidate.violations, worst, sum, candidate.victims.len(), Reverse(earliest))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::Budget;
    use crate::decide::decide;
    use crate::testing::{cluster, labelled_pod, node, place, pod};

    fn prioritized(name: &str, priority: i32, cpu: &str) -> Arc<PodInfo> {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        pod(name, json!({"priority": priority, "containers": containers}))
    }

    fn outcome(cluster: &ClusterState, pod: &PodInfo) -> Result<(String, Vec<String>), String> {
        let unfit = decide(cluster, pod, 0, |_| 0).unwrap_err();
        let candidate = preempt(cluster, pod, &unfit)?;
        Ok((candidate.node, candidate.victims.iter().map(|victim| victim.key.name.to_string()).collect()))
    }

    #[test]
    fn the_least_important_pods_go_and_no_more_than_needed() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("a1", 5, "2"), "a");
        place(&mut cluster, &prioritized("a2", 1, "2"), "a");
        place(&mut cluster, &prioritized("b1", 7, "4"), "b");
        assert_eq!(outcome(&cluster, &prioritized("p", 10, "2")).unwrap(), ("a".to_owned(), vec!["a2".to_owned()]));
        assert_eq!(
            outcome(&cluster, &prioritized("p", 10, "4")).unwrap(),
            ("a".to_owned(), vec!["a1".to_owned(), "a2".to_owned()])
        );
    }

    #[test]
    fn two_pods_do_not_count_on_the_same_victim() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("a1", 1, "4"), "a");
        place(&mut cluster, &prioritized("b1", 2, "4"), "b");
        cluster.nominate(prioritized("first", 10, "3"), "a");
        assert_eq!(outcome(&cluster, &prioritized("second", 10, "3")).expect("victims").0, "b");
    }

    #[test]
    fn budgets_are_broken_last() {
        let budget = |allowed: i32| {
            let budget = json!({"spec": {"selector": {"matchLabels": {"app": "db"}}},
                "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1}});
            Budget::of(&serde_json::from_value(budget).expect("a budget"))
        };
        let database = |name: &str| {
            let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "4"}}}]);
            labelled_pod(name, json!({"app": "db"}), json!({"priority": 1, "containers": containers}))
        };
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &database("a1"), "a");
        place(&mut cluster, &prioritized("b1", 7, "4"), "b");
        let key = ObjectKey::new("default", "db");
        let urgent = prioritized("p", 10, "2");
        for (allowed, node) in [(1, "a"), (0, "b")] {
            cluster.set_budget(&key, budget(allowed));
            assert_eq!(outcome(&cluster, &urgent).expect("victims").0, node, "{allowed}");
        }
        // Where nothing else helps, it is broken all the same.
        place(&mut cluster, &prioritized("b2", 20, "4"), "b");
        cluster.remove_pod(&ObjectKey::new("default", "b1"));
        assert_eq!(outcome(&cluster, &urgent).expect("victims").0, "a");
    }

    #[test]
    fn room_is_made_for_spread_and_affinity_too() {
        let mut cluster = cluster(&["a", "b"]);
        let labels = json!({"app": "web"});
        for (name, node) in [("a1", "a"), ("b1", "b")] {
            place(&mut cluster, &labelled_pod(name, labels.clone(), json!({"priority": 1})), node);
        }
        place(&mut cluster, &labelled_pod("a2", json!({}), json!({"priority": 1})), "a");
        place(&mut cluster, &labelled_pod("b2", labels.clone(), json!({"priority": 8})), "b");
        let term = json!({"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"});
        let alone = json!({"priority": 5, "affinity": {"podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        assert_eq!(outcome(&cluster, &pod("p", alone)), Ok(("a".to_owned(), vec!["a1".to_owned()])));
        // Two there and one here: only where there are more is one too many.
        let even = json!({"priority": 9, "nodeName": "", "nodeSelector": {"kubernetes.io/hostname": "b"},
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": labels}, "nodeAffinityPolicy": "Ignore"}]});
        let even = labelled_pod("q", labels, even);
        assert_eq!(outcome(&cluster, &even), Ok(("b".to_owned(), vec!["b1".to_owned()])));
    }

    #[test]
    fn the_node_that_was_promised_is_taken_first() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("b1", 1, "1"), "b");
        let mut promised = (*prioritized("p", 5, "1").pod).clone();
        assert_eq!(decide(&cluster, &PodInfo::new(Arc::new(promised.clone())), 0, |_| 0).as_deref(), Ok("a"));
        promised.status.nominated_node_name = Some("b".to_owned());
        assert_eq!(decide(&cluster, &PodInfo::new(Arc::new(promised)), 0, |_| 0).as_deref(), Ok("b"));
    }

    #[test]
    fn what_cannot_be_helped_is_said_node_by_node() {
        let mut cluster = cluster(&["a"]);
        place(&mut cluster, &prioritized("a1", 10, "3"), "a");
        cluster.set_node(node("t", "4", json!({}), json!({"taints": [{"key": "k", "effect": "NoSchedule"}]})));
        assert_eq!(
            outcome(&cluster, &prioritized("p", 10, "2")).unwrap_err(),
            "0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling."
        );
        let polite = pod(
            "p",
            json!({"priority": 20, "preemptionPolicy": "Never",
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "2"}}}]}),
        );
        assert_eq!(outcome(&cluster, &polite).unwrap_err(), "not eligible due to preemptionPolicy=Never.");
    }

    #[test]
    fn the_room_made_is_kept_from_the_less_important() {
        let mut cluster = cluster(&["a"]);
        cluster.nominate(prioritized("urgent", 10, "3"), "a");
        assert!(decide(&cluster, &prioritized("p", 5, "2"), 0, |_| 0).is_err());
        assert!(decide(&cluster, &prioritized("p", 20, "2"), 0, |_| 0).is_ok());
    }
}
