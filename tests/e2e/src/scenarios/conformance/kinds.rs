//! The specs that take the objects of a kind through their [life cycle](super::life_cycle).

use keelson_harness::Result;
use serde_json::{Value, json};

use super::collection::{APPLY, MERGE, OPERATIONS, STRATEGIC, assert_has, merged, name_of};
use super::life_cycle::LifeCycle;
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    ("should support FlowSchema API operations", |stage| {
        flow_schemas().run(stage)
    }),
    (
        "should support PriorityLevelConfiguration API operations",
        |stage| priority_levels().run(stage),
    ),
    (
        "should support ValidatingAdmissionPolicy API operations",
        |stage| validating_policies().run(stage),
    ),
    (
        "should support ValidatingAdmissionPolicyBinding API operations",
        |stage| validating_bindings().run(stage),
    ),
    (
        "should support MutatingAdmissionPolicy API operations",
        |stage| mutating_policies().run(stage),
    ),
    (
        "should support MutatingAdmissionPolicyBinding API operations",
        |stage| mutating_bindings().run(stage),
    ),
    ("should support IPAddress API operations", |stage| {
        addresses().run(stage)
    }),
    (
        "should support ServiceCIDR API operations",
        the_default_range_is_read,
    ),
    ("resource.k8s.io/v1 DeviceClass", |stage| {
        device_classes().run(stage)
    }),
    ("resource.k8s.io/v1 DeviceTaintRule", device_taint_rules),
    ("resource.k8s.io/v1 ResourceClaim", |stage| {
        device_claims().run(stage)
    }),
    ("resource.k8s.io/v1 ResourceClaimTemplate", |stage| {
        device_claim_templates().run(stage)
    }),
    ("resource.k8s.io/v1 ResourceSlice", |stage| {
        device_slices().run(stage)
    }),
    ("the lifecycle of a csinode", |stage| {
        labelled("CSINode", json!({ "spec": { "drivers": null } })).run(stage)
    }),
    ("the lifecycle of a StorageClass", |stage| {
        labelled("StorageClass", json!({ "provisioner": "none" })).run(stage)
    }),
    ("the lifecycle of a VolumeAttributesClass", |stage| {
        attributes_classes().run(stage)
    }),
    ("the lifecycle of a VolumeAttachment", |stage| {
        attachments(None).run(stage)
    }),
    (
        "should apply changes to a volumeattachment status",
        |stage| attachments(Some(of("attached", [true, false]))).run(stage),
    ),
    ("the lifecycle of a PV and a PVC", |stage| {
        volumes_and_claims(stage, None, None)
    }),
    ("should apply changes to a pv/pvc status", |stage| {
        let remarks = ["patched", "updated"]
            .map(|how| json!({ "reason": format!("was {how}"), "message": how }));
        volumes_and_claims(stage, Some(remarks), Some(conditions(Value::Null)))
    }),
];

pub const OF_NODES: &[Spec] = &[("the lifecycle of a node", |stage| {
    let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True", "reason": "MadeUp" }] });
    let node = json!({ "spec": { "unschedulable": true }, "status": status });
    LifeCycle {
        names: vec!["made-up-1".into(), "made-up-2".into()],
        ..labelled("Node", node)
    }
    .run(stage)
})];

/// A field with one value, and with another.
fn of<Inner: Into<Value>>(field: &str, values: [Inner; 2]) -> [Value; 2] {
    values
        .map(Inner::into)
        .map(|value: Value| json!({ field: value }))
}

/// A status with one condition, and with one more.
fn conditions(since: Value) -> [Value; 2] {
    let usual = json!({ "status": "False", "reason": "Tried", "message": "by a test", "lastTransitionTime": since });
    let condition = |name| merged(usual.clone(), json!({ "type": name }));
    of(
        "conditions",
        [
            vec![condition("Patched")],
            vec![condition("Patched"), condition("Updated")],
        ],
    )
}

/// Returns a life cycle in which only a label changes.
fn labelled(kind: &'static str, object: Value) -> LifeCycle {
    LifeCycle {
        patches: &[STRATEGIC],
        ..LifeCycle::of(kind, object)
    }
}

/// Returns a life cycle in which a field of the spec changes.
fn changing<Inner: Into<Value>>(
    kind: &'static str,
    spec: Value,
    field: &str,
    values: [Inner; 2],
) -> LifeCycle {
    LifeCycle {
        changes: of("spec", of(field, values)),
        ..LifeCycle::of(kind, json!({ "spec": spec }))
    }
}

