//! The versions that this server has itself are listed as APIServices, as upstream lists them.

use std::collections::BTreeMap;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use apiserver_validation::fields::Fields;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::{GROUP, RESOURCE};

const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
/// The order of groups in discovery: upstream's numbers.
const PRIORITIES: &[(&str, i64)] = &[
    ("", 18_000),
    (GROUP, 18_000),
    ("apps", 17_800),
    ("events.k8s.io", 17_750),
    ("authentication.k8s.io", 17_700),
    ("authorization.k8s.io", 17_600),
    ("autoscaling", 17_500),
    ("batch", 17_400),
    ("certificates.k8s.io", 17_300),
    ("networking.k8s.io", 17_200),
    ("policy", 17_100),
    ("rbac.authorization.k8s.io", 17_000),
    ("storage.k8s.io", 16_800),
    ("admissionregistration.k8s.io", 16_700),
    ("apiextensions.k8s.io", 16_700),
    ("scheduling.k8s.io", 16_600),
    ("coordination.k8s.io", 16_500),
    ("node.k8s.io", 16_300),
    ("discovery.k8s.io", 16_200),
    ("flowcontrol.apiserver.k8s.io", 16_100),
    ("internal.apiserver.k8s.io", 16_000),
    ("resource.k8s.io", 15_900),
    ("storagemigration.k8s.io", 15_800),
];
/// The discovery priorities of a custom group, and of its versions.
const CUSTOM: (i64, i64) = (1_000, 100);

fn known(group: &str) -> Option<i64> {
    PRIORITIES
        .iter()
        .find(|(name, _)| *name == group)
        .map(|(_, priority)| *priority)
}

/// Returns the priorities of a group that this server serves itself, and of one of its versions.
/// Higher ones come first in discovery.
pub fn priorities(group: &str, version: &str) -> (i64, i64) {
    let of_version = match (group, version) {
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io", "v1") => 21,
        (_, version) if version.contains("alpha") => 9,
        (_, version) if version.contains("beta") => 12,
        _ => 15,
    };
    known(group).map_or(CUSTOM, |priority| (priority, of_version))
}

fn wanted(group: &str, version: &str) -> Value {
    let managed = if known(group).is_some() {
        "onstart"
    } else {
        "true"
    };
    let (group_priority, version_priority) = priorities(group, version);
    let mut spec = json!({ "version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority });
    if !group.is_empty() {
        spec["group"] = group.into();
    }
    json!({ "metadata": { "name": format!("{version}.{group}"), "labels": { MANAGED: managed } }, "spec": spec })
}

/// Makes what is missing, and removes what stands for versions that are served no more.
pub async fn list(cluster: &Cluster) -> Result<(), StatusError> {
    let Some(kind) = cluster.registry().served_resource(GROUP, RESOURCE) else {
        return Ok(());
    };
    let present = cluster.cache().snapshot(&kind);
    // Another server may have listed a custom version already that this one only begins to serve.
    cluster.kinds_settled().await;
    let kinds = cluster.registry().present();
    // APIServices themselves are told of by the aggregator. The name for metrics stays free, or
    // metrics-server could not be installed.
    let served = kinds
        .iter()
        .filter(|kind| kind.group != GROUP && kind.group != "metrics.k8s.io");
    let served: BTreeMap<String, Value> = served
        .map(|kind| {
            (
                format!("{}.{}", kind.version, kind.group),
                wanted(&kind.group, &kind.version),
            )
        })
        .collect();
    for (name, object) in &served {
        if present.get(name).is_none() {
            match cluster
                .call(Request::to_create(&kind, "", name, object))
                .await
            {
                Err(error) if !error.is_already_exists() => return Err(error),
                _ => {}
            }
        }
    }
    for entry in present
        .iter()
        .filter(|entry| !served.contains_key(entry.name()))
    {
        let object = entry.value()?;
        if object.at(&["metadata", "labels"]).present(MANAGED)
            && object.at(&["spec", "service"]).is_null()
        {
            match cluster
                .call(Request::own(Verb::Delete, &kind, "", entry.name()))
                .await
            {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_upstreams_names_and_priorities() {
        let priorities = |object: &Value| {
            let spec = object.sub("spec");
            (
                spec.int("groupPriorityMinimum"),
                spec.int("versionPriority"),
            )
        };
        let core = wanted("", "v1");
        assert_eq!(
            (core["metadata"]["name"].as_str(), priorities(&core)),
            (Some("v1."), (Some(18_000), Some(1)))
        );
        let apps = wanted("apps", "v1");
        assert_eq!(
            (apps["metadata"]["name"].as_str(), priorities(&apps)),
            (Some("v1.apps"), (Some(17_800), Some(15)))
        );
        let custom = wanted("example.com", "v1");
        assert_eq!(
            (priorities(&custom), &custom["metadata"]["labels"][MANAGED]),
            ((Some(1_000), Some(100)), &json!("true"))
        );
    }
}
