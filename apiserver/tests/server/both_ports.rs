//! What is authorized is what is done, on the REST port and on the gRPC port.

use http::Method;
use keelson_grpc::api::api_client::ApiClient;
use keelson_grpc::api::{CallRequest, Options, Target, Verb, WatchRequest};
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::harness::{ADMIN, Cluster, Events, Rest, write_identity};

const PODS: &str = "/api/v1/namespaces/default/pods";
const VERBS: [&str; 8] = [
    "get",
    "list",
    "watch",
    "create",
    "update",
    "patch",
    "delete",
    "deletecollection",
];

/// One request about pods in `default`, as a dry run where it writes.
#[derive(Debug, Clone, Copy)]
struct Asked {
    verb: &'static str,
    name: &'static str,
    subresource: &'static str,
    fields: &'static str,
    labels: &'static str,
}

/// The code, and whether the response shows each of the two pods.
type Outcome = (u16, [bool; 2]);

fn outcome(code: u16, body: &[u8]) -> Outcome {
    let body = String::from_utf8_lossy(body);
    (
        code,
        ["mine", "theirs"].map(|name| code < 300 && body.contains(&format!(r#""name":"{name}""#))),
    )
}

fn pod(name: &str, node: &str) -> Value {
    let container = json!({
        "name": "main", "image": "private/image", "args": ["--password=argument"],
        "env": [{ "name": "PASSWORD", "value": "environment" }], "ports": [{ "name": "web", "containerPort": 80 }],
    });
    let metadata = json!({ "name": name, "labels": { "owner": name }, "annotations": { "note": "annotation" } });
    json!({ "metadata": metadata, "spec": { "nodeName": node, "containers": [container] } })
}

impl Asked {
    /// A write aims at the other pod wherever the body could choose.
    fn body(self, stored: &[Value; 2]) -> (&'static str, String) {
        let aimed = &stored[usize::from(self.name != "mine")];
        match self.verb {
            "create" if self.subresource == "eviction" => {
                let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": aimed["metadata"]["name"] } });
                ("application/json", eviction.to_string())
            }
            "create" => ("application/json", pod("new", "a").to_string()),
            "update" => ("application/json", aimed.to_string()),
            "patch" => ("application/merge-patch+json", "{}".to_owned()),
            _ => ("application/json", String::new()),
        }
    }

    /// None: REST cannot say it.
    async fn by_rest(self, client: &mut Rest, stored: &[Value; 2]) -> Option<Outcome> {
        let method = match (self.verb, self.name.is_empty(), self.subresource.is_empty()) {
            ("get", false, _) | ("list" | "watch", true, true) => Method::GET,
            ("create", true, true) | ("create", false, false) => Method::POST,
            ("update", false, _) => Method::PUT,
            ("patch", false, _) => Method::PATCH,
            ("delete", false, _) | ("deletecollection", true, true) => Method::DELETE,
            _ => return None,
        };
        let Asked {
            name,
            subresource,
            fields,
            labels,
            ..
        } = self;
        let watch = if self.verb == "watch" {
            "&watch=1&allowWatchBookmarks=1"
        } else {
            ""
        };
        let path = format!("{PODS}/{name}/{subresource}");
        let path = format!(
            "{}?dryRun=All&fieldSelector={fields}&labelSelector={labels}{watch}",
            path.trim_end_matches('/')
        );
        let (content_type, body) = self.body(stored);
        if self.verb != "watch" {
            let (code, _, body) = client
                .send(method, &path, &[("content-type", content_type)], &body)
                .await;
            return Some(outcome(code.as_u16(), &body));
        }
        let response = client.open(method, &path, &[], "").await;
        let (code, mut seen) = (response.status().as_u16(), String::new());
        let mut events = Events::new(response.into_body());
        while let Some(event) = events.next().await.filter(|event| event["type"] == "ADDED") {
            seen += &event.to_string();
        }
        Some(outcome(code, seen.as_bytes()))
    }

    async fn by_grpc(self, client: &mut ApiClient<Channel>, stored: &[Value; 2]) -> Outcome {
        let target = Some(target(self.name, self.subresource));
        let (field_selector, label_selector) = (self.fields.to_owned(), self.labels.to_owned());
        let options = Some(Options {
            field_selector,
            label_selector,
            dry_run: true,
            ..Options::default()
        });
        if self.verb == "watch" {
            let request = WatchRequest {
                target,
                options,
                send_initial_events: true,
                ..WatchRequest::default()
            };
            let events = client
                .watch(request)
                .await
                .expect("a watch")
                .into_inner()
                .message()
                .await
                .expect("events");
            let seen: Vec<u8> = events
                .expect("events")
                .events
                .iter()
                .flat_map(|event| event.object.to_vec())
                .collect();
            let status: Value = serde_json::from_slice(&seen).unwrap_or_default();
            return outcome(
                status["code"].as_u64().map_or(200, |code| code as u16),
                &seen,
            );
        }
        let verb = Verb::from_str_name(
            &self
                .verb
                .replace("collection", "_collection")
                .to_uppercase(),
        )
        .expect("a verb");
        let (content_type, body) = self.body(stored);
        let (body, content_type) = (body.into(), content_type.to_owned());
        let request = CallRequest {
            verb: verb.into(),
            target,
            options,
            body,
            content_type,
            guard: None,
        };
        let response = client.call(request).await.expect("a response").into_inner();
        outcome(response.code as u16, &response.body)
    }
}

fn target(name: &str, subresource: &str) -> Target {
    let [version, resource, namespace, name, subresource] =
        ["v1", "pods", "default", name, subresource].map(str::to_owned);
    Target {
        group: String::new(),
        version,
        resource,
        namespace,
        name,
        subresource,
    }
}

async fn with_two_pods(user: &str, group: &str) -> (Cluster, Rest, [Value; 2]) {
    let cluster = Cluster::start().await;
    write_identity(cluster.directory.path(), "user", user, group);
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .create(
            "/api/v1/namespaces/default/serviceaccounts",
            json!({ "metadata": { "name": "default" } }),
        )
        .await;
    let stored = [
        admin.create(PODS, pod("mine", "a")).await,
        admin.create(PODS, pod("theirs", "b")).await,
    ];
    (cluster, admin, stored)
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_allowed_one_object_reaches_no_other_and_both_ports_agree() {
    let (cluster, mut admin, stored) = with_two_pods("ada", "").await;
    let resources = ["pods", "pods/status", "pods/eviction"];
    admin
        .grant("ada", json!([{ "apiGroups": [""], "resources": resources, "verbs": VERBS, "resourceNames": ["mine"] }]))
        .await;
    let mut grpc = cluster.grpc("user").await;
    let selectors = [
        ("", ""),
        ("metadata.name=mine", ""),
        ("metadata.name=theirs", ""),
        ("metadata.name!=mine", ""),
        ("metadata.name=mine,metadata.name=theirs", ""),
        ("spec.nodeName=b", ""),
        ("", "owner=theirs"),
    ];
    let mut allowed = Vec::new();
    for verb in VERBS {
        // A watch that is left ends its connection.
        let mut rest = cluster.with_certificate("user").await;
        for name in ["", "mine", "theirs"] {
            for subresource in ["", "status", "eviction", "ephemeralcontainers"] {
                for (fields, labels) in selectors {
                    let asked = Asked {
                        verb,
                        name,
                        subresource,
                        fields,
                        labels,
                    };
                    let by_grpc = asked.by_grpc(&mut grpc, &stored).await;
                    assert!(!by_grpc.1[1], "{asked:?} reaches the other pod");
                    assert!(
                        by_grpc.0 >= 400
                            || name == "mine"
                            || fields.starts_with("metadata.name=mine"),
                        "{asked:?}"
                    );
                    if let Some(by_rest) = asked.by_rest(&mut rest, &stored).await {
                        assert_eq!(by_rest, by_grpc, "{asked:?}");
                        if verb == "watch" {
                            rest = cluster.with_certificate("user").await;
                        }
                    }
                    allowed.extend(by_grpc.1[0].then_some(verb));
                }
            }
        }
    }
    allowed.dedup();
    assert_eq!(
        allowed,
        [
            "get",
            "list",
            "watch",
            "update",
            "patch",
            "delete",
            "deletecollection"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_of_other_nodes_pods_only_what_policies_need() {
    let (cluster, mut admin, _) = with_two_pods("system:node:a", "system:nodes").await;
    let (mut rest, mut grpc) = (
        cluster.with_certificate("user").await,
        cluster.grpc("user").await,
    );
    let check = |pod: &Value| {
        let (text, is_own) = (pod.to_string(), pod["metadata"]["name"] == "mine");
        for confidential in ["environment", "argument", "annotation", "private/image"] {
            assert_eq!(
                text.contains(confidential),
                is_own,
                "{confidential}: {text}"
            );
        }
        assert_eq!(pod["metadata"]["labels"]["owner"], pod["metadata"]["name"]);
        assert_eq!(pod["spec"]["containers"][0]["ports"][0]["name"], "web");
    };
    let (_, list) = rest.json(Method::GET, "/api/v1/pods", Value::Null).await;
    assert_eq!(
        list["items"]
            .as_array()
            .expect("pods")
            .iter()
            .inspect(|pod| check(pod))
            .count(),
        2
    );
    check(
        &rest
            .json(Method::GET, &format!("{PODS}/theirs"), Value::Null)
            .await
            .1,
    );
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let (_, _, rows) = rest
        .send(
            Method::GET,
            &format!("{PODS}?includeObject=Object"),
            &table,
            "",
        )
        .await;
    check(&serde_json::from_slice::<Value>(&rows).expect("a table")["rows"][1]["object"]);

    let mut by_rest = Events::new(
        rest.open(Method::GET, "/api/v1/pods?watch=1", &[], "")
            .await
            .into_body(),
    );
    let request = WatchRequest {
        target: Some(target("", "")),
        ..WatchRequest::default()
    };
    let mut by_grpc = grpc.watch(request).await.expect("a watch").into_inner();
    for name in ["mine", "theirs"] {
        let (code, _) = admin
            .json(
                Method::DELETE,
                &format!("{PODS}/{name}?gracePeriodSeconds=0"),
                Value::Null,
            )
            .await;
        assert_eq!(code, 200);
    }
    let mut deleted = 0;
    while deleted < 2 {
        let event = by_rest.next().await.expect("an event");
        check(&event["object"]);
        deleted += usize::from(event["type"] == "DELETED");
    }
    while deleted < 4 {
        for event in by_grpc
            .message()
            .await
            .expect("events")
            .expect("an open watch")
            .events
        {
            check(&serde_json::from_slice(&event.object).expect("a pod"));
            deleted += usize::from(event.r#type().as_str_name() == "DELETED");
        }
    }
}
