//! What a user does in a run. Wherever faults strike, each scenario must come to the same end.

use futures::future::{FutureExt as _, LocalBoxFuture, join_all};
use keelson_grpc::api::Verb;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::invariants::COLLECTED;
use crate::objects::{NAMESPACE, Object, Objects};
use crate::servers::{request, target};
use crate::{machine, network, nodes, store};

pub type Scenario = (&'static str, fn() -> LocalBoxFuture<'static, ()>);

pub const ALL: [Scenario; 8] = [
    ("rollout", || rollout().boxed_local()),
    ("statefulset", || stateful_set().boxed_local()),
    ("jobs", || jobs().boxed_local()),
    ("drain", || drain().boxed_local()),
    ("owners", || owners().boxed_local()),
    ("addresses", || addresses().boxed_local()),
    ("namespace", || namespace().boxed_local()),
    ("preemption", || preemption().boxed_local()),
];

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const WITHOUT_NAMESPACE: [&str; 4] = [
    "nodes",
    "namespaces",
    "persistentvolumes",
    "scheduling.k8s.io/priorityclasses",
];

/// What the user is waiting for.
pub static AWAITED: Mutex<&str> = Mutex::new("");

/// What all runs start from.
pub async fn prepare() {
    for node in NODES {
        create("nodes", nodes::manifest(node)).await;
    }
    let is_usable = |node: &Value| {
        node.items("spec.taints").is_empty() && !node.text("spec.podCIDR").is_empty()
    };
    until("the nodes can be used", |objects| {
        objects.all("Node").all(|node| is_usable(node))
    })
    .await;
}

async fn write(
    verb: Verb,
    resource: &str,
    (namespace, name): (&str, &str),
    body: Value,
    accepted: &[i32],
) -> Value {
    network::before_users_write(resource.rsplit('/').next().unwrap_or_default());
    let namespace = if WITHOUT_NAMESPACE.contains(&resource) {
        ""
    } else {
        namespace
    };
    request(
        "user",
        verb,
        target(resource, namespace, name),
        body,
        accepted,
    )
    .await
}

async fn create(resource: &str, object: Value) -> Value {
    write(Verb::Create, resource, (NAMESPACE, ""), object, &[]).await
}

async fn patch(resource: &str, name: &str, patch: Value) {
    write(Verb::Patch, resource, (NAMESPACE, name), patch, &[]).await;
}

async fn delete(resource: &str, name: &str, propagation: &str) {
    write(
        Verb::Delete,
        resource,
        (NAMESPACE, name),
        json!({ "propagationPolicy": propagation }),
        &[],
    )
    .await;
}

async fn until(what: &'static str, holds: impl Fn(&Objects) -> bool) {
    *AWAITED.lock() = what;
    store::until(|objects| holds(objects).then_some(())).await;
}

/// Exactly so many pods of the app are there, and all serve with this image.
fn serve(objects: &Objects, app: &str, image: &str, count: usize) -> bool {
    let pods = || {
        objects
            .pods_of(app)
            .filter(|pod| pod.text("status.phase") != "Failed")
    };
    pods().count() == count && pods().all(|pod| pod.is_serving() && pod.image() == image)
}

fn template(app: &str, image: &str) -> Value {
    let spec = json!({ "automountServiceAccountToken": false, "containers": [{ "name": "main", "image": image }] });
    json!({ "metadata": { "labels": { "app": app } }, "spec": spec })
}

fn workload(app: &str, image: &str, replicas: usize) -> Value {
    let spec = json!({ "replicas": replicas, "selector": { "matchLabels": { "app": app } }, "template": template(app, image) });
    json!({ "metadata": { "name": app }, "spec": spec })
}

fn new_image(image: &str) -> Value {
    json!({ "spec": { "template": { "spec": { "containers": [{ "name": "main", "image": image }] } } } })
}

fn job(name: &str, image: &str, completions: usize) -> Value {
    let mut template = template(name, image);
    template["spec"]["restartPolicy"] = json!("Never");
    json!({ "metadata": { "name": name }, "spec": { "completions": completions, "parallelism": 2, "template": template } })
}

async fn rollout() {
    let spec = json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }] });
    create(
        "services",
        json!({ "metadata": { "name": "web" }, "spec": spec }),
    )
    .await;
    create("apps/deployments", workload("web", "v1", 1)).await;
    until("web serves", |objects| serve(objects, "web", "v1", 1)).await;
    patch("apps/deployments", "web", new_image("v2")).await;
    // So soon that its controller may never see it.
    let young = store::until(|objects| {
        objects
            .pods_of("web")
            .find(|pod| pod.image() == "v2")
            .cloned()
    })
    .await;
    delete("pods", young.name(), "Background").await;
    machine::sleep(1..1500).await;
    patch(
        "apps/deployments",
        "web",
        json!({ "spec": { "replicas": 2 } }),
    )
    .await;
    until("web is rolled out", |objects| {
        serve(objects, "web", "v2", 2)
    })
    .await;
}

