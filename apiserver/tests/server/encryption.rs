//! Encryption at rest.

mod plugin;

use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::{PutRequest, RangeRequest};
use keelson_wait::eventually;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::harness::{ADMIN, Cluster, Events, Rest};

const DEFAULT: &str = "/api/v1/namespaces/default";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const HEAD: &str =
    "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n";
const KEY_1: &str = "{name: key1, secret: c2VjcmV0IGlzIHNlY3VyZQ==}";
const KEY_2: &str = "{name: key2, secret: dGhpcyBpcyBwYXNzd29yZA==}";
const LONG_KEY: &str = "{name: key1, secret: YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXoxMjM0NTY=}";

/// The example of Kubernetes' documentation, with a key of a valid length for `*.*`.
const DOCUMENTED: &str = "---
#
# CAUTION: this is an example configuration.
#

apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources:
      - secrets
      - configmaps
      - pandas.awesome.bears.example # a custom resource API
    providers:
      - aesgcm:
          keys:
            - name: key1
              secret: c2VjcmV0IGlzIHNlY3VyZQ==
            - name: key2
              secret: dGhpcyBpcyBwYXNzd29yZA==
      - identity: {} # plain text, in other words NO encryption
  - resources:
      - events
    providers:
      - identity: {} # do not encrypt Events even though *.* is specified below
  - resources:
      - '*.apps' # wildcard match requires Kubernetes 1.27 or later
    providers:
      - aescbc:
          keys:
          - name: key2
            secret: c2VjcmV0IGlzIHNlY3VyZSwgb3IgaXMgaXQ/Cg==
  - resources:
      - '*.*' # wildcard match requires Kubernetes 1.27 or later
    providers:
      - secretbox:
          keys:
          - name: key3
            secret: YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXoxMjM0NTY=
";

fn section(resource: &str, providers: &str) -> String {
    format!("  - resources: [{resource}]\n    providers: [{providers}]\n")
}

fn secrets_by(providers: &str) -> String {
    format!("{HEAD}{}", section("secrets", providers))
}

fn aesgcm(keys: &[&str]) -> String {
    format!("{{aesgcm: {{keys: [{}]}}}}", keys.join(", "))
}

fn kms(directory: &Path) -> String {
    format!(
        "{{kms: {{apiVersion: v2, name: plugin, endpoint: 'unix://{}/kms', timeout: 30s}}}}",
        directory.display()
    )
}

async fn start(configuration: impl FnOnce(&Path) -> String) -> Cluster {
    Cluster::start_with(|directory| {
        let file = directory.join("encryption.yaml");
        std::fs::write(&file, configuration(directory)).unwrap();
        let flag = format!("--encryption-provider-config={}", file.display());
        // The last one counts, by which a user's flag wins over that of `keelson up`.
        [
            "--encryption-provider-config=/absent",
            &flag,
            "--encryption-provider-config-automatic-reload",
        ]
        .map(str::to_owned)
        .into()
    })
    .await
}

async fn shows(admin: &mut Rest, path: &str, words: &str) -> bool {
    String::from_utf8_lossy(&admin.send(Method::GET, path, &[], "").await.2).contains(words)
}

/// Returns when the server says that it has loaded the new file.
async fn reconfigure(cluster: &Cluster, admin: &mut Rest, text: &str) {
    std::fs::write(cluster.directory.path().join("encryption.yaml"), text).unwrap();
    let metric = format!(
        "last_config_info{{hash=\"sha256:{}\"}} 1",
        hex::encode(Sha256::digest(text))
    );
    eventually("the file is reloaded", async || {
        shows(admin, "/metrics", &metric).await
    })
    .await;
}

/// Returns the stored bytes of the first key below `/registry/` that begins with `key`.
async fn stored(cluster: &Cluster, key: &str) -> Vec<u8> {
    let (key, range_end) = (
        format!("/registry/{key}").into(),
        format!("/registry/{key}~").into(),
    );
    let mut store = KvClient::connect(cluster.endpoint.clone()).await.unwrap();
    let found = store
        .range(RangeRequest {
            key,
            range_end,
            ..Default::default()
        })
        .await
        .unwrap()
        .into_inner();
    found.kvs.first().expect("the key is stored").value.to_vec()
}

