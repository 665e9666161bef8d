//! The audit log and the audit webhook, for requests of both ports.

use std::sync::{Arc, Mutex};

use http::{Method, Response};
use keelson_grpc::api::{CallRequest, Target, Verb};
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Events, NOBODY, eventually};
use crate::listener::listen;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

const POLICY: &str = "apiVersion: audit.k8s.io/v1 # This is required.\r
kind: Policy\r
omitManagedFields: true\r
\r
rules:\r
  # Everything about ConfigMaps.\r
  - level: RequestResponse\r
    resources:\r
    - group: \"\"\r
      resources: [\"configmaps\"]\r
  - level: Metadata\r
    nonResourceURLs: [\"/version\"]\r
    omitStages: [RequestReceived]\r
";

fn logged(cluster: &Cluster) -> Vec<Value> {
    let text =
        std::fs::read_to_string(cluster.directory.path().join("audit.log")).expect("an audit log");
    text.split_inclusive('\n')
        .filter_map(|line| serde_json::from_str(line.strip_suffix('\n')?).ok())
        .collect()
}

/// The events of one request, once there are so many.
async fn events_of(cluster: &Cluster, id: &str, count: usize) -> Vec<Value> {
    eventually(id, async || {
        let own: Vec<Value> = logged(cluster)
            .into_iter()
            .filter(|event| event["auditID"] == id)
            .collect();
        (own.len() >= count).then_some(own)
    })
    .await
}

fn stages(events: &[Value]) -> Vec<&str> {
    events
        .iter()
        .map(|event| event["stage"].as_str().unwrap_or_default())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_changes_on_both_ports_are_logged_without_their_bodies() {
    let cluster = Cluster::start_with(|directory| {
        vec![format!(
            "--audit-log-path={}/audit.log",
            directory.display()
        )]
    })
    .await;
    let mut admin = cluster.rest(ADMIN).await;
    let map =
        json!({ "metadata": { "generateName": "m-" }, "data": { "password": "confidential" } });
    let name = admin.create(MAPS, map).await["metadata"]["name"]
        .as_str()
        .expect("a name")
        .to_owned();
    admin.json(Method::GET, MAPS, Value::Null).await;
    let [version, resource, namespace] = ["v1", "configmaps", "default"].map(str::to_owned);
    let target = Some(Target {
        version,
        resource,
        namespace,
        name: name.clone(),
        ..Target::default()
    });
    let delete = CallRequest {
        verb: Verb::Delete.into(),
        target,
        ..CallRequest::default()
    };
    assert_eq!(
        cluster
            .grpc("admin")
            .await
            .call(delete)
            .await
            .expect("a response")
            .into_inner()
            .code,
        200
    );

    let events = eventually("two events", async || {
        Some(logged(&cluster)).filter(|events| events.len() >= 2)
    })
    .await;
    let told = |event: &Value| {
        let fields = [
            "/verb",
            "/user/username",
            "/objectRef/name",
            "/requestURI",
            "/responseStatus/code",
            "/sourceIPs",
        ];
        fields
            .map(|pointer| event.pointer(pointer).cloned().unwrap_or_default())
            .to_vec()
            .into()
    };
    let expected = [
        json!(["create", "admin", name, MAPS, 201, ["127.0.0.1"]]),
        json!([
            "delete",
            "kubernetes-admin",
            name,
            format!("{MAPS}/{name}"),
            200,
            ["127.0.0.1"]
        ]),
    ];
    assert_eq!(events.iter().map(told).collect::<Vec<Value>>(), expected);
    assert_eq!(stages(&events), ["ResponseComplete"; 2]);
    assert!(!events[0].to_string().contains("confidential"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_decides_levels_and_stages_for_the_log_and_the_webhook() {
    let mut cluster = Cluster::start().await;
    let posted = Arc::new(Mutex::new(Vec::new()));
    let seen = posted.clone();
    let address = listen(&cluster, move |head, list| {
        assert_eq!(
            (&list["kind"], &head.headers["authorization"]),
            (&json!("EventList"), &"Bearer t".parse().unwrap())
        );
        seen.lock()
            .expect("a list")
            .extend(list["items"].as_array().cloned().unwrap_or_default());
        Some(Response::new(String::new()))
    })
    .await;
    let file = |name: &str| cluster.directory.path().join(name).display().to_string();
    let kubeconfig = json!({
        "clusters": [{ "name": "c", "cluster": { "server": format!("https://{address}/events"), "certificate-authority": "ca.crt" } }],
        "users": [{ "name": "u", "user": { "token": "t" } }],
    });
    std::fs::write(file("webhook.yaml"), kubeconfig.to_string()).expect("written");
    std::fs::write(file("policy.yaml"), POLICY).expect("written");
    cluster.flags = vec![
        format!("--audit-policy-file={}", file("policy.yaml")),
        format!("--audit-log-path={}", file("audit.log")),
        format!("--audit-webhook-config-file={}", file("webhook.yaml")),
        "--audit-log-mode=blocking".to_owned(),
    ];
    cluster.restart().await;

    let mut admin = cluster.rest(ADMIN).await;
    let map = json!({ "metadata": { "name": "a" }, "data": { "k": "v" } }).to_string();
    let (_, headers, _) = admin
        .send(
            Method::POST,
            MAPS,
            &[("content-type", "application/json")],
            &map,
        )
        .await;
    let events = events_of(&cluster, headers["audit-id"].to_str().expect("text"), 2).await;
    assert_eq!(stages(&events), ["RequestReceived", "ResponseComplete"]);
    let created = &events[1];
    assert_eq!(
        (
            &created["requestObject"]["data"]["k"],
            &created["responseObject"]["data"]["k"]
        ),
        (&json!("v"), &json!("v"))
    );
    assert!(created["responseObject"]["metadata"]["managedFields"].is_null());
    assert_eq!(
        created["annotations"]["authorization.k8s.io/decision"],
        "allow"
    );

    admin
        .send(
            Method::GET,
            MAPS,
            &[("audit-id", "denied"), ("impersonate-user", "bob")],
            "",
        )
        .await;
    let denied = &events_of(&cluster, "denied", 2).await[1];
    assert_eq!(
        (
            &denied["user"]["username"],
            &denied["impersonatedUser"]["username"]
        ),
        (&json!("admin"), &json!("bob"))
    );
    assert_eq!(
        (
            &denied["responseStatus"]["code"],
            &denied["responseStatus"]["reason"]
        ),
        (&json!(403), &json!("Forbidden"))
    );
    assert_eq!(
        denied["annotations"]["authorization.k8s.io/decision"],
        "forbid"
    );

    cluster
        .rest("wrong")
        .await
        .send(Method::GET, MAPS, &[("audit-id", "unknown")], "")
        .await;
    let unknown = events_of(&cluster, "unknown", 1).await;
    assert_eq!(
        (stages(&unknown), &unknown[0]["user"]),
        (vec!["ResponseStarted"], &json!({}))
    );
    assert_eq!(
        unknown[0]["responseStatus"]["message"],
        "Authentication failed, attempted: bearer"
    );

    let headers = [("audit-id", "version"), ("x-forwarded-for", "192.0.2.7")];
    cluster
        .rest(NOBODY)
        .await
        .send(Method::GET, "/version", &headers, "")
        .await;
    let version = events_of(&cluster, "version", 1).await;
    assert_eq!(
        (stages(&version), &version[0]["sourceIPs"]),
        (vec!["ResponseComplete"], &json!(["192.0.2.7", "127.0.0.1"]))
    );

    let watch = admin
        .open(
            Method::GET,
            &format!("{MAPS}?watch=1"),
            &[("audit-id", "watch")],
            "",
        )
        .await;
    let mut watch = Events::new(watch.into_body());
    watch.next().await.expect("an event");
    assert_eq!(
        stages(&events_of(&cluster, "watch", 2).await),
        ["RequestReceived", "ResponseStarted"]
    );
    drop((watch, admin));
    assert_eq!(
        stages(&events_of(&cluster, "watch", 3).await)[2],
        "ResponseComplete"
    );

    // The batch is not full, and goes when the server ends.
    cluster.restart().await;
    assert_eq!(*posted.lock().expect("a list"), logged(&cluster));
}
