//! A pod can ask for the devices of a DeviceClass by a ResourceClaim or by an extended resource
//! (KEP-5004). A quota on either name counts both, so a claim also uses the extended resources of
//! its classes.

use apiserver_cluster::Cluster;
use apiserver_registry::Kind;
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::Fields;
use jiff::Timestamp;
use keelson_formats::quantity::Quantity;
use serde_json::Value;

use super::usage::{self, CLASS_RESOURCE, DEVICES_OF_CLASS, Measure};

const GROUP: &str = "resource.k8s.io";
/// The scheduler marks the claim that it creates for a pod's extended resources.
const FOR_EXTENDED_RESOURCES: &str = "resource.kubernetes.io/extended-resource-claim";

/// Returns what [`usage::of`] does, and for a ResourceClaim also the extended resources that it
/// stands for.
pub fn usage_in(
    cluster: &Cluster,
    kind: &Kind,
    measure: Measure,
    object: &Value,
    now: Timestamp,
) -> Amounts {
    let mut used = usage::of(kind, measure, object, now);
    if measure != Measure::ResourceClaims {
        return used;
    }
    let mut extended = Amounts::new();
    for (name, count) in &used {
        let Some(class) = name.strip_suffix(DEVICES_OF_CLASS) else {
            continue;
        };
        extended.insert(format!("requests.{CLASS_RESOURCE}{class}"), *count);
        let class = cluster
            .cached(GROUP, "deviceclasses", "", class)
            .and_then(|class| class.value().ok());
        if let Some(resource) = class
            .unwrap_or_default()
            .at(&["spec", "extendedResourceName"])
            .as_str()
        {
            *extended.entry(format!("requests.{resource}")).or_default() += *count;
        }
    }
    let paid =
        paying_pod(cluster, object).map(|pod| amounts::effective(pod.sub("spec"), "requests"));
    for (resource, count) in paid.into_iter().flatten() {
        extended
            .entry(format!("requests.{resource}"))
            .and_modify(|left| *left -= count);
    }
    used.extend(
        extended
            .into_iter()
            .filter(|(_, count)| *count > Quantity::ZERO),
    );
    used
}

/// Returns the pod that has paid for this claim's devices already. Anybody can write the
/// annotation, so a pod pays for only one claim: the one that its status names, and until then the
/// oldest.
fn paying_pod(cluster: &Cluster, claim: &Value) -> Option<Value> {
    let (owner, metadata) = (owning_pod(claim)?, claim.sub("metadata"));
    let (namespace, name) = (metadata.text("namespace"), metadata.text("name"));
    let pod = cluster
        .cached("", "pods", namespace, owner.text("name"))?
        .value()
        .ok()?;
    if pod.sub("metadata").text("uid") != owner.text("uid")
        || usage::is_over(&pod, Timestamp::now())
    {
        return None;
    }
    if let Some(named) = pod
        .at(&["status", "extendedResourceClaimStatus", "resourceClaimName"])
        .as_str()
    {
        return (named == name).then_some(pod);
    }
    let is_new = cluster
        .cached(GROUP, "resourceclaims", namespace, name)
        .is_none();
    let rank = |claim: &Value| {
        ["creationTimestamp", "name"].map(|field| claim.sub("metadata").text(field).to_owned())
    };
    let comes_first = |other: Value| {
        owning_pod(&other).is_some_and(|its| its.text("uid") == owner.text("uid"))
            && (is_new || rank(&other) < rank(claim))
    };
    let claims = cluster.snapshot(GROUP, "resourceclaims")?;
    let has_rival = claims
        .in_namespace(namespace)
        .filter_map(|other| other.value().ok())
        .any(comes_first);
    (!has_rival).then_some(pod)
}

/// Returns the reference to the pod for whose extended resources the claim says that it was
/// created.
fn owning_pod(claim: &Value) -> Option<&Value> {
    let metadata = claim.sub("metadata");
    let owner = metadata
        .items("ownerReferences")
        .iter()
        .find(|owner| owner.flag("controller") == Some(true))?;
    (metadata.at(&["annotations", FOR_EXTENDED_RESOURCES]) == "true" && owner.text("kind") == "Pod")
        .then_some(owner)
}