async fn assert_stored(cluster: &Cluster, key: &str, prefix: &str) {
    let value = String::from_utf8_lossy(&stored(cluster, key).await).into_owned();
    assert!(
        value.starts_with(prefix) && (prefix == "{" || !value.contains("metadata")),
        "{key}: {value}"
    );
}

async fn put(cluster: &Cluster, key: &str, value: Vec<u8>) {
    let mut store = KvClient::connect(cluster.endpoint.clone()).await.unwrap();
    store
        .put(PutRequest {
            key: key.to_owned().into(),
            value: value.into(),
            ..Default::default()
        })
        .await
        .unwrap();
}

fn secret(name: &str) -> Value {
    json!({"metadata": {"name": name}, "stringData": {"password": "hunter2"}})
}

/// `kubectl get -o json | kubectl replace -f -`. Returns whether anything was written.
async fn replace_unchanged(admin: &mut Rest, name: &str) -> bool {
    let path = format!("{SECRETS}/{name}");
    let (_, before) = admin.json(Method::GET, &path, Value::Null).await;
    let (code, after) = admin.json(Method::PUT, &path, before.clone()).await;
    assert_eq!(
        (code, &after["data"]),
        (200, &json!({"password": "aHVudGVyMg=="})),
        "{after}"
    );
    after["metadata"]["resourceVersion"] != before["metadata"]["resourceVersion"]
}

