//! From an object of the history to one that can be written again, without I/O.

use std::collections::HashSet;

use keelson_objects::{keys, meta};
use keelson_volumes::image;
use keelson_volumes::standby::SET_ASIDE;
use keelson_volumes::storage::kept::UNDELETED_FROM;
use keelson_volumes::storage::{BETA_PROVISIONER, PROVISIONER, sized, snapshots};
use serde_json::Value;

use super::named::Named;

/// What the server sets, and refuses or ignores in a new object.
const SERVERS_OWN: [&str; 7] = [
    "uid",
    "resourceVersion",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "managedFields",
];
/// What binds a claim to its volume, what Deployments count their rollouts by, and the
/// configuration that a workload last saw.
const CONTROLLERS_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "deployment.kubernetes.io/revision",
    keys::CONFIG_SEEN,
];
/// These belong to one moment of a sized claim. A request for a rollback that came back would
/// discard data a second time.
const SIZED_CLAIM_ANNOTATIONS: [&str; 3] = [
    sized::ROLL_BACK_TO,
    sized::OPERATION_FAILURE,
    sized::SOURCE_NODE,
];
/// The annotations that never come back from the history.
const NOT_REVIVED: [&[&str]; 3] = [
    &CONTROLLERS_ANNOTATIONS,
    &SIZED_CLAIM_ANNOTATIONS,
    &image::ANNOTATIONS,
];
/// What others need to be there comes first. A new ResourceQuota admits nothing until it is
/// counted, so it comes after all.
const FIRST: [&str; 9] = [
    "limitranges",
    "serviceaccounts",
    "secrets",
    "configmaps",
    "roles",
    "rolebindings",
    "networkpolicies",
    "persistentvolumeclaims",
    "services",
];

pub fn remove(object: &mut Value, parent: &str, fields: &[&str]) {
    if let Some(map) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        map.retain(|name, _| !fields.contains(&name.as_str()));
    }
}

/// Makes it a new object. Returns what does not come back with it.
pub fn as_new(named: &Named, object: &mut Value) -> Vec<String> {
    if named.is("", "namespaces") {
        object["metadata"]["annotations"][UNDELETED_FROM] = meta::uid(object).into();
    }
    remove(object, "", &["status"]);
    remove(object, "/metadata", &SERVERS_OWN);
    remove(object, "/metadata/annotations", &NOT_REVIVED.concat());
    let note = match (named.group.as_str(), named.resource.as_str()) {
        ("", "pods") => {
            // A pod that its author had pinned to a node looks the same as one that was scheduled.
            remove(object, "/spec", &["nodeName", "ephemeralContainers"]);
            "it is scheduled and started again; its logs and the data of its emptyDir volumes do not come back"
        }
        ("", "persistentvolumes") => {
            remove(object, "/spec/claimRef", &["uid", "resourceVersion"]);
            "only the object comes back; if the volume's data was deleted with it, that does not"
        }
        ("", "serviceaccounts") if named.name != "default" => "its earlier tokens stay invalid",
        ("", "secrets") if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, "", &["data"]);
            remove(
                object,
                "/metadata/annotations",
                &["kubernetes.io/service-account.uid"],
            );
            "it gets a new token"
        }
        (snapshots::GROUP, "volumesnapshots") if is_of_claim(object) => {
            "it is taken anew, of the data that its claim has now"
        }
        ("", "nodes") => "it is ready only once its machine has joined again",
        ("batch", "jobs") => {
            if object["spec"]["manualSelector"] != true {
                let labels = ["controller-uid", "batch.kubernetes.io/controller-uid"];
                remove(object, "/spec", &["selector"]);
                remove(object, "/spec/template/metadata/labels", &labels);
                remove(object, "/metadata/labels", &labels);
            }
            "it runs again from its beginning"
        }
        _ => return Vec::new(),
    };
    vec![note.to_owned()]
}

/// Returns true if creating this VolumeSnapshot takes a snapshot, and does not name one that
/// exists.
fn is_of_claim(snapshot: &Value) -> bool {
    snapshot["spec"]["source"]["persistentVolumeClaimName"].is_string()
}

