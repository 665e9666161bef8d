//! Decides whether a machine may join from behind NAT, where the cluster cannot try its address.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use keelson_formats::terminal::quoted;
use keelson_machine::api;
use keelson_machine::cluster::Cluster;
use keelson_mesh::overlay_address;

use super::line::Request;
use super::protocol::Rejection;
use super::token::Role;

/// Returns the machine's overlay address if it is behind NAT, or wants to be treated so.
pub fn admit(
    cluster: &Cluster,
    request: &Request,
    peer: IpAddr,
    role: Role,
    nodes: &[Node],
) -> Result<Option<IpAddr>, Rejection> {
    let name = request.node.as_str();
    let why = match request.address == peer {
        true if !request.is_behind_nat => return Ok(None),
        true => "the machine has --behind-nat".to_owned(),
        false => format!(
            "the machine calls itself {}, and the cluster sees it as {peer}",
            request.address
        ),
    };
    if role != Role::Worker {
        return Err((
            why,
            format!("let the servers reach a {role} without a translation of addresses"),
        ));
    }
    if !cluster.networking.is_encrypted() {
        return Err((
            why,
            "a worker can join from behind NAT after this on a server: sudo keelson up --encrypt-network".to_owned(),
        ));
    }
    let address = overlay_address(name, peer.is_ipv6());
    for node in nodes {
        let other = node.metadata.name.as_deref().unwrap_or_default();
        // No address shows that it is the same machine, so any holder of a token could take the
        // node and its pods' Secrets.
        if other == name {
            let what_to_do = format!(
                "choose another --name. If this is that machine, `keelson up` starts it; to join again, first stop it with \
                 `keelson down`, and type: kubectl delete node {}",
                quoted(name)
            );
            return Err((format!("the cluster has a node {name} already"), what_to_do));
        }
        if overlay_address(other, peer.is_ipv6()) == address || api::address(node) == Some(address)
        {
            let why = format!(
                "the name {name} leads to the address {address}, which belongs to the node {other}"
            );
            return Err((why, "choose another --name".to_owned()));
        }
    }
    Ok(Some(address))
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::networking::Encryption;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_new_worker_of_an_encrypted_cluster_joins_from_another_address() {
        let request = json!({ "protocol": 3, "version": "", "id": "", "secret": "", "node": "home", "address": "192.168.1.2",
            "now": 0, "signing_request": "" });
        let (request, own) = (
            serde_json::from_value(request).expect("a request"),
            overlay_address("home", false),
        );
        let colliding = (0..)
            .map(|number| format!("n{number}"))
            .find(|name| overlay_address(name, false) == own)
            .expect("a name");
        for (enabled, peer, role, other, expected) in [
            (
                true,
                [198, 51, 100, 1],
                Role::Worker,
                "node-1",
                Ok(Some(own)),
            ),
            (true, [192, 168, 1, 2], Role::Worker, "home", Ok(None)),
            (false, [198, 51, 100, 1], Role::Worker, "node-1", Err(())),
            (true, [198, 51, 100, 1], Role::Server, "node-1", Err(())),
            (true, [198, 51, 100, 1], Role::Witness, "node-1", Err(())),
            (true, [198, 51, 100, 1], Role::Worker, "home", Err(())),
            (true, [198, 51, 100, 1], Role::Worker, &colliding, Err(())),
        ] {
            let mut cluster = Cluster::default();
            cluster.networking.encryption = Some(Encryption {
                revision: 1,
                enabled,
            });
            let nodes = [
                serde_json::from_value(json!({ "metadata": { "name": other } })).expect("a node"),
            ];
            assert_eq!(
                admit(&cluster, &request, peer.into(), role, &nodes).map_err(drop),
                expected,
                "{enabled} {role} {other}"
            );
        }
    }
}
