//! Acting as another user, with the verb `impersonate` and in the constrained modes.

use http::Method;
use serde_json::{Value, json};

use super::support::*;
use crate::harness::{Cluster, NOBODY, Rest};

async fn get_as(client: &mut Rest, user: &str, more: &[(&str, &str)], path: &str) -> (u16, Value) {
    let headers = [&[("impersonate-user", user)], more].concat();
    let (code, _, body) = client.send(Method::GET, path, &headers, "").await;
    (code.as_u16(), serde_json::from_slice(&body).expect("JSON"))
}

fn identities(verb: &str, resources: &[&str], names: &[&str]) -> Value {
    json!({"verbs": [verb], "apiGroups": ["authentication.k8s.io"], "resources": resources, "resourceNames": names})
}

fn on_pods(verb: &str) -> Value {
    json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]})
}

#[tokio::test(flavor = "multi_thread")]
async fn constrained_impersonation_takes_the_identity_and_the_action() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const ROBOT: &str = "system:serviceaccount:default:robot";
    let cluster = Cluster::start().await;
    let (mut admin, mut nobody) = (admin(&cluster).await, cluster.rest(NOBODY).await);
    for user in ["jo", ROBOT] {
        grant(
            &mut admin,
            user,
            json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["pods", "configmaps"]}]),
        )
        .await;
    }
    let users = identities(
        "impersonate:user-info",
        &["users", "groups"],
        &["jo", "dev", "system:masters", ROBOT],
    );
    grant(
        &mut admin,
        "nobody",
        json!([users, on_pods("impersonate-on:user-info:list")]),
    )
    .await;

    assert_eq!(
        get_as(&mut nobody, "jo", &[("impersonate-group", "dev")], PODS)
            .await
            .0,
        200
    );
    let table = [
        (
            "jo",
            &[][..],
            MAPS,
            "User \"nobody\" cannot impersonate-on:user-info:list resource \"configmaps\"",
        ),
        (
            "jo",
            &[],
            "/api/v1/pods?watch=true",
            "cannot impersonate-on:user-info:watch",
        ),
        (
            "jo",
            &[("impersonate-group", "ops")],
            PODS,
            "cannot impersonate:user-info resource \"groups\"",
        ),
        (
            "jo",
            &[("impersonate-group", "system:masters")],
            PODS,
            "impersonating the system:masters group is not",
        ),
        (
            "jo",
            &[("impersonate-extra-scope", "a")],
            PODS,
            "impersonating an invalid key in extra is not allowed",
        ),
        ("jim", &[], PODS, "cannot impersonate resource \"users\""),
        (
            ROBOT,
            &[],
            PODS,
            "cannot impersonate resource \"serviceaccounts\"",
        ),
    ];
    for (user, more, path, why) in table {
        assert_forbidden(get_as(&mut nobody, user, more, path).await, why);
    }
    let accounts = identities(
        "impersonate:serviceaccount",
        &["serviceaccounts"],
        &["robot"],
    );
    grant(
        &mut admin,
        "nobody",
        json!([accounts, on_pods("impersonate-on:serviceaccount:list")]),
    )
    .await;
    assert_eq!(get_as(&mut nobody, ROBOT, &[], PODS).await.0, 200);
    assert_eq!(
        get_as(&mut nobody, ROBOT, &[("impersonate-group", "dev")], PODS)
            .await
            .0,
        403
    );

    // A pod acts as the node that it runs on, and as no other.
    admin.create("/api/v1/nodes", named("n1")).await;
    admin
        .create(PODS, pod("agent", json!({"nodeName": "n1"})))
        .await;
    let request =
        json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "agent"}}});
    let issued = admin
        .create(&format!("{DEFAULT}/serviceaccounts/default/token"), request)
        .await;
    let rules = json!([
        identities("impersonate:associated-node", &["nodes"], &[]),
        on_pods("impersonate-on:associated-node:list")
    ]);
    grant(&mut admin, "system:serviceaccount:default:default", rules).await;
    let mut agent = cluster
        .rest(issued["status"]["token"].as_str().expect("a token"))
        .await;
    assert_eq!(get_as(&mut agent, "system:node:n1", &[], PODS).await.0, 200);
    assert_eq!(
        get_as(&mut agent, "system:node:n1", &[], "/api/v1/nodes")
            .await
            .0,
        403
    );
    assert_eq!(get_as(&mut agent, "system:node:n2", &[], PODS).await.0, 403);

    // The right to impersonate accounts does not reach users whose names only begin like an
    // account's.
    grant(
        &mut admin,
        "nobody",
        json!([{"verbs": ["impersonate"], "apiGroups": [""], "resources": ["serviceaccounts"]}]),
    )
    .await;
    assert_eq!(get_as(&mut nobody, ROBOT, &[], MAPS).await.0, 200);
    for name in [
        "default:",
        "default:a:b",
        "default:UPPER",
        ":robot",
        "a.b:robot",
    ] {
        let response = get_as(
            &mut nobody,
            &format!("system:serviceaccount:{name}"),
            &[],
            "/api",
        )
        .await;
        assert_forbidden(response, "cannot impersonate resource \"users\"");
    }
}
