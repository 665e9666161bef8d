use serde_json::{Value, json};

use super::*;
use crate::objects::fixtures::object;

fn claim(metadata: Value, spec: Value) -> PersistentVolumeClaim {
    object(json!({"metadata": metadata, "spec": spec}))
}

fn class(provisioner: &str, mode: &str) -> StorageClass {
    object(json!({"metadata": {}, "provisioner": provisioner, "volumeBindingMode": mode}))
}

fn volume(claim: Value) -> Arc<PersistentVolume> {
    Arc::new(object(
        json!({"metadata": {"name": "v"}, "spec": {"claimRef": claim}}),
    ))
}

/// The reason of a claim's event, or what is done for it.
fn outcome(step: &Step) -> String {
    match step {
        Step::Bind(volume) => format!("bind {}", meta::name(&volume.metadata)),
        Step::Lose(notice) => format!("lose {}", notice.reason),
        Step::Classify(class) => format!("classify {class}"),
        Step::Provision(provisioner) => format!("provision {provisioner}"),
        Step::Wait(notice) => notice
            .as_ref()
            .map_or("wait", |notice| notice.reason)
            .to_owned(),
    }
}

#[test]
fn a_claim_is_given_what_there_is() {
    let (late, early) = (class("p", "WaitForFirstConsumer"), class("p", "Immediate"));
    let manual = class("kubernetes.io/no-provisioner", "Immediate");
    let placed = json!({"annotations": {SELECTED_NODE: "n"}});
    let named = json!({"storageClassName": "c"});
    let seeks =
        |metadata: &Value, spec: &Value, class: Option<&StorageClass>, default, pods: &[&str]| {
            let claim = claim(metadata.clone(), spec.clone());
            let pods: Vec<String> = pods.iter().map(|pod| (*pod).to_owned()).collect();
            outcome(&seek(&Search {
                claim: &claim,
                class,
                default_class: default,
                found: None,
                waiting_pods: &pods,
            }))
        };
    let none = json!({});
    assert_eq!(seeks(&none, &none, None, None, &[]), "FailedBinding");
    assert_eq!(seeks(&none, &none, None, Some("c"), &[]), "classify c");
    assert_eq!(
        seeks(
            &none,
            &json!({"storageClassName": ""}),
            None,
            Some("c"),
            &[]
        ),
        "FailedBinding"
    );
    assert_eq!(
        seeks(&none, &named, None, Some("d"), &[]),
        "ProvisioningFailed"
    );
    assert_eq!(
        seeks(&none, &named, Some(&late), None, &[]),
        "WaitForFirstConsumer"
    );
    assert_eq!(
        seeks(&none, &named, Some(&late), None, &["a", "b"]),
        "WaitForPodScheduled"
    );
    assert_eq!(
        seeks(&placed, &named, Some(&late), None, &["a"]),
        "provision p"
    );
    assert_eq!(seeks(&none, &named, Some(&early), None, &[]), "provision p");
    assert_eq!(
        seeks(&none, &named, Some(&manual), None, &[]),
        "ProvisioningFailed"
    );
}

#[test]
fn a_claim_gets_the_volume_that_it_names_or_hears_why_not() {
    let own = claim(
        json!({"name": "c", "namespace": "n", "uid": "1"}),
        json!({"volumeName": "v"}),
    );
    let kept = |name: &str, uid: &str| volume(json!({"name": name, "namespace": "n", "uid": uid}));
    assert_eq!(outcome(&take(&own, None)), "wait");
    assert_eq!(outcome(&take(&own, Some(&volume(Value::Null)))), "bind v");
    assert_eq!(outcome(&take(&own, Some(&kept("c", "")))), "bind v");
    assert_eq!(outcome(&take(&own, Some(&kept("c", "2")))), "FailedBinding");
    let large = claim(
        json!({"name": "c"}),
        json!({"volumeName": "v", "resources": {"requests": {"storage": "1Gi"}}}),
    );
    assert_eq!(
        outcome(&take(&large, Some(&volume(Value::Null)))),
        "VolumeMismatch"
    );

    assert_eq!(outcome(&keep(&own, Some(&kept("c", "1")))), "bind v");
    assert_eq!(
        outcome(&keep(&own, Some(&kept("c", "2")))),
        "lose ClaimMisbound"
    );
    assert_eq!(outcome(&keep(&own, None)), "lose ClaimLost");
}

#[test]
fn a_claim_that_outgrows_its_volume_hears_what_it_waits_for() {
    let small = json!({"metadata": {}, "spec": {"capacity": {"storage": "1Gi"}}});
    let small: PersistentVolume = object(small);
    for (size, status, expected) in [
        ("2Gi", json!({"phase": "Bound"}), Some("ExternalExpanding")),
        ("1024Mi", json!({"phase": "Bound"}), None),
        ("2Gi", json!({"phase": "Pending"}), None),
        (
            "2Gi",
            json!({"phase": "Bound", "conditions": [{"type": "Resizing", "status": "True"}]}),
            None,
        ),
    ] {
        let mut asking = claim(
            json!({}),
            json!({"resources": {"requests": {"storage": size}}}),
        );
        asking.status = object(status);
        assert_eq!(
            awaited_growth(&asking, &small).map(|notice| notice.reason),
            expected,
            "{asking:?}"
        );
    }
}
