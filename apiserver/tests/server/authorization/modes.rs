//! The chain of modes, by flags and by AuthorizationConfiguration.

use http::Method;
use keelson_wait::eventually;
use serde_json::{Value, json};

use super::support::*;
use crate::harness::{ADMIN, Cluster, NOBODY, Rest, write_identity};

const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The examples of upstream's page "Using ABAC Authorization".
const POLICIES: &str = r#"
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "alice", "namespace": "*", "resource": "*", "apiGroup": "*"}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "kubelet", "namespace": "*", "resource": "pods", "readonly": true}}
  # Bob reads the pods of one namespace.

{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "bob", "namespace": "default", "resource": "pods", "readonly": true}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"group": "system:authenticated", "readonly": true, "nonResourcePath": "*"}}"#;

async fn review(admin: &mut Rest, user: &str, resource: Value) -> Value {
    let review = json!({"spec": {"user": user, "resourceAttributes": resource}});
    admin
        .create(&format!("{REVIEWS}/subjectaccessreviews"), review)
        .await["status"]
        .take()
}

#[tokio::test(flavor = "multi_thread")]
async fn abac_and_the_fixed_modes_decide_and_components_keep_their_rights() {
    let mut cluster = Cluster::start_with(|directory| {
        add_users(directory, &["alice", "bob"]);
        write_identity(directory, "node", "system:node:n1", "system:nodes");
        let file = write(directory, "abac.jsonl", POLICIES);
        vec![
            "--authorization-mode=ABAC,AlwaysDeny".to_owned(),
            format!("--authorization-policy-file={file}"),
        ]
    })
    .await;
    let (mut admin, mut alice, mut bob) = (
        admin(&cluster).await,
        cluster.rest("alice").await,
        cluster.rest("bob").await,
    );
    grant(
        &mut admin,
        "bob",
        json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}]),
    )
    .await;
    alice.create(PODS, pod("web", json!({}))).await;
    for (path, code) in [
        (PODS, 200),
        ("/api", 200),
        ("/api/v1/pods", 403),
        (MAPS, 403),
    ] {
        assert_eq!(get(&mut bob, path).await.0, code, "{path}");
    }
    let deleted = bob
        .json(Method::DELETE, &format!("{PODS}/web"), Value::Null)
        .await;
    assert_forbidden(deleted, "No policy matched.\nEverything is forbidden.");
    assert_eq!(get(&mut cluster.anonymous().await, "/api").await.0, 403);
    let own = json!({"spec": {"namespace": "default"}});
    let rules = alice
        .create(&format!("{REVIEWS}/selfsubjectrulesreviews"), own)
        .await;
    assert_eq!(
        rules["status"]["resourceRules"],
        json!([{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]}])
    );

    cluster.flags = vec!["--authorization-mode=AlwaysDeny".to_owned()];
    cluster.restart().await;
    assert_forbidden(
        get(&mut cluster.rest("alice").await, PODS).await,
        "Everything is forbidden.",
    );
    for component in ["kcm", "node"] {
        let mut client = cluster.with_certificate(component).await;
        assert_eq!(
            (
                get(&mut client, PODS).await.0,
                get(&mut client, "/apis").await.0
            ),
            (200, 200),
            "{component}"
        );
    }

    cluster.flags = vec!["--authorization-mode=AlwaysAllow".to_owned()];
    cluster.restart().await;
    assert_eq!(get(&mut cluster.rest(NOBODY).await, MAPS).await.0, 200);
    assert_eq!(get(&mut cluster.anonymous().await, MAPS).await.0, 403);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_is_sent_what_upstream_sends_and_its_responses_are_cached() {
    let mut cluster = Cluster::start_with(|directory| {
        add_users(directory, &["jane"]);
        Vec::new()
    })
    .await;
    let webhook = Webhook::start(
        &cluster,
        |spec| match spec["resourceAttributes"]["resource"].as_str() {
            Some("pods") | None => json!({"allowed": true}),
            Some("secrets") => Value::Null,
            Some(_) => json!({"allowed": false, "reason": "ask your manager"}),
        },
    )
    .await;
    let file = format!("--authorization-webhook-config-file={}", webhook.kubeconfig);
    cluster.flags = vec!["--authorization-mode=Node,RBAC,Webhook".to_owned(), file];
    cluster.restart().await;
    let mut jane = cluster.rest("jane").await;

    for _ in 0..2 {
        let selected =
            format!("{PODS}?fieldSelector=spec.nodeName%3Dn1&labelSelector=app!%3Dweb,tier");
        assert_eq!(get(&mut jane, &selected).await.0, 200);
        assert_forbidden(
            get(&mut jane, MAPS).await,
            "in the namespace \"default\": ask your manager",
        );
        assert_eq!(
            get(&mut jane, "/api").await.0,
            200,
            "RBAC allows discovery, so the webhook is not asked"
        );
    }
    let reviews = webhook.reviews();
    assert_eq!(
        (reviews.len(), &reviews[0]["apiVersion"]),
        (2, &json!("authorization.k8s.io/v1beta1")),
        "{reviews:?}"
    );
    let resource = json!({"namespace": "default", "verb": "list", "version": "v1", "resource": "pods",
        "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1"]}]},
        "labelSelector": {"requirements": [
            {"key": "app", "operator": "NotIn", "values": ["web"]}, {"key": "tier", "operator": "Exists"}]}});
    let groups = ["dev", "system:authenticated"];
    assert_eq!(
        reviews[0]["spec"],
        json!({"user": "jane", "uid": "uid-jane", "group": groups, "resourceAttributes": resource})
    );

    for _ in 0..2 {
        assert_eq!(get(&mut jane, &format!("{DEFAULT}/secrets")).await.0, 500);
    }
    assert_eq!(
        webhook.reviews().len(),
        2,
        "a failure is not cached, and each request asks once"
    );

    let mut admin = cluster.rest(ADMIN).await;
    let requirements = json!([{"key": "app", "operator": "In", "values": ["a"]}, {"key": "b", "operator": "Near"}]);
    let asked = json!({"verb": "list", "resource": "pods", "labelSelector": {"requirements": requirements}});
    let problem = "spec.resourceAttributes.labelSelector partially ignored due to parse error";
    assert_eq!(
        review(&mut admin, "joe", asked).await,
        json!({"allowed": true, "evaluationError": problem})
    );
    let sent = webhook.reviews().remove(0);
    assert_eq!(
        sent["spec"]["resourceAttributes"]["labelSelector"]["requirements"],
        json!([requirements[0]])
    );
}

