//! Preemption: which pods of lower priority would have to go for a pod that fits nowhere.
//!
//! Pure: it names a node and the victims, or says why there are none. Disruption budgets are broken
//! only where no node can do without that.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use keelson_client::ObjectKey;

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::decide::{Reasons, Rejections, Unfit};
use crate::filters::{self, Prepared, SharedRejection, Trial, Verdict};

const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";
/// Nodes on which victims are looked for: a tenth of all, and of small clusters so many.
const MIN_NODES: usize = 100;
/// In a cluster of more than [`MIN_NODES`] nodes, the search stops at this many candidates, once
/// one of them violates no PodDisruptionBudget and costs only pods of the lowest priority there is.
/// Other nodes could be better only by the number and age of their victims.
const FEW: usize = 10;

/// A node on which room can be made.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub node: String,
    /// The most important first.
    pub victims: Vec<Arc<PodInfo>>,
}

/// A candidate of which extenders may change the victims.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    pub candidate: Candidate,
    /// The number of PodDisruptionBudget violations.
    pub violations: usize,
    /// All pods of the node.
    pub residents: Vec<Arc<PodInfo>>,
}

/// Upstream's preferences, the lowest first: the fewest budgets broken, the least important worst
/// victim, the least important victims together, the fewest, and those that started last.
type Rank = (usize, i32, i64, usize, Reverse<Timestamp>);

/// The best candidate, or the reason why there is none in upstream's words.
pub fn preempt(cluster: &ClusterState, pod: &PodInfo, unfit: &Unfit) -> Result<Candidate, String> {
    make_room(
        cluster,
        pod,
        &Rejections::of(cluster, unfit.rejections.iter().cloned()),
    )
}

pub(crate) fn make_room(
    cluster: &ClusterState,
    pod: &PodInfo,
    rejections: &Rejections<'_>,
) -> Result<Candidate, String> {
    let mut best: Option<(Rank, Candidate)> = None;
    let few = if cluster.node_count() > MIN_NODES {
        FEW
    } else {
        usize::MAX
    };
    search(cluster, pod, rejections, few, &mut |rank, node, victims| {
        if best.as_ref().is_none_or(|(best, _)| rank < *best) {
            best = Some((rank, candidate(node, victims)));
        }
    })?;
    best.map(|(_, candidate)| candidate).ok_or_else(String::new)
}

/// All that [`make_room`] would choose among.
pub(crate) fn offers(
    cluster: &ClusterState,
    pod: &PodInfo,
    rejections: &Rejections<'_>,
) -> Result<Vec<Offer>, String> {
    let mut offers = Vec::new();
    // Extenders may strike out any of them.
    search(
        cluster,
        pod,
        rejections,
        usize::MAX,
        &mut |(violations, ..), node, victims| {
            let residents = node.pods.values().cloned().collect();
            offers.push(Offer {
                candidate: candidate(node, victims),
                violations,
                residents,
            });
        },
    )?;
    Ok(offers)
}

pub(crate) fn best_of(offers: Vec<Offer>) -> Option<Candidate> {
    let ranked = |offer: &Offer| {
        let mut victims: Vec<_> = offer.candidate.victims.iter().collect();
        by_importance(&mut victims);
        rank(offer.violations, &victims)
    };
    offers
        .into_iter()
        .min_by_key(ranked)
        .map(|offer| offer.candidate)
}

fn candidate(node: &NodeInfo, victims: &[&Arc<PodInfo>]) -> Candidate {
    Candidate {
        node: node.name().to_owned(),
        victims: victims.iter().copied().cloned().collect(),
    }
}

