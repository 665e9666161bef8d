//! What the agent knows to be wrong with its node, for `keelson why`. It asks nothing of
//! containerd, which may be what hangs.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keelson_process::BoxError;
use keelson_questions::findings::Finding;
use nodeagent_pods::context::Context;

/// The machine's interfaces are read for each.
const MAX_ADDRESSES: usize = 64;

pub fn page(context: &Context) -> Result<String, BoxError> {
    let mut findings = context.runtime.damage().findings();
    let report = context
        .wireguard
        .as_ref()
        .and_then(|wireguard| wireguard.report())
        .unwrap_or_default();
    for (name, peer) in &report.peers {
        findings.extend(Finding::of_tunnel(
            &context.node.name,
            name,
            peer.via.is_some(),
            peer.has_handshake,
        ));
    }
    let addresses = balancer_addresses(context).into_iter().take(MAX_ADDRESSES);
    let off_link = addresses.filter(|address| keelson_virtual_ip::check(*address).is_err());
    findings.extend(off_link.map(|address| Finding::AddressOffLink { address }));
    Ok(serde_json::to_string(&findings)?)
}

fn balancer_addresses(context: &Context) -> BTreeSet<IpAddr> {
    let services = context.services.store();
    let balancers = services
        .values()
        .filter_map(|it| it.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref());
    balancers
        .flatten()
        .filter_map(|ingress| ingress.ip.as_ref()?.parse().ok())
        .collect()
}
