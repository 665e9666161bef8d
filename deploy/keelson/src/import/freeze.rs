//! Makes the old cluster read-only before its objects are read for good.
//!
//! So no write is acknowledged and then lost, and old servers that have yet to follow neither start
//! pods a second time nor keep a controller's leadership. It is an admission policy, because that
//! reaches all servers, on any datastore, and outlasts their restarts.

use std::net::SocketAddr;
use std::time::Duration;

use keelson_machine::files;
use keelson_remote::{Remote, with_status};
use keelson_terminal::{Error, Result, retry};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, Response, StatusCode};
use serde_json::{Value, json};

use super::object::{Object, items, text};
use super::old::Old;
use super::source;

const NAME: &str = "keelson-import";
const VERSION: &str = "admissionregistration.k8s.io/v1";
const POLICIES: &str = "validatingadmissionpolicies";
const BINDINGS: &str = "validatingadmissionpolicybindings";
pub const THAW_COMMAND: &str = "kubectl delete validatingadmissionpolicybinding keelson-import";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// What k3s and the kubelets need in order to keep running and to start again. k3s ends when one of
/// its controllers loses a Lease.
const ALLOWED: &str = "request.userInfo.username == 'system:apiserver' \
    || request.userInfo.username.startsWith('system:k3s-') \
    || request.userInfo.username.startsWith('system:node:') \
    || request.resource.group in ['authentication.k8s.io', 'authorization.k8s.io'] \
    || request.?subResource.orValue('') == 'token' \
    || request.resource.resource == 'leases' && request.?namespace.orValue('') == 'kube-system' \
    && request.?name.orValue('').matches('^(k3s|kube-controller-manager$|kube-scheduler$)')";

/// Returns true for the objects that [`freeze`] has made, which are not imported.
pub fn is_own(object: &Object) -> bool {
    [POLICIES, BINDINGS].contains(&object.resource.as_str()) && object.name() == NAME
}

async fn post(api: &Remote, path: &str, object: &Value) -> Result<Response> {
    let headers =
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    api.send(Method::POST, path, headers, object.to_string().into_bytes())
        .await
}

/// Returns once each API server that can be reached denies writes.
pub async fn freeze(old: &Old, api: &Remote) -> Result<()> {
    let rule = json!({
        "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"],
        "operations": ["CREATE", "UPDATE", "DELETE"],
    });
    let message = format!(
        "keelson import has made this cluster read-only. Use the new one, or go back with `keelson import --back`. The last resort is: {THAW_COMMAND}"
    );
    let policy = json!({
        "matchConstraints": { "resourceRules": [rule] },
        "validations": [{ "expression": ALLOWED, "message": message, "reason": "Forbidden" }],
    });
    let binding = json!({ "policyName": NAME, "validationActions": ["Deny"] });
    for (resource, kind, spec) in [
        (POLICIES, "ValidatingAdmissionPolicy", policy),
        (BINDINGS, "ValidatingAdmissionPolicyBinding", binding),
    ] {
        let path = format!("/apis/{VERSION}/{resource}");
        let object = json!({ "apiVersion": VERSION, "kind": kind, "metadata": { "name": NAME }, "spec": spec });
        match with_status(&path, post(api, &path, &object).await?).await {
            Ok(_) | Err((StatusCode::CONFLICT, _)) => {}
            Err((_, error)) => return Err(Error::tried("make the old cluster read-only", error)),
        }
    }
    let error = || {
        Error::new("an old API server still takes writes")
            .hint("check that its admission plugin ValidatingAdmissionPolicy is on")
    };
    wait_until_all_agree(old, api, true, error).await
}

/// Waits until each API server that can be reached denies writes, or until each takes them.
async fn wait_until_all_agree(
    old: &Old,
    api: &Remote,
    frozen: bool,
    error: fn() -> Error,
) -> Result<()> {
    let require = |is_frozen: bool| (is_frozen == frozen).ok_or_else(error);
    retry(TIMEOUT, POLL, async || require(is_frozen(api).await?)).await?;
    let servers: Value = api
        .get("/api/v1/namespaces/default/endpoints/kubernetes")
        .await?;
    let port = servers
        .pointer("/subsets/0/ports/0/port")
        .and_then(Value::as_u64);
    let port = port.and_then(|port| port.try_into().ok()).unwrap_or(6443);
    for address in items(&servers, "/subsets/0/addresses") {
        let Ok(address) = text(address, "/ip").parse() else {
            continue;
        };
        let server = SocketAddr::new(address, port).to_string();
        let api = source::connect_at(old, files::yaml(&old.admin_kubeconfig())?, &server).await?;
        // A server that is down reads the policies before it admits anything.
        retry(TIMEOUT, POLL, async || {
            require(is_frozen(&api).await.unwrap_or(frozen))
        })
        .await?;
    }
    Ok(())
}

async fn is_frozen(api: &Remote) -> Result<bool> {
    let trial = json!({ "metadata": { "name": NAME } });
    let path = "/api/v1/namespaces/kube-system/configmaps?dryRun=All";
    Ok(post(api, path, &trial).await?.status() == StatusCode::FORBIDDEN)
}

/// Undoes [`freeze`], as far as that has come, and returns once the servers take writes.
pub async fn thaw(old: &Old, api: &Remote) -> Result<()> {
    delete(api, BINDINGS).await?;
    // An API server that starts compiles the policies, and only then subscribes to their changes
    // (`policySource.Run`). If the last object goes in between, it enforces the policy until it
    // restarts. An object that is left is announced to it, and makes it compile again.
    let error = || Error::new("an old API server still denies writes");
    wait_until_all_agree(old, api, false, error).await?;
    delete(api, POLICIES).await
}

async fn delete(api: &Remote, resource: &str) -> Result<()> {
    let path = format!("/apis/{VERSION}/{resource}/{NAME}");
    let response = api.send(Method::DELETE, &path, HeaderMap::new(), Vec::new());
    match with_status(&path, response.await?).await {
        Ok(_) | Err((StatusCode::NOT_FOUND, _)) => Ok(()),
        Err((_, error)) => {
            Err(error.hint(format!("the old cluster may be read-only: {THAW_COMMAND}")))
        }
    }
}