/// Shows `each` the nodes on which room can be made, with their victims. It is an error if there is
/// none.
fn search(
    cluster: &ClusterState,
    pod: &PodInfo,
    rejections: &Rejections<'_>,
    few: usize,
    each: &mut impl FnMut(Rank, &NodeInfo, &[&Arc<PodInfo>]),
) -> Result<(), String> {
    if !pod.profile().preempts {
        return Err("not enabled for this pod's profile.".to_owned());
    }
    if !pod.can_preempt() {
        return Err("not eligible due to preemptionPolicy=Never.".to_owned());
    }
    if waits_for_victims(cluster, pod) {
        return Err("not eligible due to a terminating pod on the nominated node.".to_owned());
    }
    let nodes = cluster.node_count();
    let enough = (nodes / 10).max(MIN_NODES);
    let (rivals, prepared) = (
        filters::rivals(cluster, pod),
        filters::prepare(cluster, pod),
    );
    let mut search = Search {
        cluster,
        pod,
        rivals,
        prepared,
        victims: Vec::new(),
    };
    let (mut found, mut keeps_budgets, mut is_cheapest) = (0, false, false);
    let mut reasons = Reasons::default();
    for node in rejections.resolvable() {
        match search.on(node) {
            Ok(None) => reasons.add(NO_VICTIMS, 1),
            Err(rejection) => rejection
                .reasons
                .iter()
                .for_each(|reason| reasons.add(reason, 1)),
            Ok(Some(rank)) => {
                found += 1;
                keeps_budgets |= rank.0 == 0;
                is_cheapest |= rank.0 == 0 && Some(rank.1) == cluster.lowest_priority();
                each(rank, node, &search.victims);
            }
        }
        if (found >= enough && keeps_budgets) || (found >= few && is_cheapest) {
            break;
        }
    }
    if found > 0 {
        return Ok(());
    }
    reasons.add(
        NOT_HELPFUL,
        nodes.saturating_sub(rejections.resolvable().count()),
    );
    Err(reasons.histogram(nodes))
}

/// The pod was promised a node, and pods of lower priority are leaving it.
fn waits_for_victims(cluster: &ClusterState, pod: &PodInfo) -> bool {
    let node = cluster.promised(pod);
    node.is_some_and(|node| {
        node.pods
            .values()
            .any(|other| other.is_terminating() && other.priority < pod.priority)
    })
}

fn started(pod: &PodInfo) -> Timestamp {
    pod.pod
        .status
        .start_time
        .as_ref()
        .map_or(Timestamp::MAX, |time| time.0)
}

/// The most important ones, and of equals those that run longest, come first.
fn by_importance(pods: &mut [&Arc<PodInfo>]) {
    pods.sort_by(|one, other| {
        other
            .priority
            .cmp(&one.priority)
            .then_with(|| started(one).cmp(&started(other)))
    });
}

/// The search for one pod's victims, node after node.
struct Search<'a> {
    cluster: &'a ClusterState,
    pod: &'a PodInfo,
    /// They must leave in any case.
    rivals: BTreeSet<ObjectKey>,
    /// As it was, after each node.
    prepared: Prepared,
    /// The victims on the node that was tried last.
    victims: Vec<&'a Arc<PodInfo>>,
}

impl<'a> Search<'a> {
    /// Finds the fewest pods that must leave the node. None: no pod of lower priority is in the
    /// way. An error: what it lacks even without any of them.
    fn on(&mut self, node: &'a NodeInfo) -> Result<Option<Rank>, SharedRejection> {
        let (cluster, pod) = (self.cluster, self.pod);
        let mut lower: Vec<&Arc<PodInfo>> = node
            .pods
            .values()
            .filter(|other| other.priority < pod.priority)
            .collect();
        if lower.is_empty() {
            return Ok(None);
        }
        filters::claimed_devices(cluster, &self.prepared, node)?;
        let mut trial = Trial::new(pod, node);
        for other in &lower {
            trial.remove(other);
            self.prepared.shift(cluster, other, node, -1);
        }
        let has_left = |key: &ObjectKey| lower.iter().any(|other| other.key == *key);
        let claims = |()| filters::claims(cluster, pod, node, has_left).map_err(Cow::Owned);
        if let Err(rejection) = self.evaluate(&trial, node).and_then(claims) {
            lower
                .iter()
                .for_each(|other| self.prepared.shift(cluster, other, node, 1));
            return Err(rejection);
        }
        // Pods are reprieved in this order.
        by_importance(&mut lower);
        let protected = cluster.protected_first(&mut lower);
        self.victims.clear();
        let mut violations = 0;
        for (index, other) in lower.into_iter().enumerate() {
            if !self.rivals.contains(&other.key) {
                trial.add(other);
                self.prepared.shift(cluster, other, node, 1);
                if self.evaluate(&trial, node).is_ok() {
                    continue;
                }
                trial.remove(other);
                self.prepared.shift(cluster, other, node, -1);
            }
            violations += usize::from(index < protected);
            self.victims.push(other);
        }
        self.victims
            .iter()
            .for_each(|victim| self.prepared.shift(cluster, victim, node, 1));
        by_importance(&mut self.victims);
        Ok((!self.victims.is_empty()).then(|| rank(violations, &self.victims)))
    }

