//! The tokens that an agent may request: bound to a pod of its node, and for an audience that this
//! pod asks for.

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::Cluster;
use apiserver_pipeline::Attributes;
use apiserver_validation::fields::Fields;
use apiserver_validation::pods::references;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::existing;
use crate::forbidden;

/// Allows further audiences, which stand in the place of the resource (KEP-4412).
const AUDIENCE_VERB: &str = "request-serviceaccounts-token-audience";

pub(super) async fn admit(attributes: &Attributes<'_>, node: &str) -> Result<(), StatusError> {
    let reference = attributes.object.at(&["spec", "boundObjectRef"]);
    let (name, uid) = (reference.text("name"), reference.text("uid"));
    if reference.text("apiVersion") != "v1" || reference.text("kind") != "Pod" || name.is_empty() {
        return Err(forbidden(
            attributes,
            "node requested token not bound to a pod",
        ));
    }
    if uid.is_empty() {
        return Err(forbidden(
            attributes,
            "node requested token with a pod binding without a uid",
        ));
    }
    let pod = existing(attributes, "pods", attributes.namespace, name).await?;
    if meta::uid(&pod) != uid {
        let why = format!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        );
        return Err(forbidden(attributes, why));
    }
    if pod.sub("spec").text("nodeName") != node {
        return Err(forbidden(
            attributes,
            "node requested token bound to a pod scheduled on a different node",
        ));
    }
    admit_audience(attributes, &pod).await
}

async fn admit_audience(attributes: &Attributes<'_>, pod: &Value) -> Result<(), StatusError> {
    let requested: Vec<&str> = attributes.object.sub("spec").strings("audiences").collect();
    // A request without audiences has been given the API's own by now, and a pod asks for those
    // with the empty audience.
    let is_default =
        requested.is_empty() || requested == attributes.cluster.settings().api_audiences;
    let spellings: Vec<&str> = match requested[..] {
        [only] if is_default => vec!["", only],
        _ if is_default => vec![""],
        [only] => vec![only],
        _ => {
            return Err(forbidden(
                attributes,
                "node may only request 0 or 1 audiences",
            ));
        }
    };
    if pod_asks_for(attributes.cluster, pod, &spellings).await? {
        return Ok(());
    }
    for resource in spellings.iter().copied() {
        let info = RequestInfo {
            verb: AUDIENCE_VERB,
            resource,
            subresource: "",
            ..attributes.request.info()
        };
        if attributes
            .cluster
            .evaluate(attributes.user, &info)
            .await
            .is_allowed()
        {
            return Ok(());
        }
    }
    let (audience, user) = (spellings[0], &attributes.user.name);
    let why = format!(
        "audience {audience:?} not found in pod spec volume, {user} is not authorized to request tokens for this audience"
    );
    Err(forbidden(attributes, why))
}

/// Returns true if the pod requests a token for one of the audiences: in a projected volume, or
/// through the `tokenRequests` of the CSI driver of one of its volumes.
async fn pod_asks_for(
    cluster: &Cluster,
    pod: &Value,
    audiences: &[&str],
) -> Result<bool, StatusError> {
    let is_asked =
        |request: &Value| request.is_object() && audiences.contains(&request.text("audience"));
    let volumes = pod.sub("spec").items("volumes");
    let projects = |source: &Value| is_asked(source.sub("serviceAccountToken"));
    if volumes.iter().any(|volume| {
        volume
            .sub("projected")
            .items("sources")
            .iter()
            .any(projects)
    }) {
        return Ok(true);
    }
    for volume in volumes {
        let source = match references::claim(pod, volume) {
            Some(claim) => {
                let claim = spec_of(
                    cluster,
                    "",
                    "persistentvolumeclaims",
                    meta::namespace(pod),
                    &claim,
                )
                .await?;
                spec_of(
                    cluster,
                    "",
                    "persistentvolumes",
                    "",
                    claim.text("volumeName"),
                )
                .await?
            }
            None => volume.clone(),
        };
        let driver = spec_of(
            cluster,
            "storage.k8s.io",
            "csidrivers",
            "",
            source.sub("csi").text("driver"),
        )
        .await?;
        if driver.items("tokenRequests").iter().any(is_asked) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Null if there is no such object.
async fn spec_of(
    cluster: &Cluster,
    group: &str,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Result<Value, StatusError> {
    if name.is_empty() {
        return Ok(Value::Null);
    }
    match cluster.find(group, resource, namespace, name).await? {
        Some(entry) => Ok(entry.value()?.sub("spec").clone()),
        None => Ok(Value::Null),
    }
}
