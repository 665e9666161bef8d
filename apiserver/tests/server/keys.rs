//! Responses have the keys that upstream writes, also where they are null: clients in Python and
//! JavaScript read them by name.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Cluster, Events};

const EVENTS: &str = "/api/v1/namespaces/default/events";
const PODS: &str = "/api/v1/namespaces/default/pods";

fn assert_null(object: &Value, keys: &[&str]) {
    assert!(
        keys.iter().all(|key| object.get(key) == Some(&Value::Null)),
        "{keys:?} of {object}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_has_its_times_in_both_groups() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    let dry = client
        .json(Method::POST, &format!("{EVENTS}?dryRun=All"), event.clone())
        .await
        .1;
    let created = client.create(EVENTS, event).await;
    let listed = client
        .json(
            Method::GET,
            &format!("{EVENTS}?fieldSelector=metadata.name=e"),
            Value::Null,
        )
        .await
        .1;
    for event in [&dry, &created, &listed["items"][0]] {
        assert_null(event, &["firstTimestamp", "lastTimestamp", "eventTime"]);
    }
    assert!(
        !created["metadata"]["managedFields"]
            .to_string()
            .contains("f:reporting"),
        "nobody has set it: {created}"
    );
    let newer = client
        .json(
            Method::GET,
            "/apis/events.k8s.io/v1/namespaces/default/events/e",
            Value::Null,
        )
        .await
        .1;
    assert_null(
        &newer,
        &[
            "deprecatedFirstTimestamp",
            "deprecatedLastTimestamp",
            "eventTime",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_server_writes_into_a_pod_is_complete() {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .json(
            Method::POST,
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "a"}}),
        )
        .await;
    let spec = json!({"serviceAccountName": "a", "schedulingGates": [{"name": "a"}], "containers": [{"name": "c", "image": "i"}]});
    let pod = client
        .create(PODS, json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    assert_null(&pod["status"]["conditions"][0], &["lastProbeTime"]);

    assert_eq!(
        client
            .json(Method::DELETE, &format!("{PODS}/p"), Value::Null)
            .await
            .0,
        200
    );
    let path = format!(
        "{PODS}?watch=1&resourceVersion={}",
        pod["metadata"]["resourceVersion"]
            .as_str()
            .expect("a version")
    );
    let mut events = Events::new(client.open(Method::GET, &path, &[], "").await.into_body());
    for expected in ["MODIFIED", "DELETED"] {
        let event = events.next().await.expect("an event");
        assert!(
            event["type"] == expected
                && event["object"]["metadata"]["deletionTimestamp"].is_string(),
            "{event}"
        );
        assert_null(
            &event["object"]["status"]["conditions"][0],
            &["lastProbeTime"],
        );
    }
}
