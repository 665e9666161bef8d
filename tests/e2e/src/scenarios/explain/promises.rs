//! A plan says so when something would fail, and does not when the file itself brings what is
//! needed. No pod has to run for this.

use keelson_harness::{Kubectl, Result, eventually};
use serde_json::{Value, json};

use super::{World, items, keelson, report};

pub const NAMESPACE: &str = "promises";

pub fn object(version: &str, kind: &str, name: &str, fields: Value) -> Value {
    let mut object = if fields.is_object() {
        fields
    } else {
        json!({})
    };
    (
        object["apiVersion"],
        object["kind"],
        object["metadata"]["name"],
    ) = (version.into(), kind.into(), name.into());
    object
}

pub fn core(kind: &str, name: &str, fields: Value) -> Value {
    object("v1", kind, name, fields)
}

/// `container` and `pod` have further fields of these.
pub fn pod_spec(mut container: Value, mut pod: Value) -> Value {
    (
        container["name"],
        container["image"],
        container["imagePullPolicy"],
    ) = ("c".into(), "none:1".into(), "Never".into());
    (pod["containers"], pod["terminationGracePeriodSeconds"]) = (json!([container]), 0.into());
    pod
}

pub fn workload(kind: &str, name: &str, container: Value, pod: Value) -> Value {
    let template =
        json!({ "metadata": { "labels": { "app": name } }, "spec": pod_spec(container, pod) });
    object(
        "apps/v1",
        kind,
        name,
        json!({ "spec": { "selector": { "matchLabels": { "app": name } }, "template": template } }),
    )
}

pub fn web(container: Value, pod: Value) -> Value {
    workload("Deployment", "web", container, pod)
}

fn reading(key: &str) -> Value {
    json!({ "env": [{ "name": "A", "valueFrom": { "configMapKeyRef": { "name": "settings", "key": key } } }] })
}

fn settings(value: &str) -> Value {
    core("ConfigMap", "settings", json!({ "data": { "a": value } }))
}

/// It denies these requests in the namespace for objects with the label `protected`, and all
/// evictions.
fn policy(operation: &str, resources: &[&str]) -> Vec<Value> {
    let rule = json!({ "apiGroups": ["*"], "apiVersions": ["*"], "operations": [operation], "resources": resources });
    let within = json!({ "matchLabels": { "kubernetes.io/metadata.name": NAMESPACE } });
    let allowed =
        "request.operation == 'DELETE' && !oldObject.metadata.?labels.protected.hasValue()";
    let spec = json!({ "matchConstraints": { "resourceRules": [rule], "namespaceSelector": within }, "validations": [{ "expression": allowed, "message": "protected" }] });
    let (version, name) = (
        "admissionregistration.k8s.io/v1",
        format!("{NAMESPACE}-{}", operation.to_lowercase()),
    );
    let binding = json!({ "spec": { "policyName": name, "validationActions": ["Deny"] } });
    vec![
        object(
            version,
            "ValidatingAdmissionPolicy",
            &name,
            json!({ "spec": spec }),
        ),
        object(version, "ValidatingAdmissionPolicyBinding", &name, binding),
    ]
}

fn list(objects: &[Value]) -> String {
    json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string()
}

/// `expected` is a part of one effect as `TYPE NAME: MESSAGE`. The plan is stuck only if that
/// effect is.
pub fn foresees(world: &World, words: &str, file: &[Value], expected: &str) -> Result<()> {
    let namespace = file
        .iter()
        .find_map(|object| object["metadata"]["namespace"].as_str())
        .unwrap_or(NAMESPACE);
    let plan = report(
        world,
        &format!("plan {words} -n {namespace}"),
        (!file.is_empty()).then(|| list(file)).as_deref(),
    )?;
    let line = |it: &Value| {
        format!("{} {}: {}", it["type"], it["object"]["name"], it["message"]).replace('"', "")
    };
    let (start, part) = expected.split_once(": ").unwrap_or((expected, ""));
    match items(&plan, "effects")
        .iter()
        .find(|it| line(it).starts_with(start) && line(it).contains(part))
    {
        Some(found) if found["stuck"] == plan["stuck"] => Ok(()),
        _ => Err(format!("plan {words} does not foresee just {expected:?}: {plan:#}").into()),
    }
}

