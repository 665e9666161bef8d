//! What is special about writing a Pod.

use apiserver_registry::{Context, DeleteOptions, Strategy, Termination};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::spec::{self, SpecOf};
use super::{
    annotations, app_armor, containers, defaults, label_keys, pod_level, qos, update, warnings,
};

pub struct PodStrategy;

impl Strategy for PodStrategy {
    fn default(&self, pod: &mut Value) {
        defaults::of_pod(pod);
    }

    fn prepare_for_create(&self, context: &Context<'_>, pod: &mut Value) {
        label_keys::resolve(pod);
        context.remarks.lock().extend(app_armor::adopt(pod));
        pod_level::default(pod.object("spec"));
        let class = qos::class(pod.sub("spec"));
        let mut status = json!({ "phase": "Pending", "qosClass": class });
        if !pod.sub("spec").items("schedulingGates").is_empty() {
            status["conditions"] = json!([{
                "type": "PodScheduled",
                "status": "False",
                "reason": "SchedulingGated",
                "message": "Scheduling is blocked due to non-empty scheduling gates",
                "lastTransitionTime": context.now,
                "lastProbeTime": null,
            }]);
        }
        pod.put("status", status);
    }

    fn prepare_for_update(&self, _context: &Context<'_>, pod: &mut Value, old: &Value) {
        keep(pod, old, "status");
        pod_level::default_as(pod.object("spec"), old.sub("spec"));
    }

    fn prepare_for_status_update(&self, _context: &Context<'_>, pod: &mut Value, old: &Value) {
        keep(pod, old, "spec");
        // a node agent must not change who owns the pod
        keep(
            pod.object("metadata"),
            old.sub("metadata"),
            "ownerReferences",
        );
        let class = old.sub("status").text("qosClass").to_owned();
        let status = pod.object("status");
        if status.text("qosClass").is_empty() && !class.is_empty() {
            status.put("qosClass", class);
        }
        // A client that does not know these fields would take the claims from a pod that its node
        // has yet to release them for.
        for field in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
            if old.sub("status").present(field)
                && !status.present(field)
                && old.sub("spec").present("nodeName")
            {
                keep(status, old.sub("status"), field);
            }
        }
        // the single address and the first of the list are one fact in two fields
        for (single, list) in [("podIP", "podIPs"), ("hostIP", "hostIPs")] {
            let address = status.text(single).to_owned();
            let first = status
                .items(list)
                .first()
                .map(|first| first.text("ip").to_owned());
            if let Some(first) = first
                .as_ref()
                .filter(|_| single == "podIP" && address.is_empty())
            {
                status.put(single, first.as_str());
            } else if !address.is_empty()
                && first.is_none_or(|first| single == "podIP" && first != address)
            {
                status.put(list, json!([{ "ip": address }]));
            }
        }
    }

    fn validate(&self, _context: &Context<'_>, pod: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate_pod(pod, &mut errors);
        // an update with ephemeral containers carries the stored ones, which validate_update
        // compares
        if pod.sub("metadata").text("resourceVersion").is_empty() {
            validate_new(pod, &mut errors);
        }
        errors.into_vec()
    }

    fn validate_update(&self, _context: &Context<'_>, pod: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let prefix = pod.sub("metadata").text("generateName");
        if !prefix.is_empty() && prefix != old.sub("metadata").text("generateName") {
            errors.messages(
                &Path::root("metadata").child("generateName"),
                prefix,
                self.validate_name(prefix, true),
            );
        }
        update::validate_spec(pod, old, &mut errors);
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        pod: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| update::validate_status(pod, old, errors))
    }

    /// Returns warnings only on create, because an update can fix almost none of the causes.
    fn warnings(&self, context: &Context<'_>, pod: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() {
            return Vec::new();
        }
        let mut all = std::mem::take(&mut *context.remarks.lock());
        all.extend(warnings::of_name(pod, "the Pod's hostname"));
        all.extend(warnings::of_pod(pod, None));
        all
    }

    /// The caller's grace, else the pod's own; none for a pod that runs nowhere or has ended.
    fn termination(&self, pod: &Value, options: &DeleteOptions) -> Termination {
        let asked = options.grace_period_seconds;
        let mut seconds = asked
            .or(pod.sub("spec").int("terminationGracePeriodSeconds"))
            .unwrap_or(0);
        let ended = matches!(pod.sub("status").text("phase"), "Failed" | "Succeeded");
        if pod.sub("spec").text("nodeName").is_empty() || ended {
            seconds = 0;
        }
        // a negative grace means the shortest that still tells the node
        if seconds < 0 {
            seconds = 1;
        }
        Termination::Graceful { seconds }
    }
}

/// Mostly it is there already.
fn keep(object: &mut Value, old: &Value, field: &str) {
    if !keelson_objects::value::equal(object.sub(field), old.sub(field)) {
        object.put(field, old.sub(field).clone());
    }
}

/// What holds for every stored pod.
pub fn validate_pod(pod: &Value, errors: &mut Errors) {
    let metadata = Path::root("metadata");
    annotations::validate(
        pod.sub("metadata"),
        pod.sub("spec"),
        &metadata.child("annotations"),
        errors,
    );
    let path = Path::root("spec");
    let pod_spec = pod.sub("spec");
    spec::validate(pod_spec, SpecOf::Pod, &path, errors);

    super::volumes::validate_claim_names(pod, &path.child("volumes"), errors);
    if pod_spec.text("serviceAccountName").is_empty() {
        let volumes = path.child("volumes");
        for (index, volume) in pod_spec.items("volumes").iter().enumerate() {
            let volume_path = volumes.index(index);
            let projected = volume_path.child("projected");
            let sources = projected.child("sources");
            for (index, source) in volume.sub("projected").items("sources").iter().enumerate() {
                if source.present("serviceAccountToken") {
                    errors.forbidden(
                        &sources.index(index).child("serviceAccountToken"),
                        "must not be specified when serviceAccountName is not set",
                    );
                }
            }
        }
    }
    for list in ["containers", "initContainers"] {
        let list_path = path.child(list);
        for (index, container) in pod_spec.items(list).iter().enumerate() {
            containers::validate_for_pod(container, &list_path.index(index), errors);
        }
    }
}

fn validate_new(pod: &Value, errors: &mut Errors) {
    let path = Path::root("spec");
    let pod_spec = pod.sub("spec");
    if !pod_spec.items("ephemeralContainers").is_empty() {
        errors.forbidden(
            &path.child("ephemeralContainers"),
            "cannot be set on create",
        );
    }
    if !pod_spec.text("nodeName").is_empty() && !pod_spec.items("schedulingGates").is_empty() {
        errors.forbidden(
            &path.child("nodeName"),
            "cannot be set until all schedulingGates have been cleared",
        );
    }
    super::profile_annotations::validate_match(pod, &path, errors);
}
