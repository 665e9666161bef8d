//! Small things that clients rely on. What is expected is what a kube-apiserver returns.

use apiserver_registry::Kind;
use http::Method;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use crate::harness::{ADMIN, Cluster, Events};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const JSON_PATCH: &str = "application/json-patch+json";
const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

#[tokio::test(flavor = "multi_thread")]
async fn patches_are_read_as_upstream_reads_them() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let map = json!({"metadata": {"name": "a", "finalizers": ["a/a", "a/b"]}, "data": {"a": "1"}});
    client.json(Method::POST, MAPS, map).await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
    let owned_twice = json!({"metadata": {"ownerReferences": [owner, owner]}}).to_string();
    // The last is a part of the response or of its warning.
    let table = [
        (
            JSON_PATCH,
            r#"[{"op":"test","path":"/data/x","value":null}]"#,
            200,
            r#"{"a":"1"}"#,
        ),
        (
            JSON_PATCH,
            r#"[{"op":"test","path":"/data/a","value":null}]"#,
            422,
            "rejected",
        ),
        (
            JSON_PATCH,
            r#"[{"op":"test","path":"/no/x","value":null}]"#,
            422,
            "rejected",
        ),
        (
            JSON_PATCH,
            r#"[{"op":"replace","path":"/data/b","value":"2"}]"#,
            200,
            r#""b":"2""#,
        ),
        (
            JSON_PATCH,
            r#"[{"op":"add","path":"/metadata/finalizers/-2","value":"a/c"}]"#,
            200,
            r#"["a/a","a/c","a/b"]"#,
        ),
        (
            JSON_PATCH,
            r#"[{"op":"remove","path":"/metadata/finalizers/-1"}]"#,
            200,
            r#"["a/a"]"#,
        ),
        (
            JSON_PATCH,
            r#"[{"op":"remove","path":"/metadata/finalizers/-3"}]"#,
            422,
            "rejected",
        ),
        (
            JSON_PATCH,
            r#"[{"op":"remove","path":"/data","x":1}]"#,
            200,
            "json patch unknown field",
        ),
        (
            MERGE,
            r#"{"data":{"a":"1","a":"2"}}"#,
            200,
            "duplicate field",
        ),
        (MERGE, r#"{"data":{"a":1}}"#, 422, "cannot unmarshal number"),
        (MERGE, &owned_twice, 200, "duplicate UID(s) observed: u"),
        (
            APPLY,
            "apiVersion: v1\nkind: ConfigMap\ndata:\n  c: x\n  c: z\n",
            200,
            "line 5: key",
        ),
        (
            APPLY,
            "apiVersion: v1\nkind: Secret\n",
            400,
            "invalid object type",
        ),
    ];
    for (content_type, patch, expected, part) in table {
        let path = format!("{MAPS}/a?dryRun=All&fieldManager=me");
        let (code, headers, body) = client
            .send(
                Method::PATCH,
                &path,
                &[("content-type", content_type)],
                patch,
            )
            .await;
        let said = format!(
            "{} {:?}",
            String::from_utf8_lossy(&body),
            headers.get("warning")
        );
        assert!(
            code == expected && said.contains(part),
            "{patch}: {code} {said}"
        );
    }
    assert_eq!(
        client
            .json(Method::PATCH, &format!("{MAPS}/a?force=true"), json!({}))
            .await
            .0,
        422
    );

    // An apply that creates meets the schema, too.
    let numbers =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "b"}, "data": {"a": 1}}).to_string();
    let path = format!("{MAPS}/b?fieldManager=me");
    assert_eq!(
        client
            .send(Method::PATCH, &path, &[("content-type", APPLY)], &numbers)
            .await
            .0,
        400
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn paths_and_queries_mean_what_they_mean_upstream() {
    let (cluster, mut client) = Cluster::with_admin().await;
    let (code, made) = client
        .json(
            Method::POST,
            "/api/v1/namespaces",
            json!({"metadata": {"name": "a", "namespace": "b"}}),
        )
        .await;
    assert_eq!((code, made["metadata"].get("namespace")), (201, None));
    let table = [
        ("/api/v1/namespaces/a?watch=1", r#""kind":"Namespace""#),
        (
            "/api/v1/pods?fieldSelector=spec.host=a,status.podIPs=b",
            "PodList",
        ),
        ("/api/v1/componentstatuses/etcd-0", r#""status":"True""#),
        ("/api/v1/componentstatuses/scheduler", r#""status":"False""#),
        ("/livez?verbose&exclude=etcd", "[+]etcd excluded: ok"),
    ];
    for (path, part) in table {
        let (_, _, body) = client.send(Method::GET, path, &[], "").await;
        assert!(
            String::from_utf8_lossy(&body).contains(part),
            "{path}: {body:?}"
        );
    }
    let review = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    assert_eq!(
        client
            .send(Method::POST, review, &[("accept", TABLE)], "{}")
            .await
            .0,
        406
    );
    let (_, rejection) = cluster
        .anonymous()
        .await
        .json(Method::GET, "/api/v1/namespaces/a", Value::Null)
        .await;
    assert!(
        rejection["message"]
            .as_str()
            .unwrap()
            .ends_with(r#"in the namespace "a""#),
        "{rejection}"
    );

    client
        .json(Method::POST, MAPS, json!({"metadata": {"name": "a"}}))
        .await;
    let path = format!("{MAPS}/a?propagationPolicy=None");
    assert_eq!(client.json(Method::DELETE, &path, Value::Null).await.0, 422);
    assert_eq!(
        client.json(Method::DELETE, &path, json!({})).await.0,
        200,
        "with a body the query does not count"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scale_is_applied_and_has_its_own_table() {
    const SETS: &str = "/api/v1/namespaces/default/replicationcontrollers";
    let (_cluster, mut client) = Cluster::with_admin().await;
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    client
        .json(
            Method::POST,
            SETS,
            json!({"metadata": {"name": "a"}, "spec": {"template": template}}),
        )
        .await;
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {"replicas": 3}})
        .to_string();
    for (force, expected) in [(false, 409), (true, 200)] {
        let path = format!("{SETS}/a/scale?fieldManager=me&force={force}");
        assert_eq!(
            client
                .send(Method::PATCH, &path, &[("content-type", APPLY)], &scale)
                .await
                .0,
            expected
        );
    }
    let (_, set) = client
        .json(Method::GET, &format!("{SETS}/a"), Value::Null)
        .await;
    let own = &set["metadata"]["managedFields"][0];
    assert_eq!(
        (&own["subresource"], &own["fieldsV1"]),
        (&json!("scale"), &json!({"f:spec": {"f:replicas": {}}}))
    );
    let (_, _, table) = client
        .send(
            Method::GET,
            &format!("{SETS}/a/scale"),
            &[("accept", TABLE)],
            "",
        )
        .await;
    let table: Value = serde_json::from_slice(&table).unwrap();
    assert_eq!(
        (
            &table["columnDefinitions"][2]["name"],
            &table["rows"][0]["cells"][1]
        ),
        (&json!("Available"), &json!(3))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_watcher_gets_its_own_form_of_a_change() {
    let cluster = Cluster::start().await;
    let path = format!("{MAPS}?watch=1&allowWatchBookmarks=1");
    let metadata = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
    let forms = [
        (metadata, "", "/object/kind", "PartialObjectMetadata"),
        (
            TABLE,
            "",
            "/object/rows/0/object/kind",
            "PartialObjectMetadata",
        ),
        (TABLE, "Object", "/object/rows/0/object/kind", "ConfigMap"),
    ];
    let mut watches = Vec::new();
    for (accept, include, pointer, expected) in forms.into_iter().chain(forms) {
        let path = format!("{path}&includeObject={include}");
        let response = cluster
            .rest(ADMIN)
            .await
            .open(Method::GET, &path, &[("accept", accept)], "")
            .await;
        let mut events = Events::new(response.into_body());
        assert!(
            events
                .next()
                .await
                .unwrap()
                .to_string()
                .contains("k8s.io/initial-events-end")
        );
        watches.push((events, pointer, expected));
    }
    let upgrade = [
        ("connection", "Upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
    ];
    let response = cluster
        .rest(ADMIN)
        .await
        .open(Method::GET, &format!("{MAPS}?watch=1"), &upgrade, "")
        .await;
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());

    let (_, made) = cluster
        .rest(ADMIN)
        .await
        .json(Method::POST, MAPS, json!({"metadata": {"name": "a"}}))
        .await;
    for (mut events, pointer, expected) in watches {
        assert_eq!(
            events.next().await.unwrap().pointer(pointer).unwrap(),
            expected
        );
    }
    assert_eq!(
        socket.read_u16().await.unwrap(),
        0x817e,
        "a whole text, whose length follows in two bytes"
    );
    let mut message = vec![0; socket.read_u16().await.unwrap().into()];
    socket.read_exact(&mut message).await.unwrap();
    assert_eq!(
        serde_json::from_slice::<Value>(&message).unwrap(),
        json!({"type": "ADDED", "object": made})
    );
}

#[test]
fn a_trace_is_cut_out_wherever_it_stands_and_can_be_put_back() {
    const TRACE: &str = keelson_objects::meta::TRACEPARENT;
    let kind = Kind::new("", "v1", "Pod", "pods").traced();
    let quoted = json!({TRACE: "other"}).to_string();
    let table = [
        (json!({TRACE: "00-1"}), Value::Null),
        (json!({TRACE: "00-1", "z": ""}), json!({"z": ""})),
        (json!({"a": quoted, TRACE: "00-1"}), json!({"a": quoted})),
        (
            json!({"a": "", TRACE: "00-1", "z": ""}),
            json!({"a": "", "z": ""}),
        ),
    ];
    for (stored, shown) in table {
        let object = json!({"metadata": {"labels": {TRACE: "label"}, "annotations": stored}});
        let entry =
            apiserver_cache::decode(&kind, "a/b", &apiserver_cache::encode(&object), 7).unwrap();
        assert_eq!(
            (
                &entry.value().unwrap()["metadata"]["annotations"],
                entry.traceparent()
            ),
            (&shown, Some("00-1"))
        );
        assert_eq!(
            serde_json::from_slice::<Value>(&entry.traced_json()).unwrap()["metadata"]["annotations"],
            stored
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_says_how_a_kind_is_stored() {
    let cluster = Cluster::start().await;
    let (_, events) = cluster
        .rest(ADMIN)
        .await
        .json(Method::GET, "/apis/events.k8s.io/v1", Value::Null)
        .await;
    assert_eq!(events["resources"][0]["storageVersionHash"], "r2yiGXH7wu8=");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_there_is_made_where_upstream_makes_it() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    for at in [
        "/apis/rbac.authorization.k8s.io/v1/clusterroles",
        "/api/v1/namespaces/default/limitranges",
    ] {
        let (code, made) = client
            .json(
                Method::PUT,
                &format!("{at}/a"),
                json!({"metadata": {"name": "a"}}),
            )
            .await;
        assert_eq!(code, 201, "{made}");
    }
    let exported = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "resourceVersion": "5"}});
    let path = format!("{MAPS}/a?fieldManager=me");
    assert_eq!(
        client
            .send(
                Method::PATCH,
                &path,
                &[("content-type", APPLY)],
                &exported.to_string()
            )
            .await
            .0,
        201
    );
}
