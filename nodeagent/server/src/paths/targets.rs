//! Finds the addresses at which other nodes can probe this one.

use std::net::{IpAddr, UdpSocket};
use std::sync::atomic::Ordering;

use k8s_openapi::api::core::v1::Pod;
use keelson_grpc::paths::{DescribeRequest, Layer, Target};
use keelson_objects::selector::label;
use nodeagent_pods::context::Context;
use nodeagent_pods::mtu;
use nodeagent_resources::spec;
use nodeagent_runtime::Sandbox;

use super::echo;

const MAX_CANDIDATES: usize = 6;
/// One pod may end while it is probed.
const MAX_PODS: usize = 2;

/// Returns true if a NetworkPolicy may drop the probes to this pod. In doubt it does, or the policy
/// would look like a fault.
pub fn is_isolated(request: &DescribeRequest, pod: &Pod) -> bool {
    let (namespace, labels) = (spec::namespace(pod), &pod.metadata.labels);
    let mut selectors = request
        .isolated_pods
        .iter()
        .filter(|it| it.namespace == namespace)
        .peekable();
    match selectors.peek() {
        None => request.isolated_namespaces.iter().any(|it| it == namespace),
        Some(_) => selectors.any(|it| {
            label::parse(&it.labels)
                .ok()
                .is_none_or(|selector| selector.matches(labels))
        }),
    }
}

/// It blocks. With another CNI plugin, only the node's own address is a target.
pub fn find(context: &Context, sandboxes: &[Sandbox]) -> Vec<Target> {
    let target = |layer: Layer, ip: IpAddr, mtu| Target {
        layer: layer.into(),
        address: ip.to_string(),
        port: 0,
        mtu,
    };
    let own = interfaces();
    // The address of a node behind NAT exists only inside the tunnel.
    let address = context
        .node
        .ips
        .first()
        .filter(|ip| !keelson_mesh::is_overlay_address(&context.node.name, **ip));
    let node = address.and_then(|ip| Some(target(Layer::Node, *ip, mtu_at(&own, *ip)?)));
    let (mut targets, pod_mtu) = (
        Vec::from_iter(node),
        context.pod_mtu.load(Ordering::Relaxed),
    );
    for subnet in context
        .runtime
        .pod_cidrs()
        .into_iter()
        .filter(|_| pod_mtu > 0)
    {
        // The bridge comes with the first pod. Until then there may be the tunnel, whose address is
        // at an end of the subnet.
        let usable = own
            .iter()
            .map(|(ip, _)| *ip)
            .filter(|ip| subnet.contains(ip) && UdpSocket::bind((*ip, 0)).is_ok());
        let Some(source) =
            usable.min_by_key(|ip| [subnet.network(), subnet.broadcast()].contains(ip))
        else {
            continue;
        };
        targets.push(target(Layer::Route, source, pod_mtu));

        let candidates = sandboxes
            .iter()
            .flat_map(|it| &it.ips)
            .copied()
            .filter(|ip| subnet.contains(ip));
        let replying = echo::replying(source, &Vec::from_iter(candidates.take(MAX_CANDIDATES)))
            .unwrap_or_default();
        let pods = replying.into_iter().filter_map(|ip| {
            let sandbox = sandboxes.iter().find(|it| it.ips.contains(&ip))?;
            Some(target(Layer::Pod, ip, mtu_in(sandbox, ip)?))
        });
        targets.extend(pods.take(MAX_PODS));
    }
    targets
}

/// Returns the addresses of the thread's network namespace, each with the name of its interface.
fn interfaces() -> Vec<(IpAddr, String)> {
    let named = nix::ifaddrs::getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(|interface| {
            let address = interface.address?;
            let ip = address
                .as_sockaddr_in()
                .map(|it| it.ip().into())
                .or(address.as_sockaddr_in6().map(|it| it.ip().into()));
            Some((ip?, interface.interface_name))
        });
    named.collect()
}

/// A pod keeps the MTU with which it was created.
fn mtu_in(sandbox: &Sandbox, ip: IpAddr) -> Option<u32> {
    mtu::in_namespace(sandbox.netns.as_ref()?, || mtu_at(&interfaces(), ip)).ok()?
}

fn mtu_at(interfaces: &[(IpAddr, String)], ip: IpAddr) -> Option<u32> {
    let (_, name) = interfaces.iter().find(|(own, _)| *own == ip)?;
    mtu::read(name).ok()
}

#[cfg(test)]
mod tests {
    use keelson_grpc::paths::PodSelector;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_pods_that_a_policy_may_select_are_isolated() {
        let pod = json!({ "metadata": { "namespace": "shop", "labels": { "app": "web" } } });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        for (namespace, selectors, expected) in [
            ("shop", &["app=db"][..], false),
            ("shop", &["app=db", "app in (web)"], true),
            ("shop", &[""], true),
            ("shop", &["not a selector"], true),
            // Where there are too many policies, the API server names only their namespaces.
            ("shop", &[], true),
            ("other", &[""], false),
        ] {
            let selector = |labels: &&str| PodSelector {
                namespace: namespace.into(),
                labels: (*labels).into(),
            };
            let isolated_pods = selectors.iter().map(selector).collect();
            let request = DescribeRequest {
                isolated_namespaces: vec![namespace.into()],
                isolated_pods,
            };
            assert_eq!(is_isolated(&request, &pod), expected, "{request:?}");
        }
    }
}
