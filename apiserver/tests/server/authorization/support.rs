//! What the tests of authorization and admission share: users, roles, and a webhook that keeps what
//! it was sent.

use std::path::Path;
use std::sync::{Arc, Mutex};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{Method, Response};
use serde_json::{Value, json};

use crate::harness::{ADMIN, Cluster, Rest};
use crate::listener::listen;

pub const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
pub const DEFAULT: &str = "/api/v1/namespaces/default";
pub const PODS: &str = "/api/v1/namespaces/default/pods";

/// Writes a file as an editor on Windows would, and returns its path.
pub fn write(directory: &Path, name: &str, text: &str) -> String {
    let (path, draft) = (directory.join(name), directory.join("draft"));
    std::fs::write(
        &draft,
        format!("\u{feff}# A comment.\n\n{text}\n\n").replace('\n', "\r\n"),
    )
    .expect("written");
    std::fs::rename(draft, &path).expect("renamed");
    path.to_string_lossy().into_owned()
}

/// Each user's token is its name.
pub fn add_users(directory: &Path, names: &[&str]) {
    let file = directory.join("tokens.csv");
    let mut text = std::fs::read_to_string(&file).expect("a token file");
    text.extend(
        names
            .iter()
            .map(|name| format!("{name},{name},uid-{name},dev\n")),
    );
    std::fs::write(file, text).expect("written");
}

/// The admin's client, with the ServiceAccount that pods need.
pub async fn admin(cluster: &Cluster) -> Rest {
    let mut admin = cluster.rest(ADMIN).await;
    admin
        .create(&format!("{DEFAULT}/serviceaccounts"), named("default"))
        .await;
    admin
}

pub fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// A pod with one container, and these fields in its spec.
pub fn pod(name: &str, fields: Value) -> Value {
    let mut pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}});
    for (field, value) in fields.as_object().into_iter().flatten() {
        pod["spec"][field] = value.clone();
    }
    pod
}

/// A CertificateSigningRequest called `a`, for a common name that is no node's.
pub fn signing_request(signer: &str) -> Value {
    let key = rcgen::KeyPair::generate().expect("a key");
    let pem = rcgen::CertificateParams::default()
        .serialize_request(&key)
        .and_then(|request| request.pem());
    let request = BASE64_STANDARD.encode(pem.expect("a request"));
    json!({"metadata": {"name": "a"}, "spec": {"request": request, "signerName": signer, "usages": ["client auth"]}})
}

/// A ValidatingAdmissionPolicy called `a` on creating a core resource, with these fields in its
/// spec, and its binding.
pub async fn admission_policy(admin: &mut Rest, resource: &str, mut spec: Value, action: &str) {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]});
    spec["matchConstraints"] = json!({"resourceRules": [rule]});
    admin
        .create(
            &format!("{GROUP}/validatingadmissionpolicies"),
            json!({"metadata": {"name": "a"}, "spec": spec}),
        )
        .await;
    let binding = json!({"metadata": {"name": "a"}, "spec": {"policyName": "a", "validationActions": [action]}});
    admin
        .create(
            &format!("{GROUP}/validatingadmissionpolicybindings"),
            binding,
        )
        .await;
    catch_up(admin).await;
}

pub async fn patch(client: &mut Rest, path: &str, change: Value) -> Value {
    let (code, patched) = client.json(Method::PATCH, path, change).await;
    assert_eq!(code, 200, "{path}: {patched}");
    patched
}

pub async fn get(client: &mut Rest, path: &str) -> (u16, Value) {
    client.json(Method::GET, path, Value::Null).await
}

/// Gives a user these rules in all namespaces. They count for the next request.
pub async fn grant(admin: &mut Rest, user: &str, rules: Value) {
    let role = json!({"metadata": {"generateName": "test-"}, "rules": rules});
    let name = admin.create(&format!("{RBAC}/clusterroles"), role).await["metadata"]["name"].take();
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
        "subjects": [{"kind": "User", "name": user}]});
    admin
        .create(&format!("{RBAC}/clusterrolebindings"), binding)
        .await;
    catch_up(admin).await;
}

/// A list without a resourceVersion makes the server's cache show all that was written before.
pub async fn catch_up(admin: &mut Rest) {
    assert_eq!(get(admin, "/api/v1/namespaces").await.0, 200);
}

#[track_caller]
pub fn assert_refused((code, status): (u16, Value), expected_code: u16, part: &str) {
    let message = status["message"].as_str().unwrap_or_default();
    assert!(
        code == expected_code && message.contains(part),
        "expected {expected_code} {part:?}, got {code} {status}"
    );
}

#[track_caller]
pub fn assert_forbidden(response: (u16, Value), part: &str) {
    assert_refused(response, 403, part);
}

pub struct Webhook {
    pub kubeconfig: String,
    reviews: Arc<Mutex<Vec<Value>>>,
}

impl Webhook {
    /// `decide` gets a review's spec and returns its status. For null the webhook fails with 400.
    pub async fn start(
        cluster: &Cluster,
        decide: impl Fn(&Value) -> Value + Send + Sync + 'static,
    ) -> Webhook {
        let reviews = Arc::<Mutex<Vec<Value>>>::default();
        let log = reviews.clone();
        let address = listen(cluster, move |_, mut review| {
            log.lock().expect("a log").push(review.clone());
            review["status"] = decide(&review["spec"]);
            let code = if review["status"].is_null() { 400 } else { 200 };
            Response::builder()
                .status(code)
                .body(review.to_string())
                .ok()
        });
        let text = format!(
            "apiVersion: v1
kind: Config
clusters:
  - name: service
    cluster:
      certificate-authority: ca.crt  # Verifies the service.
      server: https://{}/review
users:
  - name: api-server
    user:
      client-certificate: front-proxy.crt
      client-key: front-proxy.key
current-context: webhook
contexts:
- context:
    cluster: service
    user: api-server
  name: webhook",
            address.await
        );
        Webhook {
            kubeconfig: write(cluster.directory.path(), "webhook.kubeconfig", &text),
            reviews,
        }
    }

    /// What it was sent since the last call.
    pub fn reviews(&self) -> Vec<Value> {
        std::mem::take(&mut self.reviews.lock().expect("a log"))
    }
}

/// Registers an admission webhook for one core resource and its subresources. `respond` gets the
/// request.
pub async fn admission_webhook(
    cluster: &Cluster,
    admin: &mut Rest,
    (kind, resource): (&str, &str),
    respond: impl Fn(&Value) -> Value + Send + Sync + 'static,
) {
    let address = listen(cluster, move |_, mut review| {
        review["response"] = respond(&review["request"]);
        review["response"]["uid"] = review["request"]["uid"].clone();
        Some(Response::new(review.to_string()))
    });
    let ca = BASE64_STANDARD
        .encode(std::fs::read(cluster.directory.path().join("ca.crt")).expect("a CA"));
    let rule = json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [format!("{resource}/*")]});
    let hook = json!({"name": "test.example.com", "clientConfig": {"url": format!("https://{}/", address.await), "caBundle": ca},
        "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30});
    let path = format!("/apis/admissionregistration.k8s.io/v1/{kind}webhookconfigurations");
    admin
        .create(
            &path,
            json!({"metadata": {"name": "test"}, "webhooks": [hook]}),
        )
        .await;
    catch_up(admin).await;
}
