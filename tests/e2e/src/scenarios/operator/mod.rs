//! An operator's life: its webhooks and its extension API server run in a pod behind a Service, the
//! cluster treats its kinds as its own, and all can be cleared away when the pod is gone.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use keelson_harness::{Api, Kubectl, Result, Scenario, eventually};
use serde_json::{Value, json};

use super::World;

/// Alone, since no namespace can go while an extension server does not respond.
pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::alone("an-operator-extends-the-api", life)];

const SHIPS: &str = "/apis/harbour.example.com/v1/namespaces/harbour/ships";
const CRATES: &str = "/apis/cargo.example.com/v1/namespaces/harbour/crates";
const MAPS: &str = "/api/v1/namespaces/harbour/configmaps";
const UNREGISTER: &str = "delete apiservices --selector=app=harbour";

fn life(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("harbour")?;
    // Before the kinds that it counts.
    kubectl.run("create quota berths --hard=count/ships.harbour.example.com=1,count/crates.cargo.example.com=9")?;
    let identity = rcgen::generate_simple_self_signed(["harbour.harbour.svc".to_owned()])?;
    let manifest = include_str!("install.yaml")
        .replace("$IMAGE", &world.image("busybox:1")?)
        .replace(
            "$PROGRAM",
            &BASE64_STANDARD.encode(include_str!("server.py")),
        )
        .replace(
            "$IDENTITY",
            &BASE64_STANDARD.encode(identity.signing_key.serialize_pem() + &identity.cert.pem()),
        )
        .replace("$CA", &BASE64_STANDARD.encode(identity.cert.pem()));
    let story = || {
        kubectl.feed("apply --server-side --filename=-", &manifest)?;
        kubectl.run(&format!(
            "create deployment crane --image={}",
            world.image("nginx:1")?
        ))?;
        kubectl.run(
            "wait --for=condition=Available --timeout=180s apiservices --selector=app=harbour",
        )?;
        its_kinds_are_like_others(&kubectl)?;
        its_metrics_scale(&kubectl)?;
        it_is_cleared_away(&kubectl)
    };
    // Later scenarios must not fail with this one.
    story().inspect_err(|_| drop(kubectl.run(UNREGISTER)))
}

fn ship(name: &str, feet: u32) -> Value {
    json!({"apiVersion": "harbour.example.com/v1", "kind": "Ship", "metadata": {"name": name}, "spec": {"feet": feet}})
}

/// Metadata of a dependent.
fn owned_by(owner: &Value) -> Value {
    let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
    let reference =
        json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid});
    json!({"name": "tea", "ownerReferences": [reference]})
}

fn cargo(metadata: Value) -> Value {
    json!({"apiVersion": "cargo.example.com/v1", "kind": "Crate", "metadata": metadata})
}

fn until(api: &Api, path: &str, pointer: &str, expected: Value) -> Result<()> {
    eventually(&format!("{pointer} of {path} is {expected}"), || {
        let object = api.call("GET", path, None)?;
        if object.pointer(pointer) == Some(&expected) {
            Ok(())
        } else {
            Err(object.to_string().into())
        }
    })
}

fn until_gone(api: &Api, collection: &str, name: &str) -> Result<()> {
    until(
        api,
        &format!("{collection}?fieldSelector=metadata.name={name}"),
        "/items",
        json!([]),
    )
}

