//! What the agent knows to be wrong with its node, for `keelson why`. It asks nothing of containerd, which may be what hangs.

use keelson_process::BoxError;
use keelson_questions::findings::Finding;
use nodeagent_pods::context::Context;

pub fn page(context: &Context) -> Result<String, BoxError> {
    let mut findings = context.runtime.damage().findings();
    let report = context.wireguard.as_ref().and_then(|wireguard| wireguard.report()).unwrap_or_default();
    for (name, peer) in &report.peers {
        findings.extend(Finding::of_tunnel(&context.node.name, name, peer.via.is_some(), peer.has_handshake));
    }
    Ok(serde_json::to_string(&findings)?)
}