async fn watch_from(cluster: &Cluster, object: &Value) -> Events {
    let path = format!(
        "{SECRETS}?watch=1&resourceVersion={}",
        object["metadata"]["resourceVersion"].as_str().unwrap()
    );
    Events::new(
        cluster
            .rest(ADMIN)
            .await
            .open(Method::GET, &path, &[], "")
            .await
            .into_body(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_the_store_and_back_follows_the_documented_file() {
    let text = DOCUMENTED.replace(
        "c2VjcmV0IGlzIHNlY3VyZSwgb3IgaXMgaXQ/Cg==",
        &STANDARD.encode([7; 24]),
    );
    let mut cluster = start(|_| format!("\u{feff}{}", text.replace('\n', "\r\n"))).await;
    let mut admin = cluster.rest(ADMIN).await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"secrets": "9"}}});
    admin
        .create(&format!("{DEFAULT}/resourcequotas"), quota)
        .await;
    admin
        .once(&format!("{DEFAULT}/resourcequotas/q"), |quota| {
            quota["status"]["used"]["secrets"] == "0"
        })
        .await;
    let first = admin.create(SECRETS, secret("a")).await;
    let mut watch = watch_from(&cluster, &first).await;
    let second = admin.create(SECRETS, secret("b")).await;
    assert_eq!(watch.next().await.unwrap()["object"], second);
    assert_eq!(
        admin.json(Method::POST, SECRETS, secret("a")).await.0,
        409,
        "a failed transaction reads the value"
    );
    admin
        .json(
            Method::PATCH,
            &format!("{SECRETS}/a"),
            json!({"stringData": {"password": "other"}}),
        )
        .await;
    let version = first["metadata"]["resourceVersion"].as_str().unwrap();
    let exact = format!("{SECRETS}?resourceVersionMatch=Exact&resourceVersion={version}");
    assert_eq!(
        admin.json(Method::GET, &exact, Value::Null).await.1["items"][0]["data"],
        first["data"]
    );

    let service =
        json!({"metadata": {"name": "s"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    let address =
        admin.create(&format!("{DEFAULT}/services"), service).await["spec"]["clusterIP"].clone();
    let revision = json!({"metadata": {"name": "r"}, "revision": 1, "data": {}});
    admin
        .create(
            "/apis/apps/v1/namespaces/default/controllerrevisions",
            revision,
        )
        .await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    admin.create(&format!("{DEFAULT}/events"), event).await;
    let group = "awesome.bears.example";
    for (plural, kind) in [("pandas", "Panda"), ("koalas", "Koala")] {
        let versions = json!([{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]);
        let names = json!({"plural": plural, "kind": kind});
        let spec =
            json!({"group": group, "scope": "Cluster", "names": names, "versions": versions});
        let definition = json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": spec});
        admin
            .create(
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                definition,
            )
            .await;
        let path = format!("/apis/{group}/v1/{plural}");
        admin.once(&path, |list| list["items"].is_array()).await;
        let object =
            json!({"apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {"name": "x"}});
        admin.create(&path, object).await;
    }
    for (key, prefix) in [
        ("secrets/default/a", "k8s:enc:aesgcm:v1:key1:"),
        ("awesome.bears.example/pandas/x", "k8s:enc:aesgcm:v1:key1:"),
        (
            "awesome.bears.example/koalas/x",
            "k8s:enc:secretbox:v1:key3:",
        ),
        ("controllerrevisions/default/r", "k8s:enc:aescbc:v1:key2:"),
        ("services/specs/default/s", "k8s:enc:secretbox:v1:key3:"),
        // These two were written in the transactions of other objects.
        (
            &format!("ipaddresses/{}", address.as_str().unwrap()),
            "k8s:enc:secretbox:v1:key3:",
        ),
        ("resourcequotas/default/q", "k8s:enc:secretbox:v1:key3:"),
        ("events/default/e", "{"),
    ] {
        assert_stored(&cluster, key, prefix).await;
    }

    drop(watch);
    cluster.restart().await;
    let mut admin = cluster.rest(ADMIN).await;
    assert_eq!(
        admin
            .json(Method::GET, &format!("{SECRETS}/b"), Value::Null)
            .await
            .1,
        second
    );
    admin
        .once("/apis/awesome.bears.example/v1/koalas/x", |koala| {
            koala["kind"] == "Koala"
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unchanged_update_moves_an_object_to_the_first_key() {
    let cluster = start(|_| secrets_by("{identity: {}}")).await;
    let mut admin = cluster.rest(ADMIN).await;
    admin.create(SECRETS, secret("a")).await;
    for (providers, is_rewritten, prefix) in [
        (
            format!("{{identity: {{}}}}, {}", aesgcm(&[KEY_1])),
            false,
            "{",
        ),
        (
            format!("{}, {{identity: {{}}}}", aesgcm(&[KEY_1])),
            true,
            "k8s:enc:aesgcm:v1:key1:",
        ),
        (aesgcm(&[KEY_2, KEY_1]), true, "k8s:enc:aesgcm:v1:key2:"),
        (
            format!("{{identity: {{}}}}, {}", aesgcm(&[KEY_2])),
            true,
            "{",
        ),
    ] {
        reconfigure(&cluster, &mut admin, &secrets_by(&providers)).await;
        assert_eq!(
            replace_unchanged(&mut admin, "a").await,
            is_rewritten,
            "{providers}"
        );
        assert!(!replace_unchanged(&mut admin, "a").await, "{providers}");
        assert_stored(&cluster, "secrets/default/a", prefix).await;
    }
}

/// The Secret `lost` is under a key that the server has not; `other/kept` is readable.
async fn with_a_lost_key() -> Cluster {
    let mut cluster = start(|_| secrets_by(&aesgcm(&[KEY_1]))).await;
    let mut admin = cluster.rest(ADMIN).await;
    admin.create(SECRETS, secret("lost")).await;
    std::fs::write(
        cluster.directory.path().join("encryption.yaml"),
        secrets_by(&aesgcm(&[KEY_2])),
    )
    .unwrap();
    cluster.restart().await;
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .create("/api/v1/namespaces", json!({"metadata": {"name": "other"}}))
        .await;
    admin
        .create("/api/v1/namespaces/other/secrets", secret("kept"))
        .await;
    cluster
}

fn assert_undecryptable((code, status): (u16, Value)) {
    let message = status["message"].as_str().unwrap_or_default();
    assert!(
        code == 500 && message.contains("unable to transform key \"/registry/secrets/default/"),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_without_its_key_is_deleted_only_on_purpose() {
    let cluster = with_a_lost_key().await;
    let (mut admin, lost) = (cluster.rest(ADMIN).await, format!("{SECRETS}/lost"));
    let with = |mut options: Value| {
        options["ignoreStoreReadErrorWithClusterBreakingPotential"] = true.into();
        options
    };
    admin
        .grant(
            "nobody",
            json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": ["delete"]}]),
        )
        .await;
    assert_eq!(
        cluster
            .rest(crate::harness::NOBODY)
            .await
            .json(Method::DELETE, &lost, with(json!({})))
            .await
            .0,
        403
    );
    for (path, options, code) in [
        ("/api/v1/namespaces/other/secrets/kept", json!({}), 422),
        (&lost, json!({"preconditions": {"uid": "1"}}), 422),
        (&lost, json!({"dryRun": ["All"]}), 200),
        (&lost, json!({}), 200),
        (&lost, json!({}), 404),
    ] {
        let (actual, status) = admin.json(Method::DELETE, path, with(options)).await;
        assert_eq!(
            (actual, status["details"]["causes"].is_array()),
            (code, code == 422),
            "{status}"
        );
    }
    assert_eq!(
        admin
            .json(Method::GET, "/api/v1/secrets", Value::Null)
            .await
            .1["items"][0]["metadata"]["name"],
        "kept"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_without_its_key_is_not_overwritten_and_comes_back_with_the_key() {
    let cluster = with_a_lost_key().await;
    let (mut admin, path) = (cluster.rest(ADMIN).await, format!("{SECRETS}/lost"));
    let before = stored(&cluster, "secrets/default/lost").await;
    assert_undecryptable(admin.json(Method::POST, SECRETS, secret("lost")).await);
    assert_undecryptable(admin.json(Method::PUT, &path, secret("lost")).await);
    assert_undecryptable(
        admin
            .json(Method::PATCH, &path, json!({"data": null}))
            .await,
    );
    assert_undecryptable(admin.json(Method::DELETE, &path, Value::Null).await);
    assert_eq!(stored(&cluster, "secrets/default/lost").await, before);

    reconfigure(&cluster, &mut admin, &secrets_by(&aesgcm(&[KEY_2, KEY_1]))).await;
    admin
        .once(&path, |secret| secret["data"]["password"] == "aHVudGVyMg==")
        .await;

    // A value that is moved to another key fails its authentication. A watcher sees no deletion,
    // and is told to list again.
    let victim = admin.create(SECRETS, secret("victim")).await;
    let mut watch = watch_from(&cluster, &victim).await;
    put(&cluster, "/registry/secrets/default/victim", before).await;
    let event = watch.next().await.unwrap();
    assert_eq!(
        (&event["type"], &event["object"]["code"]),
        (&json!("ERROR"), &json!(410)),
        "{event}"
    );
    assert_undecryptable(
        admin
            .json(Method::PUT, &format!("{SECRETS}/victim"), secret("victim"))
            .await,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_upstream_has_written_is_read() {
    let cluster = start(|directory| {
        plugin::serve(&directory.join("kms"), Arc::default());
        let sections = [
            section("secrets", &aesgcm(&[KEY_1])),
            section("configmaps", &format!("{{aescbc: {{keys: [{KEY_1}]}}}}")),
            section(
                "serviceaccounts",
                &format!("{{secretbox: {{keys: [{LONG_KEY}]}}}}"),
            ),
            section("endpoints", &kms(directory)),
        ];
        format!("{HEAD}{}", sections.concat())
    })
    .await;
    let mut admin = cluster.rest(ADMIN).await;
    // Keys and values that kube-apiserver 1.34 wrote into etcd with this configuration.
    for line in include_str!("encryption/kube-apiserver-1.34.txt").lines() {
        let (key, value) = line.split_once(' ').unwrap();
        put(&cluster, key, STANDARD.decode(value).unwrap()).await;
    }
    for resource in ["secrets", "configmaps", "serviceaccounts", "endpoints"] {
        let (code, object) = admin
            .json(
                Method::GET,
                &format!("{DEFAULT}/{resource}/upstream"),
                Value::Null,
            )
            .await;
        assert_eq!(
            (code, &object["metadata"]["name"]),
            (200, &json!("upstream")),
            "{object}"
        );
    }
}

async fn with_a_plugin() -> (Cluster, Arc<Mutex<plugin::State>>) {
    let state = Arc::new(Mutex::new(plugin::State::default()));
    let configure = |directory: &Path| {
        plugin::serve(&directory.join("kms"), state.clone());
        secrets_by(&kms(directory))
    };
    let cluster = start(configure).await;
    let mut admin = cluster.rest(ADMIN).await;
    for name in ["a", "b"] {
        admin.create(SECRETS, secret(name)).await;
    }
    (cluster, state)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_poll_of_a_kms_plugin_finds_a_new_key_or_a_failure() {
    let rotating = async {
        let (cluster, state) = with_a_plugin().await;
        let mut admin = cluster.rest(ADMIN).await;
        state.lock().rotations += 1;
        eventually("the new key makes the object stale", async || {
            replace_unchanged(&mut admin, "a").await
        })
        .await;
        assert!(
            stored(&cluster, "secrets/default/a")
                .await
                .windows(5)
                .any(|part| part == b"key-2")
        );
    };
    let failing = async {
        let (cluster, state) = with_a_plugin().await;
        let mut admin = cluster.rest(ADMIN).await;
        state.lock().is_unhealthy = true;
        eventually("readiness tells of it", async || {
            shows(&mut admin, "/readyz", "[-]kms-providers").await
        })
        .await;
        admin.create(SECRETS, secret("within-three-minutes")).await;
    };
    tokio::join!(rotating, failing);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kms_plugin_fails_to_decrypt_and_recovers() {
    let (mut cluster, state) = with_a_plugin().await;
    assert_stored(&cluster, "secrets/default/a", "k8s:enc:kms:v2:plugin:").await;
    assert_eq!(state.lock().encrypt_calls, 1, "one seed serves all objects");
    assert!(!replace_unchanged(&mut cluster.rest(ADMIN).await, "a").await);

    state.lock().refuses_to_decrypt = true;
    cluster.restart().await;
    let mut admin = cluster.rest(ADMIN).await;
    assert_undecryptable(
        admin
            .json(Method::PUT, &format!("{SECRETS}/b"), secret("b"))
            .await,
    );
    state.lock().refuses_to_decrypt = false;
    admin
        .once(SECRETS, |list| {
            list["items"]
                .as_array()
                .is_some_and(|items| items.len() == 2)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_that_would_include_a_value_without_its_key_fails() {
    let cluster = with_a_lost_key().await;
    let mut admin = cluster.rest(ADMIN).await;
    let (_, other) = admin
        .json(Method::GET, "/api/v1/namespaces/other", Value::Null)
        .await;
    let past = format!(
        "?resourceVersionMatch=Exact&resourceVersion={}",
        other["metadata"]["resourceVersion"]
    );
    for rest in [
        "/lost",
        "",
        "?labelSelector=a=b",
        "?watch=1&timeoutSeconds=1",
        &past.replace('"', ""),
    ] {
        assert_undecryptable(
            admin
                .json(Method::GET, &format!("{SECRETS}{rest}"), Value::Null)
                .await,
        );
    }
    assert_undecryptable(
        admin
            .json(Method::GET, "/api/v1/secrets", Value::Null)
            .await,
    );
    assert_undecryptable(admin.json(Method::DELETE, SECRETS, Value::Null).await);
    for path in [
        "/api/v1/namespaces/other/secrets",
        &format!("{SECRETS}?fieldSelector=metadata.name=another"),
    ] {
        assert_eq!(
            admin.json(Method::GET, path, Value::Null).await.0,
            200,
            "{path}"
        );
    }
}
