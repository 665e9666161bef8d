//! Writes the condition that says whether a pod has fast failover. Each write fails if the pod has
//! changed meanwhile.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Error, Patch};
use keelson_fencing::LeaseId;
use keelson_fencing::binding::Binding;
use keelson_objects::fencing::{CONDITION, REQUEST};
use nodeagent_pods::context::Context;
use nodeagent_resources::events::PodEvents;
use nodeagent_resources::spec;
use serde_json::json;

pub async fn bind(context: &Context, pod: &Pod, id: LeaseId) -> Result<(), Error> {
    let message = "The pod runs only while its node reaches a majority of the store's voters";
    write(context, pod, "True", &Binding::reason(id), message).await
}

pub async fn unbind(context: &Context, pod: &Pod) -> Result<(), Error> {
    let (reason, cause) = match spec::annotation(pod, REQUEST) {
        None | Some("false") => return write(context, pod, "False", "NotRequested", "").await,
        Some("true") if context.autonomy.is_some() => (
            "AutonomousNode",
            "the node is autonomous, and keeps its pods while it is cut off",
        ),
        Some("true") => (
            "TooFewVoters",
            "the store needs three voters on different machines; join servers or a witness",
        ),
        Some(_) => ("InvalidRequest", "its value must be \"true\" or \"false\""),
    };
    let message = format!("{REQUEST} has no effect: {cause}");
    // The warning comes first, because a write whose response is lost is not repeated.
    PodEvents::new(&context.recorder, pod).pod_warning("NoFastFailover", &message);
    write(context, pod, "False", reason, &message).await
}

async fn write(
    context: &Context,
    pod: &Pod,
    status: &str,
    reason: &str,
    message: &str,
) -> Result<(), Error> {
    let now = Time(Timestamp::now());
    let condition = json!({"type": CONDITION, "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    let patch = json!({"metadata": {"resourceVersion": spec::version(pod)}, "status": {"conditions": [condition]}});
    let pods = context.client.namespaced::<Pod>(spec::namespace(pod));
    pods.patch_status(spec::name(pod), &Patch::Strategic(patch))
        .await
        .map(drop)
}
