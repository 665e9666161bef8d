//! Only the server says when an object claimed a host or an address.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const RECORD: &str = "keelson.dev/claimed-at";
const FORGED: &str =
    r#"{"latest":"2000-01-01T00:00:00Z","externalIP 192.0.2.2":"2000-01-01T00:00:00Z"}"#;

fn record(object: &Value) -> Value {
    object["metadata"]["annotations"][RECORD]
        .as_str()
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_forges_or_removes_the_date_of_a_claim() {
    let mut cluster = Cluster::start().await;
    let (mut client, path) = (cluster.rest(ADMIN).await, format!("{SERVICES}/web"));
    let forged = json!({ "name": "web", "annotations": { RECORD: FORGED } });
    let plain = client
        .create(
            SERVICES,
            json!({ "metadata": forged, "spec": { "ports": [{ "port": 80 }] } }),
        )
        .await;
    assert_eq!(
        plain["metadata"]["annotations"],
        Value::Null,
        "a cluster IP is no claim"
    );

    let claiming =
        |addresses: Value| json!({ "metadata": forged, "spec": { "externalIPs": addresses } });
    let (_, first) = client
        .json(Method::PATCH, &path, claiming(json!(["192.0.2.1"])))
        .await;
    let (_, second) = client
        .json(
            Method::PATCH,
            &path,
            claiming(json!(["192.0.2.1", "192.0.2.2"])),
        )
        .await;
    assert_eq!(
        record(&second)["externalIP 192.0.2.1"],
        record(&first)["latest"],
        "{second}"
    );
    assert_eq!(record(&second)["externalIP 192.0.2.2"], Value::Null);
    assert!(record(&second)["latest"].as_str() > record(&first)["latest"].as_str());

    cluster.restart().await;
    let mut client = cluster.rest(ADMIN).await;
    for path in [path.clone(), format!("{path}/status")] {
        for metadata in [forged.clone(), json!({ "annotations": null })] {
            let (code, after) = client
                .json(Method::PATCH, &path, json!({ "metadata": metadata }))
                .await;
            assert_eq!((code, record(&after)), (200, record(&second)), "{path}");
        }
    }
}