fn flow_schemas() -> LifeCycle {
    let spec = json!({
        "matchingPrecedence": 10_000,
        "priorityLevelConfiguration": { "name": "global-default" },
        "distinguisherMethod": { "type": "ByUser" },
        "rules": [{
            "subjects": [{ "kind": "User", "user": { "name": "nobody" } }],
            "nonResourceRules": [{ "verbs": ["*"], "nonResourceURLs": ["*"] }],
        }],
    });
    let statuses = Some(conditions(Value::Null));
    LifeCycle {
        statuses,
        ..changing("FlowSchema", spec, "matchingPrecedence", [9_999, 9_000])
    }
}

fn priority_levels() -> LifeCycle {
    let limited = json!({ "nominalConcurrencyShares": 2, "limitResponse": { "type": "Reject" } });
    let spec = json!({ "type": "Limited", "limited": limited });
    let (statuses, shares) = (
        Some(conditions(Value::Null)),
        of("nominalConcurrencyShares", [4, 6]),
    );
    LifeCycle {
        statuses,
        ..changing("PriorityLevelConfiguration", spec, "limited", shares)
    }
}

/// Returns the match constraints for policies that no binding names, and that therefore apply to
/// nothing.
fn all_deployments() -> Value {
    let rule = json!({ "operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"] });
    json!({ "resourceRules": [rule] })
}

fn validating_policies() -> LifeCycle {
    let validation = json!({ "expression": "object.spec.replicas <= 100" });
    let spec = json!({ "matchConstraints": all_deployments(), "validations": [validation] });
    let statuses = Some(conditions("2024-01-01T00:00:00Z".into()));
    LifeCycle {
        statuses,
        ..changing(
            "ValidatingAdmissionPolicy",
            spec,
            "failurePolicy",
            ["Ignore", "Fail"],
        )
    }
}

fn validating_bindings() -> LifeCycle {
    let spec = json!({ "policyName": "missing.example.com", "validationActions": ["Deny"] });
    changing(
        "ValidatingAdmissionPolicyBinding",
        spec,
        "validationActions",
        [vec!["Warn"], vec!["Deny"]],
    )
}

fn mutating_policies() -> LifeCycle {
    let configuration = json!({ "expression": "Object{spec: Object.spec{replicas: 100}}" });
    let mutation =
        json!({ "patchType": "ApplyConfiguration", "applyConfiguration": configuration });
    let spec = json!({ "matchConstraints": all_deployments(), "mutations": [mutation], "reinvocationPolicy": "Never" });
    changing(
        "MutatingAdmissionPolicy",
        spec,
        "reinvocationPolicy",
        ["IfNeeded", "Never"],
    )
}

fn mutating_bindings() -> LifeCycle {
    let names = ["absent.example.com", "missing.example.com"];
    changing(
        "MutatingAdmissionPolicyBinding",
        json!({ "policyName": names[1] }),
        "policyName",
        names,
    )
}

fn addresses() -> LifeCycle {
    let parent =
        json!({ "group": "harbour", "resource": "berths", "namespace": "north", "name": "first" });
    let names = vec!["255.255.255.255".into(), "fe80::1:2:3:4".into()];
    LifeCycle {
        names,
        ..LifeCycle::of("IPAddress", json!({ "spec": { "parentRef": parent } }))
    }
}

fn the_default_range_is_read(stage: &Stage) -> Result<()> {
    let ranges = stage.all("ServiceCIDR");
    let uid = &ranges.get("kubernetes")?["metadata"]["uid"];
    assert_has(
        &ranges.get("kubernetes/status")?,
        &ranges.typed(json!({ "metadata": { "uid": uid } })),
    );
    assert!(ranges.names("")?.iter().any(|name| name == "kubernetes"));
    ranges
        .watch("?")?
        .until(|_, range| name_of(range) == "kubernetes")
        .map(drop)
}

fn device_classes() -> LifeCycle {
    let selectors = |expression| json!([{ "cel": { "expression": expression } }]);
    let spec = json!({ "selectors": selectors("false") });
    LifeCycle {
        patches: &[STRATEGIC],
        ..changing(
            "DeviceClass",
            spec,
            "selectors",
            ["1 == 0", "2 == 0"].map(selectors),
        )
    }
}