pub fn run(world: &World) -> Result<()> {
    let kubectl = world.namespace(NAMESPACE)?;
    for (file, expected) in within_a_file().into_iter().chain(of_claims()) {
        foresees(world, "apply -f -", &file, expected)?;
    }
    of_rollouts(world, &kubectl)?;
    of_scaling(world, &kubectl)?;
    of_removals(world, &kubectl)?;
    kubectl
        .run(&format!("delete namespace {NAMESPACE} --wait=false"))
        .map(drop)
}

fn within_a_file() -> Vec<(Vec<Value>, &'static str)> {
    let plain = || web(json!({}), json!({}));
    let naming = |field: &str| web(json!({}), json!({ field: "new" }));
    let elsewhere = |mut object: Value| {
        object["metadata"]["namespace"] = "promised".into();
        object
    };
    let namespace = |level: &str| {
        core(
            "Namespace",
            "promised",
            json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": level } } }),
        )
    };
    let range = |item: Value| {
        core(
            "LimitRange",
            "range",
            json!({ "spec": { "limits": [item] } }),
        )
    };
    let quota = |hard: Value| {
        core(
            "ResourceQuota",
            "quota",
            json!({ "spec": { "hard": hard } }),
        )
    };
    let runtime = |handler: &str| {
        object(
            "node.k8s.io/v1",
            "RuntimeClass",
            "new",
            json!({ "handler": handler }),
        )
    };
    let service = |name: &str| {
        core(
            "Service",
            name,
            json!({ "spec": { "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30777 }] } }),
        )
    };
    let ingress = |class: &str, port: u16| {
        let spec = json!({ "ingressClassName": class, "defaultBackend": { "service": { "name": "a", "port": { "number": port } } } });
        object(
            "networking.k8s.io/v1",
            "Ingress",
            "in",
            json!({ "spec": spec }),
        )
    };
    let job = json!({ "spec": { "template": { "spec": pod_spec(reading("a"), json!({ "restartPolicy": "Never" })) } } });
    let nightly = object(
        "batch/v1",
        "CronJob",
        "nightly",
        json!({ "spec": { "schedule": "@daily", "jobTemplate": job } }),
    );
    let large = web(
        json!({ "resources": { "limits": { "cpu": "200m" } } }),
        json!({}),
    );
    let defaults = range(json!({ "type": "Container", "default": { "cpu": "1m" } }));
    vec![
        (
            vec![settings("1"), web(reading("b"), json!({}))],
            "CannotStart web-: has no key b",
        ),
        (
            vec![
                core(
                    "Pod",
                    "bare",
                    json!({ "spec": pod_spec(reading("a"), json!({})) }),
                ),
                settings("1"),
            ],
            "PodStarts bare",
        ),
        (
            vec![nightly.clone()],
            "CannotStart nightly: configmap/settings does not exist",
        ),
        (vec![nightly, settings("1")], "Created nightly"),
        (
            vec![
                large,
                range(json!({ "type": "Container", "max": { "cpu": "100m" } })),
            ],
            "Rejected web: maximum cpu",
        ),
        (
            vec![quota(json!({ "limits.cpu": "1" })), plain()],
            "QuotaBlocks web: must specify",
        ),
        (
            vec![quota(json!({ "limits.cpu": "1" })), defaults, plain()],
            "PodStarts web-",
        ),
        (
            vec![
                service("a"),
                quota(json!({ "services": "1" })),
                core("Service", "b", json!({ "spec": { "clusterIP": "None" } })),
            ],
            "QuotaBlocks b",
        ),
        (
            vec![quota(json!({ "count/replicasets.apps": "0" })), plain()],
            "QuotaBlocks web: ReplicaSet",
        ),
        (
            vec![namespace("restricted"), elsewhere(plain())],
            "Rejected web: violates PodSecurity",
        ),
        (
            vec![namespace("baseline"), elsewhere(plain())],
            "PodStarts web-",
        ),
        (
            vec![
                namespace("baseline"),
                elsewhere(core("ConfigMap", "Invalid", json!({}))),
            ],
            "Rejected Invalid",
        ),
        (
            vec![naming("serviceAccountName")],
            "Rejected web: not found",
        ),
        (
            vec![
                naming("serviceAccountName"),
                core("ServiceAccount", "new", json!({})),
            ],
            "PodStarts web-",
        ),
        (
            vec![
                object(
                    "scheduling.k8s.io/v1",
                    "PriorityClass",
                    "new",
                    json!({ "value": 1 }),
                ),
                naming("priorityClassName"),
            ],
            "PodStarts web-",
        ),
        (
            vec![runtime("runc"), naming("runtimeClassName")],
            "PodStarts web-",
        ),
        (
            vec![runtime("unheard-of"), naming("runtimeClassName")],
            "CannotStart web-: lacks the handler",
        ),
        (
            [policy("CREATE", &["pods"]), vec![plain()]].concat(),
            "Rejected web: protected",
        ),
        (
            vec![service("a"), service("b")],
            "Rejected b: node port 30777",
        ),
        (
            vec![ingress("nginx", 80), service("a")],
            "NotServed in: ingressclass/nginx does not exist",
        ),
        (
            vec![ingress("keelson", 81), service("a")],
            "NotServed in: has no port 81",
        ),
        (vec![ingress("keelson", 80), service("a")], "Created in"),
    ]
}

fn of_claims() -> Vec<(Vec<Value>, &'static str)> {
    let size = json!({ "storage": "1Gi" });
    let spec = |class: &str| json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": size } });
    let claim = |class: &str| {
        core(
            "PersistentVolumeClaim",
            "data",
            json!({ "spec": spec(class) }),
        )
    };
    let user = web(
        json!({}),
        json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }] }),
    );
    let volume = json!({ "storageClassName": "manual", "accessModes": ["ReadWriteOnce"], "capacity": size, "hostPath": { "path": "/none" } });
    let class = object(
        "storage.k8s.io/v1",
        "StorageClass",
        "gp2",
        json!({ "provisioner": "example.com/disks" }),
    );
    let mut set = workload("StatefulSet", "db", json!({}), json!({}));
    set["spec"]["volumeClaimTemplates"] =
        json!([{ "metadata": { "name": "data" }, "spec": spec("gp2") }]);
    let ephemeral = json!({ "volumes": [{ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": spec("gp2") } } }] });
    vec![
        (
            vec![user.clone()],
            "CannotStart web-: persistentvolumeclaim/data does not exist",
        ),
        (
            vec![claim("gp2")],
            "NotServed data: storageclass/gp2 does not exist",
        ),
        (
            vec![claim("gp2"), user.clone(), class],
            "Unforeseen data: provisioner",
        ),
        (vec![user.clone(), claim("standard")], "PodStarts web-"),
        (vec![user.clone(), claim("local-path")], "PodStarts web-"),
        (
            vec![
                claim("manual"),
                user,
                core("PersistentVolume", "promised", json!({ "spec": volume })),
            ],
            "PodStarts web-",
        ),
        (vec![set], "CannotStart db-0: storageclass/gp2"),
        (
            vec![web(json!({}), ephemeral)],
            "CannotStart web-: storageclass/gp2",
        ),
    ]
}

fn of_rollouts(world: &World, kubectl: &Kubectl) -> Result<()> {
    let mut rolling = web(reading("a"), json!({}));
    rolling["metadata"]["annotations"] = json!({ "keelson.dev/roll-on-config-change": "true" });
    let broken = workload(
        "StatefulSet",
        "db",
        json!({}),
        json!({ "nodeSelector": { "no": "where" } }),
    );
    kubectl.feed(
        "apply --filename=-",
        &list(&[settings("1"), rolling, broken]),
    )?;
    let mut mended = workload("StatefulSet", "db", json!({}), json!({}));
    eventually("the controllers have seen both", || {
        foresees(world, "apply -f -", &[settings("2")], "PodEnds web-")?;
        foresees(
            world,
            "apply -f -",
            std::slice::from_ref(&mended),
            "RolloutWaits db: pod/db-0",
        )
    })?;
    let renamed = core("ConfigMap", "settings", json!({ "data": { "b": "1" } }));
    foresees(
        world,
        "apply -f -",
        &[renamed],
        "CannotStart web-: has no key a",
    )?;
    mended["metadata"]["annotations"] = json!({ "keelson.dev/replace-stuck-pods": "true" });
    foresees(world, "apply -f -", &[mended], "PodStarts db-0")
}

/// The plan tells of the volume that a scale-down deletes, and `revert` leaves it alone.
fn of_scaling(world: &World, kubectl: &Kubectl) -> Result<()> {
    let set = |replicas: i64| {
        let mut set = workload("StatefulSet", "store", json!({}), json!({}));
        let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
        set["spec"]["volumeClaimTemplates"] =
            json!([{ "metadata": { "name": "data" }, "spec": spec }]);
        set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({ "whenScaled": "Delete" });
        set["spec"]["replicas"] = replicas.into();
        set
    };
    let first = kubectl.feed(
        "apply --filename=- --output=jsonpath={.metadata.resourceVersion}",
        &set(0).to_string(),
    )?;
    kubectl.feed("apply --filename=-", &set(1).to_string())?;
    eventually("the claim has a volume", || {
        foresees(
            world,
            "apply -f -",
            &[set(0)],
            "DataLost pvc-: data-store-0",
        )
    })?;
    let reverted = keelson(
        world,
        &format!("revert -n {NAMESPACE} statefulset/store --to {first}"),
        None,
    )?;
    assert!(
        format!("{reverted:?}").contains("its replicas stay as they are"),
        "{reverted:?}"
    );
    assert_eq!(kubectl.get("statefulset store")?["spec"]["replicas"], 1);
    kubectl.run("delete statefulset store").map(drop)
}

fn of_removals(world: &World, kubectl: &Kubectl) -> Result<()> {
    let policies = list(
        &[
            policy("DELETE", &["configmaps", "pods"]),
            policy("CREATE", &["pods/eviction"]),
        ]
        .concat(),
    );
    kubectl.feed("apply --filename=-", &policies)?;
    foresees(world, "delete deployment/web", &[], "PodEnds web-")?;
    kubectl.run("label configmap settings protected=yes")?;
    kubectl.run("label pods --selector=app=web protected=yes")?;
    let node = eventually("the pod has a node", || {
        let pods = kubectl.get("pods --selector=app=web")?;
        Ok(pods["items"][0]["spec"]["nodeName"]
            .as_str()
            .ok_or("no node")?
            .to_owned())
    })?;
    eventually("the policy is in force", || {
        foresees(
            world,
            "delete configmap/settings",
            &[],
            "Rejected settings: protected",
        )
    })?;
    for (words, expected) in [
        (
            "delete deployment/web".to_owned(),
            "Rejected web-: protected",
        ),
        (
            format!("delete namespace/{NAMESPACE}"),
            "StaysTerminating promises",
        ),
        (
            "delete namespace/kube-public".to_owned(),
            "Rejected kube-public",
        ),
        (format!("drain {node}"), "Rejected web-: protected"),
        (format!("lose {node}"), "ControlPlaneLost: the only server"),
    ] {
        foresees(world, &words, &[], expected)?;
    }
    foresees(
        world,
        "apply -f -",
        &[settings("2")],
        "Rejected web: its pods are not deleted",
    )?;
    kubectl.feed("delete --filename=-", &policies).map(drop)
}
