//! Extended resources of DeviceClasses, taints of devices, and binding conditions, with the DRA
//! driver of [`super::devices`].

use keelson_harness::{Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::devices::{RESOURCES, install};
use super::{create, event, idle, phase, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 3] = [
    Scenario::alone("pods-devices-as-extended-resources", |world| {
        with_driver(world, "device-resources", extended)
    })
    .slow(),
    Scenario::alone("pods-devices-with-taints", |world| {
        with_driver(world, "device-taints", taints)
    })
    .slow(),
    Scenario::alone("pods-devices-with-binding-conditions", |world| {
        with_driver(world, "device-binding", binding)
    })
    .slow(),
];

const DRIVER: &str = "dra.keelson.test";
const CRANE: &str = "keelson.test/crane";
const NO_DEVICE: &str = "cannot allocate all claims";

fn with_driver(
    world: &World,
    namespace: &str,
    story: fn(&World, &Kubectl) -> Result<()>,
) -> Result<()> {
    let kubectl = world.namespace(namespace)?;
    install(world, &kubectl)?;
    story(world, &kubectl)?;
    kubectl.run("delete pods --selector=run!=driver")?;
    kubectl.run("delete pods,resourceclaims,devicetaintrules --all")?;
    kubectl
        .run("delete deviceclass/cranes resourceslice/cranes --ignore-not-found")
        .map(drop)
}

fn extended(world: &World, kubectl: &Kubectl) -> Result<()> {
    kubectl.run(&format!("create quota cranes --hard=requests.{CRANE}=3"))?;
    let used = |count: &str| {
        until(
            kubectl,
            "quota cranes",
            "/status/used/requests.keelson.test~1crane",
            count,
        )
    };
    used("0")?;
    publish(kubectl, json!([{ "name": "a" }, { "name": "b" }]))?;
    let mut first = asking(world, json!({ CRANE: 1, "keelson.test/widget": 1 }))?;
    let mut plain = idle(world)?["containers"][0].take();
    plain["name"] = "plain".into();
    first["containers"] = json!([first["containers"][0], plain]);
    create(kubectl, "first", first)?;
    event(
        kubectl,
        "first",
        "FailedScheduling",
        &format!("Insufficient {CRANE}"),
    )?;
    add_class(kubectl)?;
    phase(kubectl, "first", "Running")?;
    assert_eq!(
        shell(kubectl, "first", "echo ${CLAIM%-*} $WIDGETS")?,
        "first-extended-resources w0"
    );
    assert!(
        !kubectl
            .run("exec first --container=plain -- env")?
            .contains("CLAIM")
    );

    let mut second = asking(
        world,
        json!({ "deviceclass.resource.kubernetes.io/cranes": 1 }),
    )?;
    second["restartPolicy"] = "Never".into();
    second["containers"][0]["command"] =
        json!(["sh", "-c", "until test -e /end; do sleep 0.1; done"]);
    create(kubectl, "second", second)?;
    phase(kubectl, "second", "Running")?;
    used("2")?;
    create(kubectl, "third", asking(world, json!({ CRANE: 1 }))?)?;
    event(kubectl, "third", "FailedScheduling", NO_DEVICE)?;
    // The container may end before the command has.
    kubectl.attempt("exec second -- touch /end", None)?;
    phase(kubectl, "third", "Running")?;
    used("2")
}

fn taints(world: &World, kubectl: &Kubectl) -> Result<()> {
    add_class(kubectl)?;
    publish(kubectl, json!([{ "name": "a" }, { "name": "b" }]))?;
    let toleration = json!({ "key": "hot", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3600 });
    let request = json!({ "name": "r", "exactly": { "deviceClassName": "cranes", "tolerations": [toleration] } });
    apply(
        kubectl,
        "ResourceClaim",
        "patient",
        json!({ "devices": { "requests": [request] } }),
    )?;
    let mut patient = idle(world)?;
    patient["resourceClaims"] = json!([{ "name": "own", "resourceClaimName": "patient" }]);
    for (name, spec) in [
        ("patient", patient),
        ("touchy", asking(world, json!({ CRANE: 1 }))?),
    ] {
        create(kubectl, name, spec)?;
        phase(kubectl, name, "Running")?;
    }

    let rule = |taint: Value| {
        apply(
            kubectl,
            "DeviceTaintRule",
            "hot",
            json!({ "deviceSelector": { "driver": DRIVER }, "taint": taint }),
        )
    };
    let says = |text: &str| {
        until(
            kubectl,
            "devicetaintrule hot",
            "/status/conditions/0/message",
            text,
        )
    };
    rule(json!({ "key": "hot", "effect": "None" }))?;
    says(
        "2 published devices selected. 2 allocated devices selected. 2 pods would be evicted in 1 namespace",
    )?;
    rule(json!({ "key": "hot", "effect": "NoExecute" }))?;
    says("1 pod needs to be evicted in 1 namespace. 1 pod evicted")?;
    is_evicted(kubectl, "touchy")?;
    kubectl.run(
        "wait --for=delete resourceclaims --field-selector=metadata.name!=patient --timeout=120s",
    )?;
    create(kubectl, "next", asking(world, json!({ CRANE: 1 }))?)?;
    event(kubectl, "next", "FailedScheduling", NO_DEVICE)?;
    kubectl.run("delete devicetaintrule hot")?;
    event(
        kubectl,
        "patient",
        "DeviceTaintManagerEviction",
        "Cancelling deletion",
    )?;
    phase(kubectl, "next", "Running")?;

    publish(
        kubectl,
        json!([{ "name": "a" }, { "name": "b", "taints": [{ "key": "worn", "effect": "NoExecute" }] }]),
    )?;
    is_evicted(kubectl, "next")?;
    shows(kubectl, "patient", "/status/phase", &json!("Running"))?;
    let added = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(3597);
    rule(json!({ "key": "hot", "effect": "NoExecute", "timeAdded": format!("{added:.0}") }))?;
    is_evicted(kubectl, "patient")?;
    until(
        kubectl,
        "devicetaintrule hot",
        "/status/conditions/0/reason",
        "Completed",
    )
}

fn binding(world: &World, kubectl: &Kubectl) -> Result<()> {
    add_class(kubectl)?;
    let late = |name| json!([{ "name": name, "bindingConditions": ["Attached"], "bindingFailureConditions": ["Lost"] }]);
    let report = |device: &str, condition: &str| {
        until(
            kubectl,
            "resourceclaims",
            "/items/0/status/allocation/devices/results/0/device",
            device,
        )?;
        assert!(kubectl.get("pod late")?["spec"]["nodeName"].is_null());
        let name = kubectl.run("get resourceclaims --output=jsonpath={.items[0].metadata.name}")?;
        let condition = json!({ "type": condition, "status": "True", "reason": "Tried", "lastTransitionTime": "2026-01-01T00:00:00Z" });
        let status = json!({ "driver": DRIVER, "pool": "node-1", "device": device, "conditions": [condition] });
        let path = format!("{RESOURCES}/namespaces/device-binding/resourceclaims/{name}/status");
        kubectl.api.call(
            "PATCH",
            &path,
            Some(&json!({ "status": { "devices": [status] } })),
        )
    };
    publish(kubectl, late("a"))?;
    create(kubectl, "late", asking(world, json!({ CRANE: 1 }))?)?;
    event(
        kubectl,
        "late",
        "BindingConditionsPending",
        "on node node-1",
    )?;
    publish(kubectl, late("b"))?;
    report("a", "Lost")?;
    event(kubectl, "late", "FailedScheduling", "device binding failed")?;
    until(
        kubectl,
        "resourceclaims",
        "/items/0/status/allocation/devices/results/0/device",
        "b",
    )?;

    // A scheduler that starts anew goes on with the claim that it finds.
    world.cluster.panic_every_actor("scheduler")?;
    report("b", "Attached")?;
    phase(kubectl, "late", "Running")?;
    assert_eq!(
        shell(kubectl, "late", "echo ${CLAIM%-*}")?,
        "late-extended-resources"
    );
    Ok(())
}

fn apply(kubectl: &Kubectl, kind: &str, name: &str, spec: Value) -> Result<()> {
    let object = json!({ "apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": { "name": name }, "spec": spec });
    kubectl
        .feed("apply --filename=-", &object.to_string())
        .map(drop)
}

fn add_class(kubectl: &Kubectl) -> Result<()> {
    apply(
        kubectl,
        "DeviceClass",
        "cranes",
        json!({ "extendedResourceName": CRANE }),
    )
}

fn publish(kubectl: &Kubectl, devices: Value) -> Result<()> {
    let pool = json!({ "name": "node-1", "generation": 1, "resourceSliceCount": 1 });
    apply(
        kubectl,
        "ResourceSlice",
        "cranes",
        json!({ "driver": DRIVER, "nodeName": "node-1", "pool": pool, "devices": devices }),
    )
}

fn asking(world: &World, limits: Value) -> Result<Value> {
    let mut spec = idle(world)?;
    spec["containers"][0]["resources"] = json!({ "limits": limits });
    Ok(spec)
}

/// Waits until the text at a JSON pointer of the object begins as wanted.
fn until(kubectl: &Kubectl, what: &str, pointer: &str, wanted: &str) -> Result<()> {
    eventually(&format!("{pointer} of {what} is {wanted}"), || {
        let object: Value =
            serde_json::from_str(&kubectl.run(&format!("get {what} --output=json"))?)?;
        let is_shown = object
            .pointer(pointer)
            .and_then(Value::as_str)
            .is_some_and(|text| text.starts_with(wanted));
        if is_shown {
            Ok(())
        } else {
            Err(object.to_string().into())
        }
    })
}

fn is_evicted(kubectl: &Kubectl, pod: &str) -> Result<()> {
    event(
        kubectl,
        pod,
        "DeviceTaintManagerEviction",
        "Marking for deletion",
    )?;
    kubectl
        .run(&format!("wait --for=delete pod/{pod} --timeout=120s"))
        .map(drop)
}
