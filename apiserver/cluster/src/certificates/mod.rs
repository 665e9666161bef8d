//! Requests for certificates: how they are read, what the cluster's signers accept, and how a
//! certificate is written.

mod authority;
pub mod bundle;
mod request;
pub mod signers;

use apiserver_auth::request_info::RequestInfo;
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
pub use authority::Authority;
pub use request::{SigningRequest, expiry};
use serde_json::Value;

use crate::Cluster;

pub const GROUP: &str = "certificates.k8s.io";
pub const RESOURCE: &str = "certificatesigningrequests";

pub fn is_request(kind: &Kind) -> bool {
    kind.group == GROUP && kind.resource == RESOURCE
}

/// Whether the user may `approve` or `sign` for the request's signer, or for all of its domain;
/// else why not.
pub async fn permit(
    cluster: &Cluster,
    user: &User,
    verb: &str,
    request: &Value,
) -> Result<(), String> {
    let signer = request.sub("spec").text("signerName");
    let domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
    for name in [signer, &domain] {
        let (group, resource, name) = (GROUP, "signers", name.into());
        let info = RequestInfo {
            verb,
            group,
            version: "*",
            resource,
            name,
            ..RequestInfo::default()
        };
        if cluster.evaluate(user, &info).await.is_allowed() {
            return Ok(());
        }
    }
    Err(format!(
        "user not permitted to {verb} requests with signerName {signer:?}"
    ))
}
