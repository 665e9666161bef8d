//! A pod, reduced once to what decides where it may run.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::NodeSelector;
use keelson_client::labels::selector;
use keelson_client::storage::ephemeral_claim;
use keelson_client::{Cached, ObjectKey};
use keelson_objects::names;
use keelson_objects::selector::label::Selector;
use tokio::time::Instant;

use super::affinity::{preferred, required};
use super::topology::domains;
use super::{AffinityTerm, Devices, Domain, Pod, PodSpec, Resources, Topology, WeightedTerm};
use crate::profile::{DEFAULT_NAME, Profile};

/// The name of a claim for extended resources has at most 63 characters: a base, a hyphen and a
/// suffix.
const MAX_CLAIM_BASE: usize = 57;
const CLAIM_SUFFIX: usize = 5;

/// A port on the host that only one pod can have.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct HostPort {
    pub ip: String,
    pub protocol: String,
    pub port: i32,
}

impl HostPort {
    const ANY: &str = "0.0.0.0";

    /// All addresses conflict with each of them.
    pub fn conflicts(&self, other: &HostPort) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || self.ip == Self::ANY || other.ip == Self::ANY)
    }
}

/// How evenly matching pods are to be spread over the values of a node label.
#[derive(Clone, Debug)]
pub struct SpreadConstraint {
    pub topology_key: String,
    pub max_skew: i64,
    pub min_domains: usize,
    pub required: bool,
    pub selector: Selector,
    /// Nodes that the pod's own node affinity rules out do not count (the default).
    pub honors_affinity: bool,
    /// Nodes with taints that the pod does not tolerate do not count.
    pub honors_taints: bool,
}

/// When a pod's first attempt began, and its present one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Began {
    pub first: Instant,
    pub last: Instant,
}

/// A pod with what follows from its spec.
#[derive(Debug)]
pub struct PodInfo {
    pub pod: Arc<Pod>,
    pub key: ObjectKey,
    pub requests: Resources,
    /// The requests with a floor, for scores.
    pub score_requests: Resources,
    pub host_ports: Vec<HostPort>,
    pub priority: i32,
    pub node_selector: Vec<(Topology, Domain)>,
    pub affinity: Vec<AffinityTerm>,
    pub anti_affinity: Vec<AffinityTerm>,
    /// Preferred terms; those of anti-affinity have a negative weight.
    pub preferred_affinity: Vec<WeightedTerm>,
    pub spread: Vec<SpreadConstraint>,
    /// The claims behind its volumes, and whether they are made for it.
    pub claims: Vec<(ObjectKey, bool)>,
    /// Only of pods that this scheduler is to place.
    profile: Option<Arc<Profile>>,
    /// The extended resources of a waiting pod that a DeviceClass provides, each with the name of
    /// that class.
    device_classes: Box<[(String, String)]>,
    /// It stands for the pod that would replace a bound one, and so does not have that pod's claim
    /// for extended resources.
    pub(crate) is_successor: bool,
    /// When the pod's scheduling attempts began. It is set once the pod has left the queue to be
    /// bound.
    pub(crate) began: OnceLock<Began>,
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> PodInfo {
        let spec = &pod.spec;
        let affinity = spec.affinity.as_ref();
        let towards = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let away = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let mut preferred_affinity = Vec::new();
        if let Some(towards) = towards {
            let terms = towards
                .preferred_during_scheduling_ignored_during_execution
                .as_ref();
            preferred_affinity.extend(preferred(&pod, terms, 1));
        }
        if let Some(away) = away {
            let terms = away
                .preferred_during_scheduling_ignored_during_execution
                .as_ref();
            preferred_affinity.extend(preferred(&pod, terms, -1));
        }
        let required_terms = |terms| required(&pod, terms);
        let [requests, score_requests] = pod.requests();
        PodInfo {
            key: pod.key(),
            requests,
            score_requests,
            host_ports: host_ports(spec),
            node_selector: domains(spec.node_selector.as_ref()),
            priority: spec.priority.unwrap_or_default(),
            affinity: towards.map_or_else(Vec::new, |terms| {
                required_terms(
                    terms
                        .required_during_scheduling_ignored_during_execution
                        .as_ref(),
                )
            }),
            anti_affinity: away.map_or_else(Vec::new, |terms| {
                required_terms(
                    terms
                        .required_during_scheduling_ignored_during_execution
                        .as_ref(),
                )
            }),
            preferred_affinity,
            spread: spread(&pod, spec),
            claims: claims(&pod),
            profile: None,
            is_successor: false,
            device_classes: Box::default(),
            began: OnceLock::new(),
            pod,
        }
    }

    /// The pod as one that gets its node by these rules.
    #[must_use]
    pub fn under(mut self, profile: &Arc<Profile>) -> PodInfo {
        self.requests
            .scalars
            .retain(|name, _| !profile.ignores(name));
        self.profile = Some(profile.clone());
        self
    }