/// As upstream's page "Authorization" writes it.
fn configuration(kubeconfig: &str, failure_policy: &str, conditions: &str) -> String {
    format!(
        "apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
  - type: Webhook
    # Name used to describe the authorizer
    name: webhook
    webhook:
      authorizedTTL: 30s
      cacheAuthorizedRequests: false
      unauthorizedTTL: 30s
      cacheUnauthorizedRequests: false
      timeout: 30s
      subjectAccessReviewVersion: v1
      matchConditionSubjectAccessReviewVersion: v1
      failurePolicy: {failure_policy}
      connectionInfo:
        type: KubeConfigFile
        kubeConfigFile: {kubeconfig}
      matchConditions:{conditions}
  - type: Node
    name: node
  - type: RBAC
    name: rbac"
    )
}

/// RBAC allows `denied` everything, and `allowed` nothing. The webhook overrules that for whatever
/// is called `special`, and it lets both do the rest.
async fn overruled() -> Cluster {
    let mut cluster = Cluster::start_with(|directory| {
        add_users(directory, &["allowed", "denied"]);
        Vec::new()
    })
    .await;
    let webhook = Webhook::start(&cluster, |spec| {
        let resource = &spec["resourceAttributes"];
        let is_special = spec.to_string().contains("special") || resource["resource"] == "signers";
        match spec["user"].as_str() {
            Some("denied") if is_special => {
                json!({"allowed": false, "denied": true, "reason": "not you"})
            }
            Some("allowed") => json!({"allowed": true}),
            _ => json!({"allowed": false}),
        }
    })
    .await;
    let file = write(
        cluster.directory.path(),
        "authorization.yaml",
        &configuration(&webhook.kubeconfig, "Deny", ""),
    );
    cluster.flags = vec![format!("--authorization-config={file}")];
    cluster.restart().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn every_check_honours_a_webhook_that_allows_or_denies() {
    let cluster = overruled().await;
    let mut admin = admin(&cluster).await;
    let verbs = [
        "get",
        "list",
        "create",
        "patch",
        "impersonate",
        "bind",
        "escalate",
        "approve",
        "check",
    ];
    let rules = json!([{"verbs": verbs, "apiGroups": ["*"], "resources": ["*"]}, {"verbs": ["*"], "nonResourceURLs": ["*"]}]);
    grant(&mut admin, "denied", rules).await;
    let strong = json!([{"verbs": ["delete"], "apiGroups": [""], "resources": ["nodes"]}]);
    let roles = format!("{RBAC}/clusterroles");
    admin
        .create(
            &roles,
            json!({"metadata": {"name": "special"}, "rules": strong}),
        )
        .await;
    admin.create(MAPS, named("special")).await;

    let requests = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    admin
        .create(requests, signing_request("example.com/a"))
        .await;

    // The second check is reached only once the first is decided.
    let check = |name: &str| {
        format!("authorizer.group('').resource('things').name('{name}').check('check').allowed()")
    };
    let expression = format!("{} ? {} : false", check("plain"), check("special"));
    let validations = json!({"validations": [{"expression": expression, "reason": "Forbidden"}]});
    admission_policy(&mut admin, "secrets", validations, "Deny").await;

    let bind =
        json!({"metadata": {"name": "a"}, "roleRef": {"kind": "ClusterRole", "name": "special"}});
    let approve = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    let table = [
        (
            Method::GET,
            format!("{MAPS}/special"),
            Value::Null,
            "not you",
        ),
        (
            Method::POST,
            format!("{RBAC}/clusterrolebindings"),
            bind,
            "attempting to grant",
        ),
        (
            Method::PATCH,
            format!("{requests}/a/approval"),
            approve,
            "user not permitted to approve",
        ),
        (
            Method::POST,
            format!("{DEFAULT}/secrets"),
            named("a"),
            "denied request",
        ),
    ];
    let (mut allowed, mut denied) = (cluster.rest("allowed").await, cluster.rest("denied").await);
    for (method, path, body, why) in table {
        assert_forbidden(denied.json(method.clone(), &path, body.clone()).await, why);
        let (code, response) = allowed.json(method, &path, body).await;
        assert!(code < 300, "{path}: {response}");
    }
    let more = json!({"rules": [{"verbs": ["delete"], "apiGroups": [""], "resources": ["nodes", "pods"]}]});
    let special_role = format!("{roles}/special");
    patch(&mut allowed, &special_role, more).await;
    assert_forbidden(get(&mut denied, "/apis/special").await, "not you");
    assert_eq!(allowed.send(Method::GET, "/metrics", &[], "").await.0, 200);
    let as_special = [("impersonate-user", "special")];
    assert_eq!(
        denied.send(Method::GET, "/api", &as_special, "").await.0,
        403
    );
    assert_eq!(
        allowed
            .send(Method::GET, "/healthz", &as_special, "")
            .await
            .0,
        200
    );

    let special = json!({"verb": "get", "resource": "pods", "name": "special"});
    assert_eq!(
        review(&mut admin, "allowed", special.clone()).await,
        json!({"allowed": true})
    );
    assert_eq!(
        review(&mut admin, "denied", special).await,
        json!({"allowed": false, "denied": true, "reason": "not you"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn match_conditions_and_the_failure_policy_follow_the_file() {
    const CONDITIONS: &str = "
      # only send resource requests to the webhook
      - expression: has(request.resourceAttributes)
      - expression: request.resourceAttributes.namespace == 'kube-system'
      - expression: \"!('system:serviceaccounts:kube-system' in request.groups)\"";
    const SYSTEM_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
    let mut cluster = Cluster::start().await;
    let webhook = Webhook::start(&cluster, |_| Value::Null).await;
    let directory = cluster.directory.path().to_owned();
    let configure = |policy| {
        write(
            &directory,
            "a.yaml",
            &configuration(&webhook.kubeconfig, policy, CONDITIONS),
        )
    };
    cluster.flags = vec![format!("--authorization-config={}", configure("Deny"))];
    cluster.restart().await;
    let (mut admin, mut nobody) = (cluster.rest(ADMIN).await, cluster.rest(NOBODY).await);
    grant(
        &mut admin,
        "nobody",
        json!([{"verbs": ["list"], "apiGroups": [""], "resources": ["configmaps"]}]),
    )
    .await;

    assert_eq!(
        (
            get(&mut nobody, MAPS).await.0,
            get(&mut nobody, "/api").await.0
        ),
        (200, 200)
    );
    assert_eq!(
        get(&mut cluster.with_certificate("kcm").await, SYSTEM_MAPS)
            .await
            .0,
        200
    );
    assert!(webhook.reviews().is_empty());
    assert_eq!(get(&mut nobody, SYSTEM_MAPS).await.0, 500);
    assert_eq!(
        webhook.reviews()[0]["spec"]["groups"],
        json!(["system:authenticated"])
    );

    configure("NoOpinion");
    eventually("the file is reloaded", async || {
        get(&mut nobody, SYSTEM_MAPS).await.0 == 200
    })
    .await;
}