    fn evaluate(&self, trial: &Trial<'_>, node: &NodeInfo) -> Verdict {
        trial.has_room()?;
        trial.can_attach(&self.cluster.storage)?;
        filters::filter_by_other_pods(&self.prepared, self.pod, node)
    }
}

/// The victims come by their importance.
fn rank(violations: usize, victims: &[&Arc<PodInfo>]) -> Rank {
    let (worst, earliest) = victims.first().map_or((i32::MIN, Timestamp::MAX), |worst| {
        (worst.priority, started(worst))
    });
    // Shifted to be positive, so that more victims never weigh less.
    let sum = victims
        .iter()
        .map(|victim| i64::from(victim.priority) + i64::from(i32::MAX) + 1)
        .sum();
    (violations, worst, sum, victims.len(), Reverse(earliest))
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
        pod(
            name,
            json!({"priority": priority, "containers": containers}),
        )
    }

    fn outcome(cluster: &ClusterState, pod: &PodInfo) -> Result<(String, Vec<String>), String> {
        let unfit = decide(cluster, pod, 0, |_| 0).unwrap_err();
        let candidate = preempt(cluster, pod, &unfit)?;
        Ok((
            candidate.node,
            candidate
                .victims
                .iter()
                .map(|victim| victim.key.name.to_string())
                .collect(),
        ))
    }

    #[test]
    fn the_least_important_pods_go_and_no_more_than_needed() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("a1", 5, "2"), "a");
        place(&mut cluster, &prioritized("a2", 1, "2"), "a");
        place(&mut cluster, &prioritized("b1", 7, "4"), "b");
        assert_eq!(
            outcome(&cluster, &prioritized("p", 10, "2")).unwrap(),
            ("a".to_owned(), vec!["a2".to_owned()])
        );
        assert_eq!(
            outcome(&cluster, &prioritized("p", 10, "4")).unwrap(),
            ("a".to_owned(), vec!["a1".to_owned(), "a2".to_owned()])
        );
    }

    #[test]
    fn a_large_cluster_is_searched_until_the_lowest_priority_is_found() {
        let names: Vec<String> = (0..150).map(|number| format!("n{number:03}")).collect();
        let mut cluster = cluster(&names.iter().map(String::as_str).collect::<Vec<_>>());
        for name in &names {
            place(
                &mut cluster,
                &prioritized(name, if name == "n050" { 1 } else { 2 }, "4"),
                name,
            );
        }
        let urgent = prioritized("urgent", 10, "4");
        let tried = |cluster: &ClusterState| {
            let unfit = decide(cluster, &urgent, 0, |_| 0).unwrap_err();
            let mut tried = 0;
            let rejections = Rejections::of(cluster, unfit.rejections.iter().cloned());
            search(cluster, &urgent, &rejections, FEW, &mut |_, _, _| {
                tried += 1
            })
            .expect("victims");
            tried
        };
        assert_eq!(
            (
                tried(&cluster),
                outcome(&cluster, &urgent).expect("victims").0.as_str()
            ),
            (51, "n050")
        );
        cluster.remove_pod(&ObjectKey::new("default", "n050"));
        place(&mut cluster, &prioritized("other", 2, "4"), "n050");
        assert_eq!(tried(&cluster), FEW);
    }

    #[test]
    fn two_pods_do_not_count_on_the_same_victim() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("a1", 1, "4"), "a");
        place(&mut cluster, &prioritized("b1", 2, "4"), "b");
        cluster.nominate(prioritized("first", 10, "3"), "a");
        assert_eq!(
            outcome(&cluster, &prioritized("second", 10, "3"))
                .expect("victims")
                .0,
            "b"
        );
    }

    #[test]
    fn a_host_port_is_freed_and_then_kept() {
        let listening = |name: &str, priority: i32| {
            let containers =
                json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}]);
            pod(
                name,
                json!({"priority": priority, "containers": containers}),
            )
        };
        let mut cluster = cluster(&["a"]);
        place(&mut cluster, &listening("web", 2), "a");
        place(&mut cluster, &prioritized("idle", 1, "1"), "a");
        assert_eq!(
            outcome(&cluster, &listening("first", 5)),
            Ok(("a".to_owned(), vec!["web".to_owned()]))
        );
        cluster.nominate(listening("first", 5), "a");
        cluster.remove_pod(&ObjectKey::new("default", "web"));
        assert_eq!(
            outcome(&cluster, &listening("second", 5)).unwrap_err(),
            "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports."
        );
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
            labelled_pod(
                name,
                json!({"app": "db"}),
                json!({"priority": 1, "containers": containers}),
            )
        };
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &database("a1"), "a");
        place(&mut cluster, &prioritized("b1", 7, "4"), "b");
        let key = ObjectKey::new("default", "db");
        let urgent = prioritized("p", 10, "2");
        for (allowed, node) in [(1, "a"), (0, "b")] {
            cluster.set_budget(&key, budget(allowed));
            assert_eq!(
                outcome(&cluster, &urgent).expect("victims").0,
                node,
                "{allowed}"
            );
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
            place(
                &mut cluster,
                &labelled_pod(name, labels.clone(), json!({"priority": 1})),
                node,
            );
        }
        place(
            &mut cluster,
            &labelled_pod("a2", json!({}), json!({"priority": 1})),
            "a",
        );
        place(
            &mut cluster,
            &labelled_pod("b2", labels.clone(), json!({"priority": 8})),
            "b",
        );
        let term = json!({"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"});
        let alone = json!({"priority": 5, "affinity": {"podAntiAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        assert_eq!(
            outcome(&cluster, &pod("p", alone)),
            Ok(("a".to_owned(), vec!["a1".to_owned()]))
        );
        // Two there and one here: only where there are more is one too many.
        let even = json!({"priority": 9, "nodeName": "", "nodeSelector": {"kubernetes.io/hostname": "b"},
            "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": labels}, "nodeAffinityPolicy": "Ignore"}]});
        let even = labelled_pod("q", labels, even);
        assert_eq!(
            outcome(&cluster, &even),
            Ok(("b".to_owned(), vec!["b1".to_owned()]))
        );
    }

    #[test]
    fn the_node_that_was_promised_is_taken_first() {
        let mut cluster = cluster(&["a", "b"]);
        place(&mut cluster, &prioritized("b1", 1, "1"), "b");
        let mut promised = (*prioritized("p", 5, "1").pod).clone();
        assert_eq!(
            decide(
                &cluster,
                &PodInfo::new(Arc::new(promised.clone())),
                0,
                |_| 0
            )
            .as_deref(),
            Ok("a")
        );
        promised.status.nominated_node_name = Some("b".to_owned());
        assert_eq!(
            decide(&cluster, &PodInfo::new(Arc::new(promised)), 0, |_| 0).as_deref(),
            Ok("b")
        );
    }

    #[test]
    fn what_cannot_be_helped_is_said_node_by_node() {
        let mut cluster = cluster(&["a"]);
        place(&mut cluster, &prioritized("a1", 10, "3"), "a");
        cluster.set_node(node(
            "t",
            "4",
            json!({}),
            json!({"taints": [{"key": "k", "effect": "NoSchedule"}]}),
        ));
        assert_eq!(
            outcome(&cluster, &prioritized("p", 10, "2")).unwrap_err(),
            "0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling."
        );
        let polite = pod(
            "p",
            json!({"priority": 20, "preemptionPolicy": "Never",
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "2"}}}]}),
        );
        assert_eq!(
            outcome(&cluster, &polite).unwrap_err(),
            "not eligible due to preemptionPolicy=Never."
        );
    }

    #[test]
    fn the_room_made_is_kept_from_the_less_important() {
        let mut cluster = cluster(&["a"]);
        cluster.nominate(prioritized("urgent", 10, "3"), "a");
        assert!(decide(&cluster, &prioritized("p", 5, "2"), 0, |_| 0).is_err());
        assert!(decide(&cluster, &prioritized("p", 20, "2"), 0, |_| 0).is_ok());
    }
}
