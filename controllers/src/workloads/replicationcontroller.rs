//! The ReplicationController controller: each is treated as the ReplicaSet that it would be today.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus,
};
use k8s_openapi::api::core::v1::{
    ReplicationController, ReplicationControllerCondition, ReplicationControllerSpec,
    ReplicationControllerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::framework::{Entry, entry};
use crate::workloads::owners::Workload;
use crate::workloads::replicaset::{self, Replicated};

pub const ENTRY: Entry = Entry {
    name: ReplicationController::CONTROLLER,
    prepare: |options| {
        entry::with(
            options.concurrency.concurrent_rc_syncs,
            replicaset::start::<ReplicationController>,
        )
    },
};

impl Workload for ReplicationController {
    /// It has labels instead of a selector.
    fn selector(&self) -> Option<&LabelSelector> {
        None
    }

    fn fits(&self, labels: Option<&BTreeMap<String, String>>) -> bool {
        let wanted = self.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        wanted.is_some_and(|wanted| {
            wanted
                .iter()
                .all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
        })
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec
            .as_ref()
            .and_then(|spec| spec.min_ready_seconds)
            .unwrap_or(0)
    }
}

impl Replicated for ReplicationController {
    const CONTROLLER: &'static str = "replicationcontroller-controller";
    const REPORTER: &'static str = "replication-controller";

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Owned(ReplicaSet {
            metadata: self.metadata.clone(),
            spec: self.spec.as_ref().map(spec).unwrap_or_default(),
            status: self.status.as_ref().map(status),
        })
    }

    fn trim(status: &mut ReplicaSetStatus) {
        status.terminating_replicas = None;
    }
}

fn spec(spec: &ReplicationControllerSpec) -> ReplicaSetSpec {
    ReplicaSetSpec {
        replicas: spec.replicas,
        min_ready_seconds: spec.min_ready_seconds,
        selector: LabelSelector {
            match_labels: spec.selector.clone(),
            match_expressions: None,
        },
        template: spec.template.clone(),
    }
}

fn status(status: &ReplicationControllerStatus) -> ReplicaSetStatus {
    let condition = |condition: &ReplicationControllerCondition| ReplicaSetCondition {
        type_: Some(condition.type_.clone()),
        status: Some(condition.status.clone()),
        reason: condition.reason.clone(),
        message: condition.message.clone(),
        last_transition_time: condition.last_transition_time.clone(),
    };
    ReplicaSetStatus {
        replicas: status.replicas,
        fully_labeled_replicas: status.fully_labeled_replicas,
        ready_replicas: status.ready_replicas,
        available_replicas: status.available_replicas,
        terminating_replicas: None,
        observed_generation: status.observed_generation,
        conditions: status
            .conditions
            .as_ref()
            .map(|all| all.iter().map(condition).collect()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_controller_is_seen_as_a_set_without_loss() {
        let set = json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web", "uid": "u"},
            "spec": {
                "replicas": 3, "minReadySeconds": 5, "selector": {"matchLabels": {"app": "web"}},
                "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c"}]}},
            },
            "status": {
                "replicas": 2, "readyReplicas": 1, "fullyLabeledReplicas": 2, "availableReplicas": 1,
                "observedGeneration": 4,
                "conditions": [{"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "no"}],
            },
        });
        let mut controller = set.clone();
        controller["apiVersion"] = "v1".into();
        controller["kind"] = "ReplicationController".into();
        controller["spec"]["selector"] = json!({"app": "web"});
        let controller: ReplicationController =
            serde_json::from_value(controller).expect("a controller");
        assert_eq!(
            serde_json::to_value(controller.as_set()).expect("a set"),
            set
        );
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        assert!(controller.fits(Some(&labels)) && !controller.fits(None));
    }
}
