//! A copy of the cluster in which objects are changed and pods are placed, by the real filters,
//! scores and preemption.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Namespace;
use keelson_client::{Cached, ObjectKey};
use keelson_questions::PodKey;
use keelson_questions::scheduler::{Change, Decision, Outcome};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cluster::{ClusterState, Pod, PodInfo};
use crate::decide::{best, feasible_nodes_to_find, filter_and_score};
use crate::extenders::Extender;
use crate::filters::volumes;
use crate::preempt::make_room;
use crate::profile::Profiles;

/// How many of the real cluster's pending pods compete in the simulation, taken from the front.
/// Each costs an evaluation of every node.
const MAX_COMPETITORS: usize = 100;
const MAX_ROUND_TIME: Duration = Duration::from_secs(20);

struct Waiting {
    pod: Arc<PodInfo>,
    /// The last that was reported.
    outcome: Option<Outcome>,
}

pub(super) struct Simulation {
    cluster: ClusterState,
    waiting: Vec<Waiting>,
    profiles: Profiles,
    extenders: Vec<Extender>,
    start: usize,
}

impl Simulation {
    pub fn new(
        mut cluster: ClusterState,
        waiting: Vec<Arc<PodInfo>>,
        profiles: Profiles,
        extenders: Vec<Extender>,
    ) -> Self {
        // They will have gone by the time that it matters.
        let pods = cluster.nodes().flat_map(|node| node.pods.values());
        let leaving: Vec<ObjectKey> = pods
            .filter(|pod| pod.is_terminating())
            .map(|pod| pod.key.clone())
            .collect();
        leaving.iter().for_each(|pod| drop(cluster.remove_pod(pod)));
        let waiting = waiting
            .into_iter()
            .take(MAX_COMPETITORS)
            .map(|pod| Waiting { pod, outcome: None })
            .collect();
        Simulation {
            cluster,
            waiting,
            profiles,
            extenders,
            start: 0,
        }
    }

    pub fn apply(&mut self, change: Change) -> serde_json::Result<()> {
        fn typed<Object: DeserializeOwned>(
            object: Option<Value>,
        ) -> serde_json::Result<Option<Arc<Object>>> {
            object
                .map(keelson_client::codecs::from_value)
                .transpose()
                .map(|object| object.map(Arc::new))
        }
        let (kind, key, object) = match change {
            Change::Remove {
                kind,
                namespace,
                name,
            } => (kind, ObjectKey::new(&namespace, &name), None),
            Change::Put(object) => {
                let text = |pointer: &str| {
                    object
                        .pointer(pointer)
                        .and_then(Value::as_str)
                        .unwrap_or_default()
                };
                let key = ObjectKey::new(text("/metadata/namespace"), text("/metadata/name"));
                (text("/kind").to_owned(), key, Some(object))
            }
        };
        let cluster = &mut self.cluster;
        match kind.as_str() {
            "Pod" => self.set_pod(&key, typed(object)?),
            "Node" => match typed(object)? {
                Some(node) => drop(cluster.set_node(node)),
                None => cluster.remove_node(&key.name),
            },
            "Namespace" => {
                let labels = typed::<Namespace>(object)?
                    .map(|it| it.metadata.labels.clone().unwrap_or_default());
                cluster.set_namespace(&key.name, labels);
            }
            "PersistentVolumeClaim" => cluster.storage.set_claim(&key, typed(object)?),
            "PersistentVolume" => drop(cluster.storage.set_volume(&key.name, typed(object)?)),
            "StorageClass" => cluster.storage.set_class(&key.name, typed(object)?),
            _ => {}
        }
        Ok(())
    }

    fn set_pod(&mut self, key: &ObjectKey, pod: Option<Arc<Pod>>) {
        self.cluster.remove_pod(key);
        self.waiting.retain(|waiting| waiting.pod.key != *key);
        let Some(pod) = pod.filter(|pod| !pod.is_finished()).map(PodInfo::new) else {
            return;
        };
        if pod.node_name().is_some() {
            self.cluster.set_pod(Arc::new(pod));
            return;
        }
        let pod = match self.profiles.get(pod.scheduler_name()) {
            Some(profile) => pod.under(profile).with_classes(&self.cluster.devices),
            None => pod,
        };
        self.waiting.push(Waiting {
            pod: Arc::new(pod),
            outcome: None,
        });
    }

