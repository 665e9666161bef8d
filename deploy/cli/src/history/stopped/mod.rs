//! Keeps the copy of a namespace from running until the user starts it.
//!
//! A ResourceQuota that admits no pod is what stops the copy, whichever controller or operator
//! would create the pod. It is created first, and is in force before anything else is created. The
//! objects in [`SWITCHES`] are also switched off, because their controllers would meanwhile count
//! deadlines, and derive objects from settings that the user has yet to correct. A pod without a
//! controller cannot exist under the quota, and waits as a PodTemplate.

mod start;

use std::time::Duration;

use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result, retry};
use reqwest::Method;
use serde_json::{Value, json};
pub use start::start_namespace;

use super::named::Named;

/// The name of the ResourceQuota.
const QUOTA: &str = "keelson-stopped-copy";
/// The annotation of an object that was switched off, and of a PodTemplate that stands for a pod.
const STOPPED: &str = "keelson.dev/stopped";
/// The group and the resource of each kind that can be switched off, with the field of its spec
/// that does so.
const SWITCHES: [(&str, &str, &str); 3] = [
    ("apps", "deployments", "paused"),
    ("batch", "jobs", "suspend"),
    ("batch", "cronjobs", "suspend"),
];
const MAX_NAME_LENGTH: usize = 253;
const QUOTA_TIMEOUT: Duration = Duration::from_secs(60);
const QUOTA_POLL: Duration = Duration::from_millis(100);

pub fn is_quota(named: &Named) -> bool {
    named.is("", "resourcequotas") && named.name == QUOTA
}

fn quota_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/resourcequotas/{QUOTA}")
}

/// Changes the objects of a namespace so that they run nothing, and adds the quota.
pub fn stop(namespace: &str, objects: &mut Vec<(Named, Value)>) {
    objects.retain(|(named, _)| !is_quota(named));
    for (named, object) in objects.iter_mut() {
        let switch = SWITCHES
            .iter()
            .find(|(group, resource, _)| named.is(group, resource));
        // What was switched off in the original gets no annotation, and so stays off.
        if let Some((.., field)) = switch.filter(|(.., field)| object["spec"][field] != true) {
            object["spec"][field] = true.into();
            meta::set_annotation(object, STOPPED, "true");
        } else if named.is("", "pods") {
            *object = template_of(object);
            (named.resource, named.name) =
                ("podtemplates".to_owned(), meta::name(object).to_owned());
        }
    }
    let named = Named {
        resource: "resourcequotas".into(),
        namespace: namespace.into(),
        name: QUOTA.into(),
        ..Named::default()
    };
    let metadata = json!({"name": QUOTA, "namespace": namespace});
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": {"hard": {"pods": "0"}}});
    objects.push((named, quota));
}

/// Returns the PodTemplate that stands for a pod. Unlike the pod, it can be edited.
fn template_of(pod: &Value) -> Value {
    let mut template = json!({"metadata": {}, "spec": pod["spec"]});
    for field in ["name", "labels", "annotations"] {
        template["metadata"][field] = pod["metadata"][field].clone();
    }
    super::revive::remove(&mut template, "/spec", &["nodeName", "ephemeralContainers"]);
    let name =
        Some(format!("stopped-{}", meta::name(pod))).filter(|name| name.len() <= MAX_NAME_LENGTH);
    let metadata = json!({
        "name": name.as_deref().unwrap_or(meta::name(pod)),
        "namespace": meta::namespace(pod),
        "annotations": {STOPPED: "true"},
        "ownerReferences": meta::owner_references(pod),
    });
    json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": metadata, "template": template})
}

/// Waits until the API server enforces the quota, which it does once the controller has written the
/// quota's status.
pub async fn await_quota(remote: &Remote, namespace: &str) -> Result<()> {
    let pods = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let probe = json!({"metadata": {"generateName": "probe-"}, "spec": {"containers": [{"name": "probe", "image": "probe"}]}});
    let is_enforced = async || {
        let quota: Value = remote.get(&quota_path(namespace)).await?;
        if quota["status"]["hard"]["pods"] != "0" {
            return Err(Error::new("its controller has not counted it"));
        }
        match remote
            .call::<Value>(Method::POST, &pods, Some(&probe))
            .await
        {
            Ok(_) => Err(Error::new("the API server still admits pods")),
            Err(_) => Ok(()),
        }
    };
    retry(QUOTA_TIMEOUT, QUOTA_POLL, is_enforced).await.map_err(|error| {
        Error::tried(format!("stop the namespace {namespace} with the ResourceQuota {QUOTA}"), error).hint(
            "no workload was created; make sure that the controllers run and that the admission plugin ResourceQuota is on, \
             and run the command again",
        )
    })
}
