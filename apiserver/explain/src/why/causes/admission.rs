//! The causes for which the API server rejects or delays requests.

use keelson_process::terminal::quoted;

use super::words::{List, TELL_ADMINISTRATOR, Times, after, location};
use crate::objects::Ref;

const CHECK_SERVER: &str = "see the log of its server, and whether the API servers reach it";

causes! {
    enum AdmissionCause in Admission about this [];

    QuotaExceeded(workload: Ref, amounts: String) [InTemplate]:
        "{this} has no room for the pods of {workload}: exceeded quota, {amounts}",
        "raise the quota, lower the requests or replicas, or delete what is not needed";
    QuotaNeedsResources(workload: Ref, lack: String) [InTemplate]: "{this} rejects the pods of {workload}: they {lack}",
        "set these resources in each container, or give the namespace a LimitRange with defaults";
    PodSecurity(error: String): "Pod Security rejects the pods of {this}: {error}",
        ("set these fields in the pod template, or lower the label pod-security.kubernetes.io/enforce of namespace {}", this.namespace);
    LimitRange(error: String): "a LimitRange rejects the pods of {this}: {error}",
        ("keep the resources within the bounds: kubectl describe limitrange -n {}", quoted(&this.namespace));
    PolicyDenied(workload: Ref, why: String) [InTemplate]: "{this} denies the pods of {workload}: {why}",
        "change the pod template as the policy asks";
    CreateFailed(error: String): "the pods of {this} cannot be created: {error}", "correct what the error names";

    WebhookDenied(name: String, why: String): ("the admission webhook {name} denies the pods of {this}{}", after(": ", why)),
        "change the pod template as the webhook asks";
    WriteDenied(name: String, object: String, times: Times, why: String) as WebhookDenied [Advisory]:
        "the admission webhook {name} has denied a write to {object} {times}: {why}", "change the object as the webhook asks";
    WebhookUnreachable(name: String, error: String) [Symptom]: "the admission webhook {name} cannot be reached: {error}",
        "see whether its server runs; only if that was uninstalled: kubectl delete {this}";
    HiddenWebhookUnreachable(name: String, error: String) as WebhookUnreachable [NoUndo, Symptom]:
        "the admission webhook {name} cannot be reached, so no pod of {this} is admitted: {error}", "{TELL_ADMINISTRATOR}";
    WebhookFails(name: String, resource: String, times: Times, error: String) as WebhookUnreachable [Symptom]:
        "the admission webhook {name} fails, so requests for {resource} are rejected {times}: {error}", "{CHECK_SERVER}";
    WebhookIgnored(name: String, resource: String, times: Times, error: String) as WebhookUnreachable [Symptom]:
        "the admission webhook {name} fails, so requests for {resource} wait for it and then pass without it {times}: {error}", "{CHECK_SERVER}";
    WebhookWasDown(name: String, pods: List, times: Times) as WebhookUnreachable [NoUndo]:
        "the admission webhook {name} was down, and its failurePolicy let {pods} pass without its changes {times}",
        "create those pods again; with failurePolicy: Fail, pods wait for the webhook";
    WebhookSlow(name: String, resource: String, times: Times, delay: String):
        "the admission webhook {name} delays requests for {resource}, the last by {delay} {times}", "{CHECK_SERVER}";

    Forbidden(requests: List, scope: String, times: Times, grant: String, is_misdirected: bool):
        ("{this} is forbidden to {requests} in {} {times}", location(scope)),
        ("{}if it should have these rights: {grant}",
            if *is_misdirected { "correct that binding's subject, or the pod's serviceAccountName. Otherwise, " } else { "" });
}