    /// Decides for the waiting pods, the most important first, until a whole pass places none: one
    /// pod may wait for another.
    pub fn settle(&mut self) -> Result<Vec<Decision>, String> {
        let began = Instant::now();
        self.waiting
            .sort_by_key(|waiting| Reverse(waiting.pod.priority));
        let mut decisions = Vec::new();
        loop {
            let mut unplaced = Vec::new();
            let before = decisions.len();
            for waiting in std::mem::take(&mut self.waiting) {
                if began.elapsed() > MAX_ROUND_TIME {
                    return Err(format!(
                        "so many pods take more than {} s to place",
                        MAX_ROUND_TIME.as_secs()
                    ));
                }
                match self.decide(&waiting.pod) {
                    outcome @ Outcome::Placed { .. } => decisions.push(Decision {
                        pod: key(&waiting.pod),
                        outcome,
                    }),
                    outcome => unplaced.push((waiting, outcome)),
                }
            }
            self.cluster.take_pod_changes();
            if decisions.len() > before {
                self.waiting = unplaced.into_iter().map(|(waiting, _)| waiting).collect();
                continue;
            }
            for (
                Waiting {
                    pod,
                    outcome: reported,
                },
                outcome,
            ) in unplaced
            {
                if reported.as_ref() != Some(&outcome) {
                    decisions.push(Decision {
                        pod: key(&pod),
                        outcome: outcome.clone(),
                    });
                }
                self.waiting.push(Waiting {
                    pod,
                    outcome: Some(outcome),
                });
            }
            return Ok(decisions);
        }
    }

    fn decide(&mut self, pod: &Arc<PodInfo>) -> Outcome {
        if self.profiles.get(pod.scheduler_name()).is_none() {
            return Outcome::Unknown(format!("the scheduler {}", pod.scheduler_name()));
        }
        if let Some(gate) = pod.spec().scheduling_gates.iter().flatten().next() {
            return Outcome::Unknown(format!("the owner of the scheduling gate {}", gate.name));
        }
        let nodes = self.cluster.node_count();
        let start = self.start;
        self.start = start.wrapping_add(feasible_nodes_to_find(nodes, pod.profile().enough) + 1);
        let (node, equals, victims) = match filter_and_score(&self.cluster, pod, start) {
            Ok(choices) => {
                let mut equals = 0;
                let first = |among: usize| {
                    equals = among - 1;
                    0
                };
                (
                    best(&choices, first)
                        .map(|node| node.name().to_owned())
                        .unwrap_or_default(),
                    equals,
                    Vec::new(),
                )
            }
            Err(rejections) => match make_room(&self.cluster, pod, &rejections) {
                Ok(candidate) => (candidate.node, 0, candidate.victims),
                Err(_) => return Outcome::Unfit(rejections.summary(nodes).1),
            },
        };
        // An extender may be slow, and may count what it is asked.
        if self
            .extenders
            .iter()
            .any(|extender| extender.is_concerned(pod))
        {
            return Outcome::Unknown("a scheduler extender".to_owned());
        }
        victims
            .iter()
            .for_each(|victim| drop(self.cluster.remove_pod(&victim.key)));
        let plan = volumes::plan(&self.cluster, pod, &node);
        for (claim, volume) in &plan.bindings {
            self.cluster.storage.promise(
                volume.metadata.name.as_deref().unwrap_or_default(),
                &claim.key(),
            );
        }
        plan.provisions
            .iter()
            .for_each(|claim| self.cluster.storage.place(&claim.key(), &node));
        self.cluster.assume(pod.clone(), &node);
        Outcome::Placed {
            node,
            equals,
            victims: victims.iter().map(|victim| key(victim)).collect(),
        }
    }
}

fn key(pod: &PodInfo) -> PodKey {
    PodKey {
        namespace: pod.key.namespace.to_string(),
        name: pod.key.name.to_string(),
    }
}
