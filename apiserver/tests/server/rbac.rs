//! Tests of RBAC: what roles and bindings allow.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, NOBODY, Rest};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn rule(verbs: &[&str], resources: &[&str]) -> Value {
    json!({"verbs": verbs, "apiGroups": [""], "resources": resources})
}

fn binding(name: &str, role: &str, subject: &Value) -> Value {
    json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [subject]})
}

/// What `user` gets to hear.
async fn as_user(
    client: &mut Rest,
    user: &[(&str, &str)],
    method: Method,
    path: &str,
    body: Value,
) -> (u16, Value) {
    let mut headers = vec![("content-type", "application/json")];
    headers.extend(user);
    let text = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    let (code, _, bytes) = client.send(method, path, &headers, &text).await;
    (
        code.as_u16(),
        serde_json::from_slice(&bytes).unwrap_or(Value::Null),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_give_rights_and_nobody_gives_more_than_he_has() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let mut nobody = cluster.rest(NOBODY).await;
    assert_eq!(nobody.json(Method::GET, MAPS, Value::Null).await.0, 403);

    let subject = json!({"kind": "User", "name": "nobody"});
    let at = format!("{RBAC}/namespaces/default/rolebindings");
    let (code, made) = admin
        .json(Method::POST, &at, binding("nobody", "admin", &subject))
        .await;
    assert_eq!(
        (code, &made["subjects"][0]["apiGroup"]),
        (201, &json!("rbac.authorization.k8s.io")),
        "{made}"
    );
    assert_eq!(nobody.json(Method::GET, MAPS, Value::Null).await.0, 200);
    assert_eq!(
        nobody
            .json(
                Method::GET,
                "/api/v1/namespaces/kube-system/configmaps",
                Value::Null
            )
            .await
            .0,
        403
    );

    let mut other = made;
    other["roleRef"]["name"] = "view".into();
    let (code, refused) = admin
        .json(Method::PUT, &format!("{at}/nobody"), other)
        .await;
    assert_eq!(code, 422);
    assert!(
        refused["message"]
            .as_str()
            .is_some_and(|text| text.ends_with("cannot change roleRef")),
        "{refused}"
    );

    let roles = format!("{RBAC}/namespaces/default/roles");
    let role = |rule: Value| json!({"metadata": {"name": "mine"}, "rules": [rule]});
    let (code, refused) = nobody
        .json(
            Method::POST,
            &roles,
            role(rule(&["get", "list"], &["nodes"])),
        )
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        refused["message"],
        "roles.rbac.authorization.k8s.io \"mine\" is forbidden: user \"nobody\" (groups=[\"system:authenticated\"]) is \
         attempting to grant RBAC permissions not currently held:\n\
         {APIGroups:[\"\"], Resources:[\"nodes\"], Verbs:[\"get\" \"list\"]}"
    );
    assert_eq!(
        nobody
            .json(Method::POST, &roles, role(rule(&["get"], &["pods"])))
            .await
            .0,
        201
    );
    let (code, _) = nobody
        .json(
            Method::POST,
            &at,
            binding("more", "cluster-admin", &subject),
        )
        .await;
    assert_eq!(code, 403);
    assert_eq!(
        nobody
            .json(Method::POST, &at, binding("same", "view", &subject))
            .await
            .0,
        201
    );

    assert_eq!(
        admin
            .json(Method::DELETE, &format!("{at}/nobody"), Value::Null)
            .await
            .0,
        200
    );
    let (code, _) = nobody
        .json(Method::POST, MAPS, json!({"metadata": {"name": "x"}}))
        .await;
    assert_eq!(code, 403);

    // To apply what is not there is to create it.
    let patcher =
        json!({"metadata": {"name": "patcher"}, "rules": [rule(&["patch"], &["configmaps"])]});
    admin
        .json(Method::POST, &format!("{RBAC}/clusterroles"), patcher)
        .await;
    assert_eq!(
        admin
            .json(Method::POST, &at, binding("patcher", "patcher", &subject))
            .await
            .0,
        201
    );
    let path = format!("{MAPS}/x?fieldManager=test");
    let apply = [("content-type", "application/apply-patch+yaml")];
    let map = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x"}}"#;
    assert_eq!(nobody.send(Method::PATCH, &path, &apply, map).await.0, 403);
    assert_eq!(admin.send(Method::PATCH, &path, &apply, map).await.0, 201);
    assert_eq!(nobody.send(Method::PATCH, &path, &apply, map).await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn reviews_say_who_may_do_what() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    let mut nobody = cluster.rest(NOBODY).await;
    let asked = json!({"verb": "get", "resource": "pods", "namespace": "default"});
    let (code, own) = nobody
        .json(
            Method::POST,
            &format!("{REVIEWS}/selfsubjectaccessreviews"),
            json!({"spec": {"resourceAttributes": asked}}),
        )
        .await;
    assert_eq!(
        (code, &own["status"]),
        (201, &json!({"allowed": false})),
        "{own}"
    );
    let groups =
        json!({"spec": {"resourceAttributes": asked, "user": "x", "groups": ["system:masters"]}});
    let (_, other) = admin
        .json(
            Method::POST,
            &format!("{REVIEWS}/subjectaccessreviews"),
            groups.clone(),
        )
        .await;
    assert_eq!(other["status"]["allowed"], true, "{other}");
    assert_eq!(
        nobody
            .json(
                Method::POST,
                &format!("{REVIEWS}/subjectaccessreviews"),
                groups
            )
            .await
            .0,
        403
    );

    let (_, rights) = nobody
        .json(
            Method::POST,
            &format!("{REVIEWS}/selfsubjectrulesreviews"),
            json!({"spec": {"namespace": "default"}}),
        )
        .await;
    let resources = rights["status"]["resourceRules"].as_array().expect("rules");
    assert!(
        resources
            .iter()
            .any(|rule| rule["resources"] == json!(["selfsubjectreviews"])),
        "{rights}"
    );
    let (_, me) = nobody
        .json(
            Method::POST,
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            json!({}),
        )
        .await;
    assert_eq!(me["status"]["userInfo"]["username"], "nobody", "{me}");

    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    admin
        .json(
            Method::POST,
            accounts,
            json!({"metadata": {"name": "robot"}}),
        )
        .await;
    let request = json!({"spec": {"audiences": ["vault"]}});
    let (_, issued) = admin
        .json(Method::POST, &format!("{accounts}/robot/token"), request)
        .await;
    let token = issued["status"]["token"]
        .as_str()
        .expect("a token")
        .to_owned();
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let for_vault = json!({"spec": {"token": token, "audiences": ["vault", "other"]}});
    let (_, review) = admin.json(Method::POST, reviews, for_vault).await;
    assert_eq!(
        review["status"]["user"]["username"], "system:serviceaccount:default:robot",
        "{review}"
    );
    assert_eq!(review["status"]["audiences"], json!(["vault"]));
    let (_, review) = admin
        .json(Method::POST, reviews, json!({"spec": {"token": token}}))
        .await;
    assert_eq!(
        review["status"]["authenticated"],
        Value::Null,
        "it is not for this API: {review}"
    );
    assert_eq!(
        cluster
            .rest(&token)
            .await
            .json(Method::GET, MAPS, Value::Null)
            .await
            .0,
        401
    );

    let (code, keys) = admin
        .json(Method::GET, "/openid/v1/jwks", Value::Null)
        .await;
    assert_eq!(
        (code, &keys["keys"][0]["kty"], &keys["keys"][0]["use"]),
        (200, &json!("EC"), &json!("sig")),
        "{keys}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reads_what_its_pods_use() {
    let (_cluster, mut admin) = Cluster::with_admin().await;
    let node = [
        ("impersonate-user", "system:node:n1"),
        ("impersonate-group", "system:nodes"),
    ];
    let secrets = "/api/v1/namespaces/default/secrets";
    for name in ["used", "other"] {
        admin
            .json(Method::POST, secrets, json!({"metadata": {"name": name}}))
            .await;
    }
    admin
        .json(
            Method::POST,
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let pod = json!({"metadata": {"name": "web"}, "spec": {
        "nodeName": "n1",
        "containers": [{"name": "c", "image": "i", "envFrom": [{"secretRef": {"name": "used"}}]}]}});
    admin.create("/api/v1/namespaces/default/pods", pod).await;
    let table = [
        (format!("{secrets}/used"), 200),
        (format!("{secrets}?fieldSelector=metadata.name%3Dused"), 200),
        (format!("{secrets}/other"), 403),
        (secrets.to_owned(), 403),
        ("/api/v1/nodes".to_owned(), 200),
    ];
    for (path, expected) in table {
        let (code, response) = as_user(&mut admin, &node, Method::GET, &path, Value::Null).await;
        assert_eq!(code, expected, "{path}: {response}");
    }
    let (_, refused) = as_user(
        &mut admin,
        &node,
        Method::GET,
        &format!("{secrets}/other"),
        Value::Null,
    )
    .await;
    assert_eq!(
        refused["message"],
        "secrets \"other\" is forbidden: User \"system:node:n1\" cannot get resource \"secrets\" in API group \"\" in the \
         namespace \"default\": no relationship found between node 'n1' and this object"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_charts_and_controllers_count_on_is_there() {
    let (cluster, mut admin) = Cluster::with_admin().await;
    for (resource, namespace, object) in apiserver_auth::authorization::policy::seeds() {
        let within = if namespace.is_empty() {
            String::new()
        } else {
            format!("/namespaces/{namespace}")
        };
        let path = format!(
            "{RBAC}{within}/{resource}/{}",
            keelson_objects::meta::name(&object)
        );
        assert_eq!(
            admin.json(Method::GET, &path, Value::Null).await.0,
            200,
            "{path}"
        );
    }
    let routes = [(
        "impersonate-user",
        "system:serviceaccount:kube-system:route-controller",
    )];
    for (path, code) in [("/api/v1/nodes", 200), ("/api/v1/secrets", 403)] {
        assert_eq!(
            as_user(&mut admin, &routes, Method::GET, path, Value::Null)
                .await
                .0,
            code,
            "{path}"
        );
    }

    let owner = binding(
        "nobody",
        "admin",
        &json!({"kind": "User", "name": "nobody"}),
    );
    admin
        .json(
            Method::POST,
            &format!("{RBAC}/namespaces/default/rolebindings"),
            owner,
        )
        .await;
    let rule = json!({"verbs": ["get", "update"], "apiGroups": ["extensions", "networking.k8s.io"], "resources": ["ingresses"]});
    let role = json!({"metadata": {"name": "chart"}, "rules": [rule]});
    let (code, made) = cluster
        .rest(NOBODY)
        .await
        .json(
            Method::POST,
            &format!("{RBAC}/namespaces/default/roles"),
            role,
        )
        .await;
    assert_eq!(code, 201, "{made}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_in_a_namespace_count_once_and_do_not_reach_back_before_it() {
    let cluster = Cluster::start().await;
    let (mut admin, mut tenant) = (cluster.rest(ADMIN).await, cluster.rest(NOBODY).await);
    let earlier = admin
        .create(
            "/api/v1/namespaces",
            json!({ "metadata": { "name": "other" } }),
        )
        .await;
    admin
        .create(
            "/api/v1/namespaces",
            json!({ "metadata": { "name": "team" } }),
        )
        .await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/team";
    let rules =
        json!([{ "apiGroups": [""], "resources": ["secrets"], "verbs": ["list", "watch"] }]);
    let later = admin
        .create(
            &format!("{rbac}/roles"),
            json!({ "metadata": { "name": "read" }, "rules": rules }),
        )
        .await;
    for name in ["one", "two"] {
        let binding = json!({ "metadata": { "name": name }, "roleRef": { "kind": "Role", "name": "read" },
            "subjects": [{ "kind": "Group", "name": "system:authenticated" }] });
        admin.create(&format!("{rbac}/rolebindings"), binding).await;
    }
    // Its newest revision is then after both.
    admin
        .json(
            Method::PATCH,
            "/api/v1/namespaces/team",
            json!({ "metadata": { "labels": { "a": "b" } } }),
        )
        .await;
    for query in ["resourceVersionMatch=Exact", "watch=1&timeoutSeconds=1"] {
        let at = |object: &Value| {
            let revision = object["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or_default();
            format!("/api/v1/namespaces/team/secrets?resourceVersion={revision}&{query}")
        };
        assert_eq!(
            tenant.json(Method::GET, &at(&later), Value::Null).await.0,
            200,
            "{query}"
        );
        assert_eq!(
            tenant.json(Method::GET, &at(&earlier), Value::Null).await.0,
            410,
            "{query}"
        );
        assert_eq!(
            admin.json(Method::GET, &at(&earlier), Value::Null).await.0,
            200,
            "{query}"
        );
    }
    let review = json!({ "spec": { "namespace": "team" } });
    let review = tenant
        .create(
            "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews",
            review,
        )
        .await;
    assert_eq!(
        review["status"]["resourceRules"]
            .to_string()
            .matches("secrets")
            .count(),
        1,
        "{review}"
    );
}
