//! Requests for certificates: how they are read, what the cluster's signers accept, and how a certificate is written.

mod authority;
mod request;
pub mod signers;

pub use authority::Authority;
pub use request::{SigningRequest, expiry};
use serde_json::Value;

use crate::{authorization::Attributes, cluster::Cluster, fields::Fields, registry::Kind, user::User};

pub const GROUP: &str = "certificates.k8s.io";
pub const RESOURCE: &str = "certificatesigningrequests";

pub fn is_request(kind: &Kind) -> bool {
    kind.group == GROUP && kind.resource == RESOURCE
}

/// The condition of this type: Approved, Denied, Failed.
pub fn condition<'r>(request: &'r Value, of_type: &str) -> Option<&'r Value> {
    request.sub("status").items("conditions").iter().find(|condition| condition.text("type") == of_type)
}

/// Whether the user may `approve` or `sign` for the request's signer, or for all of its domain; else why not.
pub fn permit(cluster: &Cluster, user: &User, verb: &str, request: &Value) -> Result<(), String> {
    let signer = request.sub("spec").text("signerName");
    let may = |name: &str| {
        let asked = Attributes {
            user,
            verb,
            group: GROUP,
            resource: "signers",
            subresource: "",
            namespace: "",
            name,
            path: "",
        };
        cluster.authorize(&asked).is_allowed()
    };
    match may(signer) || may(&format!("{}/*", signer.split('/').next().unwrap_or_default())) {
        true => Ok(()),
        false => Err(format!("user not permitted to {verb} requests with signerName {signer:?}")),
    }
}
