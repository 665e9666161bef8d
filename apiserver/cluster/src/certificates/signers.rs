//! What the cluster's own signers sign.

use apiserver_registry::user::User;

use super::request::SigningRequest;

pub const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
const NODE_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const NODE_SERVER: &str = "kubernetes.io/kubelet-serving";
pub const ALL: [&str; 3] = [CLIENT, NODE_CLIENT, NODE_SERVER];

/// What the names begin with that the store and the node agents trust.
const OWN: &str = "keelson:";

/// Why one of [`ALL`] does not sign the request. `proxies` are the names whose holders speak for
/// others.
pub fn validate(
    signer: &str,
    request: &SigningRequest,
    usages: &[&str],
    proxies: &[String],
) -> Result<(), String> {
    let (whose, purpose) = if signer == NODE_SERVER {
        ("server", "server auth")
    } else {
        ("client", "client auth")
    };
    if let Some(other) = usages
        .iter()
        .find(|usage| ![purpose, "digital signature", "key encipherment"].contains(usage))
    {
        return Err(format!("invalid usage for {whose} certificate: {other}"));
    }
    if !usages.contains(&purpose) {
        return Err(format!(
            "missing required usage for {whose} certificate: {purpose}"
        ));
    }
    // Upstream has CAs of their own for the store and the front proxy. Here there is one, and names
    // tell them apart.
    let mut names = request.common_names.iter().chain(&request.organizations);
    if let Some(name) = names.find(|name| name.starts_with(OWN) || proxies.contains(name)) {
        return Err(format!(
            "the name {name:?} is reserved for the cluster's own components"
        ));
    }
    let why = match signer {
        CLIENT => return Ok(()),
        _ if request.organizations != [User::NODES] => "subject organization is not system:nodes",
        _ if !matches!(&request.common_names[..], [name] if name.starts_with(User::NODE)) => {
            "subject common name does not begin with system:node:"
        }
        NODE_CLIENT if request.alternative_names.is_some() => "subjectAltNames are not allowed",
        NODE_SERVER if !request.names_hosts_only => {
            "DNS or IP subjectAltName is required, and no other is allowed"
        }
        _ => return Ok(()),
    };
    Err(why.to_owned())
}
