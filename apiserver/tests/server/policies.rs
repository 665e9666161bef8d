//! What a namespace allows: quotas, limits and disruption budgets, over the API.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Rest};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod(name: &str, resources: Value) -> Value {
    let container = json!({"name": "web", "image": "nginx:1.27", "resources": resources});
    json!({"metadata": {"name": name, "labels": {"app": "web"}}, "spec": {"containers": [container]}})
}

pub async fn with_account(client: &mut Rest) {
    let account = json!({"metadata": {"name": "default"}});
    client
        .json(
            Method::POST,
            &format!("{NAMESPACE}/serviceaccounts"),
            account,
        )
        .await;
}

/// Asks until what the quota says is used is this.
pub async fn until_used(client: &mut Rest, quota: &str, used: Value) {
    let path = format!("{NAMESPACE}/resourcequotas/{quota}");
    loop {
        let (_, quota) = client.json(Method::GET, &path, Value::Null).await;
        if quota["status"]["used"] == used {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_crowd_exceeds_a_quota() {
    const WRITERS: usize = 8;
    const EACH: usize = 4;
    const ALLOWED: usize = 10;
    let (cluster, mut client) = Cluster::with_admin().await;
    let secrets = format!("{NAMESPACE}/secrets");
    client
        .json(
            Method::POST,
            &secrets,
            json!({"metadata": {"name": "early"}}),
        )
        .await;
    let quota =
        json!({"metadata": {"name": "few"}, "spec": {"hard": {"secrets": ALLOWED.to_string()}}});
    client
        .create(&format!("{NAMESPACE}/resourcequotas"), quota)
        .await;
    until_used(&mut client, "few", json!({"secrets": "1"})).await;

    let writers = (0..WRITERS).map(|writer| {
        let (client, secrets) = (cluster.rest(ADMIN), &secrets);
        async move {
            let mut client = client.await;
            let mut made = 0;
            for index in 0..EACH {
                let secret = json!({"metadata": {"name": format!("s-{writer}-{index}")}});
                let (code, response) = client.json(Method::POST, secrets, secret).await;
                let refused = format!(
                    "secrets \"s-{writer}-{index}\" is forbidden: exceeded quota: few, requested: secrets=1, used: secrets={ALLOWED}, limited: secrets={ALLOWED}"
                );
                assert!(code == 201 || (code == 403 && response["message"] == refused), "{code} {response}");
                made += usize::from(code == 201);
            }
            made
        }
    });
    let made: usize = futures::future::join_all(writers).await.into_iter().sum();
    assert_eq!(made, ALLOWED - 1);

    client
        .json(Method::DELETE, &format!("{secrets}/early"), Value::Null)
        .await;
    until_used(
        &mut client,
        "few",
        json!({"secrets": (ALLOWED - 1).to_string()}),
    )
    .await;
    let (code, response) = client
        .json(
            Method::POST,
            &secrets,
            json!({"metadata": {"name": "late"}}),
        )
        .await;
    assert_eq!(
        code, 201,
        "what was given back can be had again: {response}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_of_cpu_wants_every_pod_to_say_what_it_needs() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    with_account(&mut client).await;
    let quota = json!({"metadata": {"name": "compute"}, "spec": {"hard": {"requests.cpu": "1", "pods": "5"}}});
    client
        .json(Method::POST, &format!("{NAMESPACE}/resourcequotas"), quota)
        .await;
    until_used(
        &mut client,
        "compute",
        json!({"pods": "0", "requests.cpu": "0"}),
    )
    .await;

    let (code, refused) = client
        .json(Method::POST, PODS, pod("silent", json!({})))
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "pods \"silent\" is forbidden: failed quota: compute: must specify requests.cpu for: web"
    );
    let asking = |cpu: &str| json!({"requests": {"cpu": cpu}});
    let (code, refused) = client
        .json(Method::POST, PODS, pod("greedy", asking("1500m")))
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "pods \"greedy\" is forbidden: exceeded quota: compute, requested: requests.cpu=1500m, used: requests.cpu=0, limited: requests.cpu=1"
    );

    let limits = json!({"metadata": {"name": "usual"}, "spec": {"limits": [
        {"type": "Container", "defaultRequest": {"cpu": "300m"}, "default": {"cpu": "400m"}, "max": {"cpu": "2"}}]}});
    client
        .create(&format!("{NAMESPACE}/limitranges"), limits)
        .await;
    // Admission reads the cache, which a read brings up to date.
    client
        .json(
            Method::GET,
            &format!("{NAMESPACE}/limitranges/usual"),
            Value::Null,
        )
        .await;
    let made = client.create(PODS, pod("silent", json!({}))).await;
    let resources = &made["spec"]["containers"][0]["resources"];
    assert_eq!(
        *resources,
        json!({"requests": {"cpu": "300m"}, "limits": {"cpu": "400m"}})
    );
    until_used(
        &mut client,
        "compute",
        json!({"pods": "1", "requests.cpu": "300m"}),
    )
    .await;
    let (code, refused) = client
        .json(
            Method::POST,
            PODS,
            pod("big", json!({"limits": {"cpu": "3"}})),
        )
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "pods \"big\" is forbidden: maximum cpu usage per Container is 2, but limit is 3"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_eviction_waits_for_its_budget() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    with_account(&mut client).await;
    for name in ["a", "b"] {
        client.json(Method::POST, PODS, pod(name, json!({}))).await;
        let binding = json!({"metadata": {"name": name}, "target": {"kind": "Node", "name": "n1"}});
        client
            .json(Method::POST, &format!("{PODS}/{name}/binding"), binding)
            .await;
        let running = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        client
            .json(Method::PATCH, &format!("{PODS}/{name}/status"), running)
            .await;
    }
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"metadata": {"name": "web"}, "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}}});
    client.create(budgets, budget).await;
    let evict = |name: &str| {
        let eviction =
            json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        (format!("{PODS}/{name}/eviction"), eviction)
    };

    // Nobody has counted yet.
    let (path, eviction) = evict("a");
    let (code, refused) = client.json(Method::POST, &path, eviction.clone()).await;
    assert_eq!(
        (code, &refused["details"]["retryAfterSeconds"]),
        (429, &json!(10)),
        "{refused}"
    );

    let counted = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 1, "desiredHealthy": 1,
        "currentHealthy": 2, "expectedPods": 2}});
    let (code, status) = client
        .json(Method::PATCH, &format!("{budgets}/web/status"), counted)
        .await;
    assert_eq!(code, 200, "{status}");
    client.create(&path, eviction).await;
    let (_, leaving) = client
        .json(Method::GET, &format!("{PODS}/a"), Value::Null)
        .await;
    assert!(
        leaving["metadata"]["deletionTimestamp"].is_string(),
        "{leaving}"
    );
    let conditions = leaving["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert!(
        conditions
            .iter()
            .any(|condition| condition["reason"] == "EvictionByEvictionAPI"),
        "{leaving}"
    );

    let (path, eviction) = evict("b");
    let (code, refused) = client.json(Method::POST, &path, eviction).await;
    assert_eq!(code, 429);
    assert_eq!(
        refused["message"],
        "Cannot evict pod as it would violate the pod's disruption budget."
    );
    assert_eq!(
        refused["details"]["causes"],
        json!([{"reason": "DisruptionBudget", "message": "The disruption budget web needs 1 healthy pods and has 2 currently"}])
    );
    let (_, budget) = client
        .json(Method::GET, &format!("{budgets}/web"), Value::Null)
        .await;
    assert_eq!(budget["status"]["disruptionsAllowed"], 0);
    assert!(
        budget["status"]["disruptedPods"]["a"].is_string(),
        "{budget}"
    );
}