fn its_kinds_are_like_others(kubectl: &Kubectl) -> Result<()> {
    let api = &kubectl.api;
    let refused = |ship: Value| kubectl.refused("create --filename=-", Some(&ship.to_string()));
    let said = refused(ship("titanic", 882))?;
    assert!(
        said.contains(r#""harbour.example.com" denied the request: too long for this harbour"#),
        "{said}"
    );
    let clipper = api.call("POST", SHIPS, Some(&ship("clipper", 210)))?;
    assert_eq!(
        kubectl
            .run("get ship clipper --output=jsonpath={.spec.metres},{.metadata.labels.admitted}")?,
        "70,yes"
    );
    let tea = api.call("POST", CRATES, Some(&cargo(owned_by(&clipper))))?;
    api.call("POST", MAPS, Some(&json!({"metadata": owned_by(&tea)})))?;
    let all = kubectl.run("get all --output=name")?;
    assert!(
        all.contains("ship.harbour.example.com/clipper")
            && all.contains("crate.cargo.example.com/tea"),
        "{all}"
    );

    let quota = "/api/v1/namespaces/harbour/resourcequotas/berths";
    let used = |each| json!({"count/ships.harbour.example.com": each, "count/crates.cargo.example.com": each});
    until(api, quota, "/status/used", used("1"))?;
    assert!(refused(ship("dinghy", 9))?.contains("exceeded quota: berths"));
    // From a custom object over an aggregated one to a built-in one.
    kubectl.run("delete ship clipper")?;
    until_gone(api, MAPS, "tea")?;
    until(api, quota, "/status/used", used("0"))
}

fn its_metrics_scale(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("rollout status deployment/crane --timeout=180s")?;
    let crane = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "crane"});
    let average = |value| json!({"type": "AverageValue", "averageValue": value});
    let metric = |name, labels| json!({"name": name, "selector": {"matchLabels": labels}});
    let scaler = json!({"metadata": {"name": "crane"}, "spec": {"scaleTargetRef": crane, "maxReplicas": 5, "metrics": [
        {"type": "Pods", "pods": {"metric": metric("load", json!({"side": "port"})), "target": average("1")}},
        {"type": "Object", "object": {
            "describedObject": crane, "metric": {"name": "load"}, "target": {"type": "Value", "value": "10"}}},
        {"type": "External", "external": {"metric": metric("queue", json!({"pier": "1"})), "target": average("10")}},
    ]}});
    let (api, scalers) = (
        &kubectl.api,
        "/apis/autoscaling/v2/namespaces/harbour/horizontalpodautoscalers",
    );
    api.call("POST", scalers, Some(&scaler))?;
    until(
        api,
        scalers,
        "/items/0/status/currentMetrics/0/pods/current/averageValue",
        json!("500m"),
    )?;
    until(
        api,
        scalers,
        "/items/0/status/currentMetrics/1/object/current/value",
        json!("7"),
    )?;
    let deployment = "/apis/apps/v1/namespaces/harbour/deployments/crane";
    until(api, deployment, "/spec/replicas", json!(2))?;

    let follow_queue = |pier: &str| {
        let external =
            json!({"metric": metric("queue", json!({"pier": pier})), "target": average("10")});
        let spec = json!({"minReplicas": 0, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
            "metrics": [{"type": "External", "external": external}]});
        kubectl.run_words(&[
            "patch",
            "hpa",
            "crane",
            "--type=merge",
            "--patch",
            &json!({"spec": spec}).to_string(),
        ])
    };
    for (pier, replicas) in [("empty", 0), ("1", 2)] {
        follow_queue(pier)?;
        until(api, deployment, "/spec/replicas", json!(replicas))?;
    }
    // A target that somebody else has scaled to zero is paused.
    kubectl.run("wait --for=condition=ScaledToZero=False --timeout=180s hpa/crane")?;
    kubectl.run("scale deployment crane --replicas=0")?;
    kubectl.run("patch hpa crane --patch={\"spec\":{\"maxReplicas\":4}}")?;
    until(
        api,
        scalers,
        "/items/0/status/conditions/1/reason",
        json!("ScalingDisabled"),
    )?;
    kubectl
        .run("delete hpa,deployment crane --wait=false")
        .map(drop)
}

fn it_is_cleared_away(kubectl: &Kubectl) -> Result<()> {
    let api = &kubectl.api;
    let within = |path: &str, namespace: &str| path.replace("/harbour/", &format!("/{namespace}/"));
    kubectl.run("create namespace pier")?;
    api.call(
        "POST",
        &within(CRATES, "pier"),
        Some(&cargo(json!({"name": "rum"}))),
    )?;
    kubectl.run("delete namespace pier --timeout=180s")?;
    assert_eq!(
        api.call("GET", &within(CRATES, "pier"), None)?["items"],
        json!([])
    );

    let wreck = api.call("POST", &within(SHIPS, "default"), Some(&ship("wreck", 30)))?;
    api.call(
        "POST",
        &within(MAPS, "default"),
        Some(&json!({"metadata": owned_by(&wreck)})),
    )?;
    api.call("POST", SHIPS, Some(&ship("barge", 30)))?;
    // The operator goes first, as it does when people delete its namespace.
    kubectl.run("delete namespace harbour --wait=false")?;
    until_gone(api, SHIPS, "barge")?;
    until(
        api,
        "/api/v1/namespaces/harbour",
        "/status/conditions/0/reason",
        json!("DiscoveryFailed"),
    )?;
    kubectl.run(UNREGISTER)?;
    kubectl
        .run("delete crd/ships.harbour.example.com mutatingwebhookconfiguration/harbour clusterrolebinding/harbour")?;
    until_gone(api, &within(MAPS, "default"), "tea")?;
    until_gone(api, "/api/v1/namespaces", "harbour")
}