async fn stateful_set() {
    let (size, modes) = (json!({ "storage": "1Gi" }), json!(["ReadWriteOnce"]));
    for name in ["disk-1", "disk-2"] {
        let spec =
            json!({ "capacity": size, "accessModes": modes, "hostPath": { "path": "/data" } });
        create(
            "persistentvolumes",
            json!({ "metadata": { "name": name }, "spec": spec }),
        )
        .await;
    }
    let mut set = workload("db", "v1", 2);
    let claim =
        json!({ "accessModes": modes, "resources": { "requests": size }, "storageClassName": "" });
    set["spec"]["volumeClaimTemplates"] =
        json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    set["spec"]["template"]["spec"]["tolerations"] = json!([{ "key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 2 }]);
    create("apps/statefulsets", set).await;
    until("db serves", |objects| serve(objects, "db", "v1", 2)).await;

    let first = store::until(|objects| objects.named("Pod", "db-0").cloned()).await;
    nodes::set_reachable(first.text("spec.nodeName"), false).await;
    until("db-0 is evicted", |objects| {
        objects
            .with_uid("Pod", first.uid())
            .is_none_or(|pod| pod.is_terminating())
    })
    .await;
    machine::sleep(1000..8000).await;
    nodes::set_reachable(first.text("spec.nodeName"), true).await;
    patch("apps/statefulsets", "db", new_image("v2")).await;
    until("db is rolled out", |objects| serve(objects, "db", "v2", 2)).await;
}

async fn jobs() {
    create("batch/jobs", job("batch", "flaky", 3)).await;
    let mut indexed = job("indexed", "task", 2);
    indexed["spec"]["completionMode"] = json!("Indexed");
    indexed["spec"]["ttlSecondsAfterFinished"] = json!(1);
    create("batch/jobs", indexed).await;
    let is_complete = |objects: &Objects| {
        objects
            .named("Job", "batch")
            .is_some_and(|job| job.has_condition("Complete"))
    };
    until("both Jobs are done", |objects| {
        is_complete(objects) && objects.named("Job", "indexed").is_none()
    })
    .await;
}

async fn drain() {
    create("apps/replicasets", workload("quorum", "v1", 3)).await;
    let is_steady = |objects: &Objects| serve(objects, "quorum", "v1", 3);
    until("quorum serves", is_steady).await;
    let spec = json!({ "minAvailable": 2, "selector": { "matchLabels": { "app": "quorum" } } });
    create(
        "policy/poddisruptionbudgets",
        json!({ "metadata": { "name": "quorum" }, "spec": spec }),
    )
    .await;
    *AWAITED.lock() = "all pods are evicted";
    let pods: Vec<_> = store::read(|objects| objects.pods_of("quorum").cloned().collect());
    join_all(pods.iter().map(|pod| async move {
        let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod.name() } });
        let subresource = format!("{}/eviction", pod.name());
        // Whenever the budget seems to allow it, which is when a mistake shows.
        let allows = |objects: &Objects| {
            objects.all("PodDisruptionBudget").find(|budget| budget.number("status.disruptionsAllowed") > 0).map(drop)
        };
        loop {
            store::until(allows).await;
            machine::sleep(0..20).await;
            if write(Verb::Create, "pods", (NAMESPACE, &subresource), eviction.clone(), &[404, 429]).await["code"]
                != 429
            {
                break;
            }
            machine::sleep(1..300).await;
        }
    }))
    .await;
    until("quorum serves again", is_steady).await;
}