    /// Looks up the DeviceClasses that provide the pod's extended resources.
    #[must_use]
    pub(crate) fn with_classes(mut self, devices: &Devices) -> PodInfo {
        let asked = self
            .requests
            .scalars
            .iter()
            .filter(|(_, count)| **count > 0);
        self.device_classes = asked
            .filter_map(|(name, _)| Some((name.clone(), devices.class_for(name)?.clone())))
            .collect();
        self
    }

    pub(crate) fn device_classes(&self) -> &[(String, String)] {
        &self.device_classes
    }

    /// Returns the key of the ResourceClaim for its extended resources, if it requests any. The
    /// name follows from the pod, so a repeated attempt cannot create a second claim.
    pub(crate) fn extended_claim(&self) -> Option<ObjectKey> {
        self.requests
            .scalars
            .keys()
            .find(|name| name.contains('/'))?;
        let base: String = self
            .key
            .name
            .chars()
            .chain("-extended-resources".chars())
            .take(MAX_CLAIM_BASE)
            .collect();
        let suffix = names::safe_encode(
            &self
                .uid()
                .chars()
                .rev()
                .take(CLAIM_SUFFIX)
                .collect::<String>(),
        );
        Some(ObjectKey::new(
            &self.key.namespace,
            &format!("{}-{suffix}", base.trim_end_matches('.')),
        ))
    }

    pub fn profile(&self) -> &Profile {
        self.profile.as_deref().unwrap_or_else(|| Profile::usual())
    }

    pub fn scheduler_name(&self) -> &str {
        self.spec()
            .scheduler_name
            .as_deref()
            .unwrap_or(DEFAULT_NAME)
    }

    pub fn spec(&self) -> &PodSpec {
        &self.pod.spec
    }

    /// Its `spec.resourceClaims`, until it has its node.
    pub(crate) fn resource_claims(&self) -> &[keelson_client::resource_claims::Reference] {
        &self.pod.resource_claims
    }

    /// The required one.
    pub fn node_affinity(&self) -> Option<&NodeSelector> {
        self.spec()
            .affinity
            .as_ref()?
            .node_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    }

    pub fn labels(&self) -> &BTreeMap<String, String> {
        self.pod.labels()
    }

    pub fn uid(&self) -> &str {
        self.pod.uid()
    }

    /// The node that the pod is bound to.
    pub fn node_name(&self) -> Option<&str> {
        self.spec()
            .node_name
            .as_deref()
            .filter(|name| !name.is_empty())
    }

    pub fn is_terminating(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }

    /// The uid of the owner that manages the pod.
    pub fn controller(&self) -> Option<&str> {
        let owners = self.pod.metadata.owner_references.iter().flatten();
        owners
            .filter(|owner| owner.controller == Some(true))
            .map(|owner| owner.uid.as_str())
            .next()
    }

    pub fn can_preempt(&self) -> bool {
        self.spec().preemption_policy.as_deref() != Some("Never")
    }
}

fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars =
        sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports = spec
        .containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.iter().flatten());
    let used = ports.filter_map(|port| {
        let number = port.host_port.filter(|number| *number > 0)?;
        let text = |value: &Option<String>, default: &str| {
            value
                .clone()
                .filter(|value| !value.is_empty())
                .unwrap_or_else(|| default.to_owned())
        };
        Some(HostPort {
            ip: text(&port.host_ip, HostPort::ANY),
            protocol: text(&port.protocol, "TCP"),
            port: number,
        })
    });
    used.collect()
}

fn claims(pod: &Pod) -> Vec<(ObjectKey, bool)> {
    let key = pod.key();
    let claims =
        pod.spec
            .volumes
            .iter()
            .filter_map(|volume| match &volume.persistent_volume_claim {
                Some(source) => Some((ObjectKey::new(&key.namespace, &source.claim_name), false)),
                None => volume.ephemeral.map(|_| {
                    (
                        ObjectKey::new(&key.namespace, &ephemeral_claim(&key.name, &volume.name)),
                        true,
                    )
                }),
            });
    claims.collect()
}

fn spread(pod: &Pod, spec: &PodSpec) -> Vec<SpreadConstraint> {
    let constraints = spec.topology_spread_constraints.iter().flatten();
    let constraint = |constraint: &k8s_openapi::api::core::v1::TopologySpreadConstraint| {
        let mut of = constraint.label_selector.clone();
        // Keys whose value the incoming pod dictates (KEP-3243).
        for key in constraint.match_label_keys.iter().flatten() {
            let value = pod.labels().get(key);
            if let (Some(selector), Some(value)) = (&mut of, value) {
                selector
                    .match_labels
                    .get_or_insert_default()
                    .insert(key.clone(), value.clone());
            }
        }
        SpreadConstraint {
            topology_key: constraint.topology_key.clone(),
            max_skew: i64::from(constraint.max_skew),
            min_domains: usize::try_from(constraint.min_domains.unwrap_or(1)).unwrap_or(1),
            required: constraint.when_unsatisfiable == "DoNotSchedule",
            selector: selector(of.as_ref()),
            honors_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honors_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    };
    constraints.map(constraint).collect()
}