/// The rules select no device. A controller writes their status too, so that is changed when the
/// controller is done.
fn device_taint_rules(stage: &Stage) -> Result<()> {
    let spec = json!({ "taint": { "key": "testing", "effect": "NoExecute" } });
    let cycle = changing(
        "DeviceTaintRule",
        spec.clone(),
        "taint",
        of("effect", ["NoSchedule", "None"]),
    );
    LifeCycle {
        patches: &[STRATEGIC, MERGE, OPERATIONS],
        ..cycle
    }
    .run(stage)?;

    stage.put("DeviceTaintRule", &stage.name, json!({ "spec": spec }))?;
    let (rules, status) = (
        stage.all("DeviceTaintRule"),
        format!("{}/status", stage.name),
    );
    rules
        .watch("?")?
        .until(|_, rule| rule["status"]["conditions"][0]["reason"] == "NotStarted")?;
    let [patched, updated] = of("status", conditions("2024-01-01T00:00:00Z".into()));
    assert_has(&rules.patch(&status, MERGE, &patched)?, &patched);
    assert_has(
        &rules.update(&status, |rule| rule["status"] = updated["status"].clone())?,
        &updated,
    );
    rules.delete(&stage.name).map(drop)
}

fn one_device() -> Value {
    let request = json!({ "name": "one", "exactly": { "deviceClassName": "cranes.example.com" } });
    json!({ "spec": { "devices": { "requests": [request] } } })
}

fn device_claims() -> LifeCycle {
    LifeCycle {
        patches: &[STRATEGIC, APPLY, MERGE, OPERATIONS],
        statuses: Some(of("allocation", [json!({}), Value::Null])),
        ..LifeCycle::of("ResourceClaim", one_device())
    }
}

fn device_claim_templates() -> LifeCycle {
    labelled("ResourceClaimTemplate", json!({ "spec": one_device() }))
}

fn device_slices() -> LifeCycle {
    let pool = json!({ "name": "all", "generation": 1, "resourceSliceCount": 1 });
    let spec = json!({ "driver": "cranes.example.com", "nodeName": "missing", "pool": pool });
    let devices = ["first", "second"].map(|name| json!([{ "name": name }]));
    LifeCycle {
        patches: &[STRATEGIC],
        ..changing("ResourceSlice", spec, "devices", devices)
    }
}

fn attributes_classes() -> LifeCycle {
    labelled(
        "VolumeAttributesClass",
        json!({ "driverName": "none", "parameters": { "speed": "high" } }),
    )
}

/// To a real node, of a volume that is not there. The client proposes a uid.
fn attachments(statuses: Option<[Value; 2]>) -> LifeCycle {
    let source = json!({ "persistentVolumeName": "missing" });
    let spec = json!({ "attacher": "none.example.com", "nodeName": "node-1", "source": source });
    let object =
        json!({ "metadata": { "uid": "proposed" }, "spec": spec, "status": { "attached": false } });
    LifeCycle {
        statuses,
        ..LifeCycle::of("VolumeAttachment", object)
    }
}

/// The claims find a volume, so that the controller binds and releases while they change.
fn volumes_and_claims(
    stage: &Stage,
    of_volumes: Option<[Value; 2]>,
    of_claims: Option<[Value; 2]>,
) -> Result<()> {
    let (size, modes) = (json!({ "storage": "2Gi" }), ["ReadWriteOnce"]);
    let source = json!({ "driver": "none.example.com", "volumeHandle": "none" });
    let volume = json!({ "spec": { "storageClassName": stage.name, "accessModes": modes, "capacity": size, "csi": source } });
    let claim = json!({ "spec": { "storageClassName": stage.name, "accessModes": modes, "resources": { "requests": size } } });
    stage.put("PersistentVolume", &stage.name, volume.clone())?;
    LifeCycle {
        statuses: of_claims,
        ..LifeCycle::of("PersistentVolumeClaim", claim)
    }
    .run(stage)?;
    stage.all("PersistentVolume").delete(&stage.name)?;
    stage.all("PersistentVolume").until_gone(&stage.name)?;
    LifeCycle {
        statuses: of_volumes,
        ..LifeCycle::of("PersistentVolume", volume)
    }
    .run(stage)
}