async fn owners() {
    let owner = |name: &'static str| create("secrets", json!({ "metadata": { "name": name } }));
    let references = |owners: &[&Value]| -> Value {
        let reference = |owner: &&Value| json!({ "apiVersion": "v1", "kind": owner.kind(), "name": owner.name(), "uid": owner.uid(), "blockOwnerDeletion": true });
        owners.iter().map(reference).collect()
    };
    let dependent = |name: &str, owners: &[&Value]| {
        let metadata = json!({ "name": name, "labels": { COLLECTED: "true" }, "ownerReferences": references(owners) });
        create("configmaps", json!({ "metadata": metadata }))
    };
    let (lasting, replaced) = (owner("lasting").await, owner("replaced").await);
    dependent("kept", &[&lasting]).await;
    dependent("shared", &[&lasting, &replaced]).await;
    let child = dependent("child", &[&replaced]).await;
    dependent("grandchild", &[&child]).await;
    dependent("adopted", &[&replaced]).await;
    let (waiting, leaving) = (owner("waiting").await, owner("leaving").await);
    dependent("blocking", &[&waiting]).await;
    dependent("orphan", &[&leaving]).await;
    machine::sleep(1..2000).await;

    patch(
        "configmaps",
        "adopted",
        json!({ "metadata": { "ownerReferences": references(&[&lasting]) } }),
    )
    .await;
    delete("secrets", "replaced", "Background").await;
    let successor = owner("replaced").await;
    dependent("of-successor", &[&successor]).await;
    delete("secrets", "waiting", "Foreground").await;
    delete("secrets", "leaving", "Orphan").await;
    until("the garbage is collected", |objects| {
        let dependents = ["grandchild", "blocking"].map(|name| objects.named("ConfigMap", name));
        objects.all("Secret").count() == 2 && dependents.iter().all(Option::is_none)
    })
    .await;
}

async fn addresses() {
    let mut daemons = workload("daemon", "v1", 0);
    daemons["spec"]
        .as_object_mut()
        .map(|spec| spec.remove("replicas"));
    daemons["spec"]["template"]["spec"]["nodeSelector"] = json!({ "pool": "new" });
    create("apps/daemonsets", daemons).await;
    let join = |name: &'static str| async move {
        machine::sleep(1..8000).await;
        let mut node = nodes::manifest(name);
        node["metadata"]["labels"] = json!({ "pool": "new" });
        create("nodes", node).await;
    };
    join_all(["node-4", "node-5"].map(join)).await;
    let service =
        |name| json!({ "metadata": { "name": name }, "spec": { "ports": [{ "port": 80 }] } });
    join_all(["a", "b", "c", "d"].map(|name| create("services", service(name)))).await;
    delete("nodes", "node-4", "Background").await;
    delete("services", "a", "Background").await;
    join_all(["node-6", "node-7"].map(join)).await;
    create("services", service("e")).await;
    until("each new node has its daemon", |objects| {
        serve(objects, "daemon", "v1", 3)
    })
    .await;
}

async fn namespace() {
    let mut template = job("tick", "task", 1);
    template["metadata"] = json!({});
    let spec =
        json!({ "schedule": "* * * * *", "concurrencyPolicy": "Forbid", "jobTemplate": template });
    create("namespaces", json!({ "metadata": { "name": "team" } })).await;
    let cron = json!({ "metadata": { "name": "tick" }, "spec": spec });
    write(Verb::Create, "batch/cronjobs", ("team", ""), cron, &[]).await;
    write(
        Verb::Create,
        "apps/deployments",
        ("team", ""),
        workload("app", "v1", 1),
        &[],
    )
    .await;
    until("the CronJob has a pod", |objects| {
        objects.pods_of("tick").next().is_some()
    })
    .await;
    machine::sleep(1..4000).await;
    delete("namespaces", "team", "Background").await;
    until("the namespace is gone", |objects| {
        objects.named("Namespace", "team").is_none()
    })
    .await;
    // What is left of the deletion must not reach the next namespace of that name.
    create("namespaces", json!({ "metadata": { "name": "team" } })).await;
    write(
        Verb::Create,
        "configmaps",
        ("team", ""),
        json!({ "metadata": { "name": "of-the-next-team" } }),
        &[],
    )
    .await;
}

async fn preemption() {
    let large = |app: &str, replicas| {
        let mut set = workload(app, "large", replicas);
        set["spec"]["template"]["spec"]["containers"][0]["resources"] =
            json!({ "requests": { "cpu": "1500m" } });
        set
    };
    create(
        "scheduling.k8s.io/priorityclasses",
        json!({ "metadata": { "name": "urgent" }, "value": 1000 }),
    )
    .await;
    create("apps/replicasets", large("filler", NODES.len())).await;
    until("all nodes are full", |objects| {
        serve(objects, "filler", "large", NODES.len())
    })
    .await;
    let mut urgent = large("urgent", 1);
    urgent["spec"]["template"]["spec"]["priorityClassName"] = json!("urgent");
    create("apps/replicasets", urgent).await;
    until("the urgent pod serves", |objects| {
        serve(objects, "urgent", "large", 1)
    })
    .await;
    delete("apps/replicasets", "urgent", "Foreground").await;
    until("all nodes are filled again", |objects| {
        serve(objects, "filler", "large", NODES.len())
    })
    .await;
}