/// Gives up a Service's address and ports, which another one has taken meanwhile.
pub fn without_allocations(service: &mut Value) {
    if service["spec"]["clusterIP"] != "None" {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    remove(service, "/spec", &["healthCheckNodePort"]);
    for port in service
        .pointer_mut("/spec/ports")
        .and_then(Value::as_array_mut)
        .into_iter()
        .flatten()
    {
        remove(port, "", &["nodePort"]);
    }
}

/// The earlier revision as an update of the present one. What the cluster has assigned since stays.
pub fn as_update(named: &Named, mut earlier: Value, present: &Value) -> Value {
    let is_same_object = meta::uid(&earlier) == meta::uid(present);
    let mut keep = |parent: &str, fields: &[&str]| {
        remove(&mut earlier, parent, fields);
        for (name, value) in fields
            .iter()
            .filter_map(|name| Some((name, present.pointer(parent)?.get(name)?)))
        {
            let map = parent
                .split('/')
                .skip(1)
                .fold(&mut earlier, |within, step| &mut within[step]);
            map[name] = value.clone();
        }
    };
    keep("/metadata", &SERVERS_OWN);
    keep("/metadata", &["finalizers", "ownerReferences"]);
    keep("/metadata/annotations", &NOT_REVIVED.concat());
    keep("", &["status"]);
    match (named.group.as_str(), named.resource.as_str()) {
        ("", "pods") => keep("/spec", &["nodeName", "ephemeralContainers"]),
        ("", "namespaces") => keep("/metadata/annotations", &[UNDELETED_FROM]),
        ("", "nodes") => keep("/spec", &["podCIDR", "podCIDRs", "providerID"]),
        // Neither a conversion nor the growth of an image can be undone.
        ("", "persistentvolumeclaims") if is_same_object => {
            keep("/spec", &["volumeName", "storageClassName"]);
            keep("/metadata/annotations", &[PROVISIONER, BETA_PROVISIONER]);
        }
        ("", "persistentvolumes") if sized::is_image(present) => keep(
            "/spec",
            &["claimRef", "local", "capacity", "storageClassName"],
        ),
        ("", "persistentvolumeclaims") => keep("/spec", &["volumeName"]),
        ("", "persistentvolumes") => keep("/spec", &["claimRef"]),
        ("", "services") if present["spec"]["type"] != "ExternalName" => {
            keep("/spec", &["clusterIP", "clusterIPs"])
        }
        _ => {}
    }
    earlier
}

/// What becomes of an object that went with the one that is undeleted.
#[derive(Debug, PartialEq)]
pub enum Fate {
    Restored,
    /// A controller makes it again, or it was on its way out.
    Derived,
    /// The same, if the controller of a custom resource still runs.
    LeftToOperator,
    /// It would run a second time.
    Finished,
    /// It is a snapshot, whose data went with it. A new one would have the present data under the
    /// name of the earlier, or none.
    Snapshot,
}

pub fn fate(named: &Named, object: &Value) -> Fate {
    let controller = meta::controller(object);
    let is_custom = |owner: &Value| {
        meta::split_api_version(meta::api_version(owner))
            .0
            .contains('.')
    };
    let mut conditions = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    match (named.group.as_str(), named.resource.as_str()) {
        _ if meta::deletion_timestamp(object).is_some() => Fate::Derived,
        ("coordination.k8s.io", "leases") | ("storage.k8s.io", "csinodes") => Fate::Derived,
        ("", "configmaps") if named.name == "kube-root-ca.crt" => Fate::Derived,
        ("", "endpoints")
            if meta::label(object, "endpoints.kubernetes.io/managed-by").is_some() =>
        {
            Fate::Derived
        }
        ("", "pods")
        | ("batch", "jobs")
        | ("apps", "replicasets" | "controllerrevisions")
        | (_, "endpointslices" | "resourceclaims")
            if controller.is_some() =>
        {
            if controller.is_some_and(is_custom) {
                Fate::LeftToOperator
            } else {
                Fate::Derived
            }
        }
        ("", "persistentvolumeclaims")
            if controller.is_some_and(|owner| owner["kind"] == "Pod") =>
        {
            Fate::Derived
        }
        ("", "pods")
            if matches!(
                object["status"]["phase"].as_str(),
                Some("Succeeded" | "Failed")
            ) =>
        {
            Fate::Finished
        }
        ("batch", "jobs")
            if conditions.any(|it| {
                (it["type"] == "Complete" || it["type"] == "Failed") && it["status"] == "True"
            }) =>
        {
            Fate::Finished
        }
        (snapshots::GROUP, "volumesnapshots")
            if is_of_claim(object) || meta::label(object, SET_ASIDE).is_some() =>
        {
            Fate::Snapshot
        }
        _ => Fate::Restored,
    }
}

pub fn has_owner_among(object: &Value, uids: &HashSet<String>) -> bool {
    meta::owner_references(object)
        .iter()
        .any(|owner| owner["uid"].as_str().is_some_and(|uid| uids.contains(uid)))
}

/// Data has to be there before its owner is, whose controller would at once make up a new password
/// or ask for an empty volume.
pub fn precedes_owner(named: &Named, object: &Value, awaited: &HashSet<String>) -> bool {
    let holds_data = ["secrets", "configmaps", "persistentvolumeclaims"]
        .iter()
        .any(|resource| named.is("", resource));
    holds_data
        && object["type"] != "kubernetes.io/service-account-token"
        && has_owner_among(object, awaited)
}

/// Puts owners before what they own, and else what is needed before what needs it.
pub fn in_order(mut objects: Vec<(Named, Value)>) -> Vec<(Named, Value)> {
    let rank = |named: &Named| match FIRST
        .iter()
        .position(|resource| *resource == named.resource)
    {
        Some(rank) => rank,
        None => FIRST.len() + usize::from(named.is("", "resourcequotas")),
    };
    objects.sort_by_key(|(named, _)| rank(named));
    let mut ordered = Vec::new();
    while !objects.is_empty() {
        let waiting: HashSet<String> = objects
            .iter()
            .map(|(_, it)| meta::uid(it).to_owned())
            .collect();
        let (later, ready): (Vec<_>, Vec<_>) = objects
            .into_iter()
            .partition(|(_, it)| has_owner_among(it, &waiting));
        // Objects can own each other.
        if ready.is_empty() {
            ordered.extend(later);
            break;
        }
        ordered.extend(ready);
        objects = later;
    }
    ordered.sort_by_key(|(named, _)| named.is("", "resourcequotas"));
    ordered
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn named(group: &str, resource: &str, name: &str) -> Named {
        Named {
            group: group.into(),
            resource: resource.into(),
            namespace: "a".into(),
            name: name.into(),
        }
    }

    #[test]
    fn owners_come_first_and_a_quota_last() {
        let object = |resource: &str, name: &str, owner: &str| {
            (
                named("", resource, name),
                json!({ "metadata": { "uid": name, "ownerReferences": [{ "uid": owner }] } }),
            )
        };
        let objects = vec![
            object("resourcequotas", "quota", ""),
            object("secrets", "password", "database"),
            object("databases", "database", "elsewhere"),
            object("things", "circle", "circle"),
            object("configmaps", "settings", ""),
        ];
        let names: Vec<String> = in_order(objects)
            .into_iter()
            .map(|(named, _)| named.name)
            .collect();
        assert_eq!(
            names,
            ["settings", "database", "password", "circle", "quota"]
        );
    }

    #[test]
    fn a_job_gets_a_new_selector_and_does_not_run_twice_unasked() {
        let mut job = json!({
            "metadata": { "name": "j", "uid": "1", "labels": { "controller-uid": "1", "a": "b" } },
            "spec": { "selector": {}, "template": { "metadata": { "labels": { "batch.kubernetes.io/controller-uid": "1" } } } },
            "status": { "conditions": [{ "type": "Complete", "status": "True" }] },
        });
        assert_eq!(fate(&named("batch", "jobs", "j"), &job), Fate::Finished);
        as_new(&named("batch", "jobs", "j"), &mut job);
        let template = json!({ "metadata": { "labels": {} } });
        assert_eq!(
            job,
            json!({ "metadata": { "name": "j", "labels": { "a": "b" } }, "spec": { "template": template } })
        );
    }

    #[test]
    fn a_snapshot_is_not_offered_like_a_finished_job() {
        let of_claim = json!({ "spec": { "source": { "persistentVolumeClaimName": "data" } } });
        for snapshot in [
            of_claim,
            json!({ "metadata": { "labels": { SET_ASIDE: "true" } } }),
        ] {
            assert_eq!(
                fate(
                    &named(snapshots::GROUP, "volumesnapshots", "before"),
                    &snapshot
                ),
                Fate::Snapshot
            );
        }
    }

    #[test]
    fn a_rollback_is_not_repeated_and_a_conversion_not_undone() {
        let claim = |class: &str, annotations: Value| json!({ "metadata": { "uid": "1", "annotations": annotations }, "spec": { "storageClassName": class } });
        let (mut earlier, present) = (
            claim("standard", json!({ sized::ROLL_BACK_TO: "s" })),
            claim("sized", json!({})),
        );
        let named = named("", "persistentvolumeclaims", "c");
        assert_eq!(as_update(&named, earlier.clone(), &present), present);
        as_new(&named, &mut earlier);
        assert_eq!(meta::annotation(&earlier, sized::ROLL_BACK_TO), None);
    }

    #[test]
    fn a_revert_keeps_what_the_cluster_has_assigned() {
        let earlier = json!({ "metadata": { "uid": "1", "finalizers": ["old"] }, "spec": { "size": 1 }, "status": { "phase": "Pending" } });
        let metadata = json!({ "uid": "2", "resourceVersion": "9", "annotations": { "pv.kubernetes.io/bind-completed": "yes" } });
        let present = json!({ "metadata": metadata, "spec": { "size": 2, "volumeName": "v" }, "status": { "phase": "Bound" } });
        let mut expected = present.clone();
        expected["spec"]["size"] = 1.into();
        assert_eq!(
            as_update(&named("", "persistentvolumeclaims", "c"), earlier, &present),
            expected
        );
    }
}
