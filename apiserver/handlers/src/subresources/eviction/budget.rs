//! What a PodDisruptionBudget says of an eviction. Its controller keeps the numbers; an eviction
//! takes one off, and names the pod, so that the controller does not count it as healthy while it
//! is still there.

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{conditions, selectors};
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::{Value, json};

const RESOURCE: GroupResource<'static> = GroupResource {
    group: "policy",
    resource: "poddisruptionbudget",
};
const VIOLATION: &str = "Cannot evict pod as it would violate the pod's disruption budget.";
const CAUSE: &str = "DisruptionBudget";
/// More evictions than this, of which the controller has seen nothing yet, are too many.
const MAX_DISRUPTED: usize = 2000;

/// Without a selector a budget covers no pod, with an empty one every pod.
pub fn covers(budget: &Value, pod: &Value) -> bool {
    let selector = budget.sub("spec").sub("selector");
    !selector.is_null() && selectors::matches(selector, pod.sub("metadata").sub("labels"))
}

/// A pod that is not ready is no loss while the others are enough, or where the budget says that it
/// never is.
pub fn gives_up_unready(budget: &Value) -> bool {
    let count = |field| budget.sub("status").int(field).unwrap_or(0);
    let (healthy, desired) = (count("currentHealthy"), count("desiredHealthy"));
    budget.sub("spec").text("unhealthyPodEvictionPolicy") == "AlwaysAllow"
        || (healthy >= desired && desired > 0)
}

/// Takes the pod off the budget, or says why it must stay.
pub fn spend(budget: &mut Value, pod: &str, now: &str) -> Result<(), StatusError> {
    let metadata = budget.sub("metadata");
    let name = metadata.text("name");
    let status = budget.sub("status");
    let count = |field| status.int(field).unwrap_or(0);
    if count("observedGeneration") < metadata.int("generation").unwrap_or(0) {
        return Err(unsettled(name));
    }
    let allowed = count("disruptionsAllowed");
    if allowed < 0 {
        return Err(StatusError::forbidden(
            &RESOURCE,
            name,
            "pdb disruptions allowed is negative",
        ));
    }
    if status
        .map("disruptedPods")
        .is_some_and(|pods| pods.len() > MAX_DISRUPTED)
    {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(StatusError::forbidden(&RESOURCE, name, why));
    }
    if allowed == 0 {
        let (desired, healthy) = (count("desiredHealthy"), count("currentHealthy"));
        let cause = format!(
            "The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"
        );
        return Err(StatusError::too_many_requests(VIOLATION, 0).with_cause(CAUSE, cause, ""));
    }
    let generation = count("observedGeneration");
    let status = budget.object("status");
    status.put("disruptionsAllowed", allowed - 1);
    status.object("disruptedPods").put(pod, now);
    if allowed == 1 {
        let exhausted = json!({
            "type": "DisruptionAllowed", "status": "False", "reason": "InsufficientPods", "message": "",
            "observedGeneration": generation,
        });
        conditions::set(status, exhausted, now);
    }
    Ok(())
}

/// Its numbers are about to change: the client may ask again soon.
pub fn unsettled(name: &str) -> StatusError {
    let cause = format!("The disruption budget {name} is still being processed by the server.");
    StatusError::too_many_requests(VIOLATION, 10).with_cause(CAUSE, cause, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(allowed: i64) -> Value {
        json!({
            "metadata": {"name": "web", "generation": 2},
            "spec": {"selector": {"matchLabels": {"app": "web"}}},
            "status": {"observedGeneration": 2, "disruptionsAllowed": allowed, "desiredHealthy": 2, "currentHealthy": 3},
        })
    }

    #[test]
    fn a_budget_is_spent_pod_by_pod() {
        let mut budget = budget(2);
        spend(&mut budget, "a", "1").unwrap();
        assert_eq!(budget["status"]["disruptionsAllowed"], 1);
        assert!(budget["status"].items("conditions").is_empty());
        spend(&mut budget, "b", "2").unwrap();
        assert_eq!(
            budget["status"]["disruptedPods"],
            json!({"a": "1", "b": "2"})
        );
        assert_eq!(
            budget["status"]["conditions"][0]["reason"],
            "InsufficientPods"
        );
        let rejection = spend(&mut budget, "c", "3").unwrap_err();
        let causes = &rejection.status().details.as_ref().unwrap().causes;
        assert_eq!(
            (rejection.code(), rejection.retry_after_seconds()),
            (429, None)
        );
        assert_eq!(
            causes[0].message,
            "The disruption budget web needs 2 healthy pods and has 3 currently"
        );
    }

    #[test]
    fn what_the_controller_has_not_seen_is_not_spent() {
        let mut changed = budget(1);
        changed["metadata"]["generation"] = 3.into();
        let rejection = spend(&mut changed, "a", "1").unwrap_err();
        assert_eq!(
            (rejection.code(), rejection.retry_after_seconds()),
            (429, Some(10))
        );
        let mut unseen = budget(1);
        unseen["status"]["disruptedPods"] = (0..=MAX_DISRUPTED)
            .map(|pod| (pod.to_string(), json!("1")))
            .collect();
        assert_eq!(spend(&mut unseen, "a", "1").unwrap_err().code(), 403);
    }

    #[test]
    fn no_selector_covers_nothing_and_an_empty_one_all() {
        let pod = json!({"metadata": {"labels": {"app": "web"}}});
        for (selector, expected) in [
            (Value::Null, false),
            (json!({}), true),
            (json!({"matchLabels": {"app": "db"}}), false),
        ] {
            assert_eq!(
                covers(&json!({"spec": {"selector": selector}}), &pod),
                expected,
                "{selector}"
            );
        }
    }

    #[test]
    fn unready_pods_go_while_others_are_enough_or_always() {
        assert!(gives_up_unready(&budget(0)));
        let mut short = budget(0);
        short["status"]["currentHealthy"] = 1.into();
        assert!(!gives_up_unready(&short));
        short["spec"]["unhealthyPodEvictionPolicy"] = "AlwaysAllow".into();
        assert!(gives_up_unready(&short));
    }
}
