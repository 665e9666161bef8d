//! The history reads and sends large objects in pieces.

use base64::{Engine, engine::general_purpose::STANDARD};
use http::Method;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Rest};

const SECRETS: &str = "/api/v1/namespaces/large/secrets";
const COUNT: usize = 12;

/// Returns a cluster whose history begins with 12 MB of Secrets in the namespace `large`.
async fn with_large_secrets() -> (Cluster, Rest) {
    let (mut cluster, mut client) = Cluster::with_admin().await;
    client
        .create("/api/v1/namespaces", json!({"metadata": {"name": "large"}}))
        .await;
    for number in 0..COUNT {
        let data = json!({"release": STANDARD.encode(vec![number as u8; 750_000])});
        client
            .create(
                SECRETS,
                json!({"metadata": {"name": format!("s{number:02}")}, "data": data}),
            )
            .await;
    }
    cluster.flags.push(format!(
        "--history-dir={}",
        cluster.directory.path().join("history").display()
    ));
    cluster.restart().await;
    let client = cluster.rest(ADMIN).await;
    (cluster, client)
}

fn names(items: &Value, pointer: &str) -> Vec<String> {
    let name = |item: &Value| Some(item.pointer(pointer)?.as_str()?.to_owned());
    items
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(name)
        .collect()
}

fn all_names() -> Vec<String> {
    (0..COUNT).map(|number| format!("s{number:02}")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_the_past_with_a_limit_comes_in_pages() {
    let (_cluster, mut client) = with_large_secrets().await;
    let marker = client
        .create(
            "/api/v1/namespaces/large/configmaps",
            json!({"metadata": {"name": "marker"}}),
        )
        .await;
    let past = format!(
        "/keelson/v1/at/{}{SECRETS}",
        marker["metadata"]["resourceVersion"]
            .as_str()
            .expect("a version")
    );
    let whole = client.once(&past, |list| list["items"].is_array()).await;
    assert_eq!(names(&whole["items"], "/metadata/name"), all_names());

    for (accept, items, name) in [
        ("application/json", "items", "/metadata/name"),
        (
            "application/json;as=Table;g=meta.k8s.io;v=v1",
            "rows",
            "/cells/0",
        ),
    ] {
        let (mut pages, mut token) = (Vec::new(), String::new());
        while pages.is_empty() || !token.is_empty() {
            let path = format!("{past}?limit=500&continue={token}");
            let (_, _, body) = client
                .send(Method::GET, &path, &[("accept", accept)], "")
                .await;
            let page: Value = serde_json::from_slice(&body).expect("JSON");
            pages.push(names(&page[items], name));
            token = page["metadata"]["continue"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
        }
        assert_eq!((pages.len(), pages.concat()), (2, all_names()), "{accept}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_contents_of_a_deleted_namespace_are_sent_as_they_are_read() {
    const NAMESPACE: &str = "/api/v1/namespaces/large";
    const DELETED: &str = "/keelson/v1/history/deleted?resource=namespaces&name=large";
    let (_cluster, mut client) = with_large_secrets().await;
    client.json(Method::DELETE, NAMESPACE, Value::Null).await;
    let emptied = json!({"metadata": {"name": "large"}, "spec": {"finalizers": []}});
    client
        .json(Method::PUT, &format!("{NAMESPACE}/finalize"), emptied)
        .await;
    client
        .once(DELETED, |deleted| deleted["contents"].is_array())
        .await;

    let (_, headers, body) = client.send(Method::GET, DELETED, &[], "").await;
    let mut deleted: Value = serde_json::from_slice(&body).expect("JSON");
    deleted["contents"]
        .as_array_mut()
        .expect("a list")
        .retain(|content| content["resource"] == "secrets");
    assert_eq!(
        names(&deleted["contents"], "/object/metadata/name"),
        all_names()
    );
    assert_eq!(
        (
            &deleted["object"]["metadata"]["name"],
            &deleted["dependents"]
        ),
        (&json!("large"), &json!([]))
    );
    assert!(
        !headers.contains_key("content-length"),
        "the response was made as a whole"
    );
}
