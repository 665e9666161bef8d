//! A server with little memory serves all that it has accepted, and rejects what it could not hold.

use http::Method;
use keelson_grpc::api::{CallRequest, Options, Target, Verb};
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Events, eventually};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";

/// Starts a server that has 512 KiB for the JSON of large objects, and 5.3 MiB for the footprint of
/// all.
async fn small_server() -> Cluster {
    Cluster::start_with(|directory| {
        vec![
            "--machine-memory=16Mi".into(),
            format!("--scratch-dir={}", directory.display()),
        ]
    })
    .await
}

/// Returns the disk space of the server's scratch file, which has no name.
fn scratch_bytes(cluster: &Cluster) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let descriptors = std::fs::read_dir("/proc/self/fd")
        .expect("procfs")
        .flatten()
        .map(|entry| entry.path());
    let own = descriptors.filter(|path| {
        path.read_link()
            .is_ok_and(|file| file.starts_with(cluster.directory.path()))
    });
    own.filter_map(|path| path.metadata().ok())
        .filter(|file| file.nlink() == 0)
        .map(|file| file.blocks() * 512)
        .sum()
}

fn data(number: usize) -> Value {
    json!({ "a": format!("{number:04}").repeat(75_000) })
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_beyond_memory_are_served_in_every_form_and_after_a_restart() {
    let mut cluster = small_server().await;
    let mut client = cluster.rest(ADMIN).await;
    let selected = format!("{MAPS}?labelSelector=large");
    let mut events = Events::new(
        client
            .open(Method::GET, &format!("{selected}&watch=1"), &[], "")
            .await
            .into_body(),
    );
    let mut client = cluster.rest(ADMIN).await;
    for number in 0..20 {
        let metadata = json!({ "name": format!("m{number:02}"), "labels": { "large": "" } });
        client
            .create(MAPS, json!({ "metadata": metadata, "data": data(number) }))
            .await;
        assert!(events.next().await.expect("an event")["object"]["data"] == data(number));
    }
    assert!(
        scratch_bytes(&cluster) >= 19 * 300_000,
        "{}",
        scratch_bytes(&cluster)
    );
    drop((events, client));
    cluster.restart().await;

    let mut client = cluster.rest(ADMIN).await;
    let is_whole = |items: &[Value]| {
        items
            .iter()
            .map(|item| item["data"].clone())
            .eq((0..20).map(data))
    };
    for accept in ["application/json", "application/vnd.kubernetes.protobuf"] {
        let (_, _, body) = client
            .send(Method::GET, &selected, &[("accept", accept)], "")
            .await;
        let list: Value = match accept {
            "application/json" => serde_json::from_slice(&body).expect("JSON"),
            _ => apiserver_schema::protobuf::decode(&body).expect("protobuf"),
        };
        assert!(
            is_whole(list["items"].as_array().expect("items")),
            "{accept}"
        );
    }

    let (mut grpc, mut pages) = (
        cluster
            .grpc("admin")
            .await
            .max_decoding_message_size(5 << 20),
        Vec::new(),
    );
    let mut options = Options {
        label_selector: "large".into(),
        limit: 500,
        ..Options::default()
    };
    while pages.is_empty() || !options.continue_token.is_empty() {
        let target = Target {
            version: "v1".into(),
            resource: "configmaps".into(),
            ..Target::default()
        };
        let (verb, target, asked) = (Verb::List.into(), Some(target), Some(options.clone()));
        let response = grpc
            .call(CallRequest {
                verb,
                target,
                options: asked,
                ..CallRequest::default()
            })
            .await;
        let page: Value =
            serde_json::from_slice(&response.expect("a page").into_inner().body).expect("JSON");
        options.continue_token = page["metadata"]["continue"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        pages.push(page["items"].as_array().expect("items").clone());
    }
    assert!(pages.len() == 2 && is_whole(&pages.concat()));

    let (code, patched) = client
        .json(
            Method::PATCH,
            &format!("{MAPS}/m19"),
            json!({ "data": { "b": "c" } }),
        )
        .await;
    assert!(code == 200 && patched["data"]["a"] == data(19)["a"]);
    assert_eq!(
        client.json(Method::DELETE, &selected, Value::Null).await.0,
        200
    );
    assert_eq!(
        client.json(Method::GET, &selected, Value::Null).await.1["items"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_server_rejects_creates_starts_again_and_takes_deletes() {
    let mut cluster = small_server().await;
    let mut client = cluster.rest(ADMIN).await;
    let template = |number: usize| {
        let container = json!({ "name": "c", "image": "i", "args": ["x".repeat(200_000)] });
        json!({ "metadata": { "name": format!("t{number}") }, "template": { "spec": { "containers": [container] } } })
    };
    let mut accepted = 0;
    let status = loop {
        match client
            .json(Method::POST, TEMPLATES, template(accepted))
            .await
        {
            (201, _) if accepted < 10 => accepted += 1,
            (code, status) => {
                break (
                    code,
                    status["message"].as_str().unwrap_or_default().to_owned(),
                );
            }
        }
    };
    assert!(accepted >= 4 && status.0 == 403, "{accepted} {status:?}");
    assert!(
        status
            .1
            .contains("the limit on this server is 5 MiB of its 16 MiB: delete objects"),
        "{status:?}"
    );

    drop(client);
    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    assert_eq!(
        client.json(Method::POST, TEMPLATES, template(99)).await.0,
        403
    );
    assert_eq!(
        client.json(Method::DELETE, TEMPLATES, Value::Null).await.0,
        200
    );
    eventually("creates resume", async || {
        match client.json(Method::POST, TEMPLATES, template(99)).await.0 {
            201 => Ok(()),
            code => Err(code),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_json_body_ends_with_a_line_break() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .create(
            MAPS,
            json!({ "metadata": { "name": "large" }, "data": data(0) }),
        )
        .await;
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for path in [
        "/api",
        "/api/v1",
        "/api/v1/namespaces/default",
        MAPS,
        &format!("{MAPS}/large"),
        &format!("{MAPS}/none"),
    ] {
        for accept in ["application/json", table] {
            let (_, _, body) = client
                .send(Method::GET, path, &[("accept", accept)], "")
                .await;
            assert!(body.ends_with(b"}\n"), "{path} {accept}");
        }
    }
}
