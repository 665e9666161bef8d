//! The NetworkPolicies that allow the observed flows of a namespace, and nothing else but DNS.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use super::Ref;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Flow {
    pub from: End,
    pub to: End,
    pub protocol: String,
    pub port: u16,
    pub connections: u64,
    pub seconds_ago: u64,
    pub dropped: bool,
    #[serde(default)]
    pub policies: Vec<String>,
}

#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(default)]
pub struct End {
    #[serde(flatten)]
    pub(super) object: Ref,
    labels: BTreeMap<String, String>,
    /// The address, if this end is not a pod that the caller may see.
    address: String,
}

/// The ports and protocols of each peer.
type Peers<'a> = BTreeMap<&'a End, BTreeSet<(u16, &'a str)>>;

/// One for each workload, and what their reader should know.
pub fn allowing(flows: &[Flow], namespace: &str) -> Result<(Vec<Value>, BTreeSet<String>), String> {
    let (mut workloads, mut warnings) = (BTreeMap::<&End, [Peers; 2]>::new(), BTreeSet::new());
    for flow in flows.iter().filter(|flow| !flow.dropped) {
        for (direction, own, peer) in [(0, &flow.to, &flow.from), (1, &flow.from, &flow.to)] {
            if own.object.namespace != namespace || own.object.kind == "Component" {
                continue;
            }
            // An empty selector would mean all pods.
            if let Some(end) = [own, peer]
                .into_iter()
                .find(|end| end.labels.is_empty() && end.address.is_empty())
            {
                return Err(format!(
                    "{} has no label by which a policy could select it: give it one",
                    end.object
                ));
            }
            let peers = &mut workloads.entry(own).or_default()[direction];
            // Anybody's pod may get that address next.
            if peer.object.kind == "PodAddress" {
                warnings.insert(format!(
                    "{} talks with {} on port {}, a pod in a namespace that you may not read. Add a rule with a namespaceSelector, or that is cut off.",
                    own.object, peer.address, flow.port
                ));
                continue;
            }
            if peer.object.kind == "Address" {
                warnings.insert(format!(
                    "{} gets an ipBlock for each single address outside the cluster. Widen those that may change.",
                    own.object
                ));
            }
            peers
                .entry(peer)
                .or_default()
                .insert((flow.port, &flow.protocol));
        }
    }
    if workloads.is_empty() {
        return Err(format!(
            "no connections of namespace {namespace} were observed in the last hour"
        ));
    }
    let name_server = End {
        object: Ref {
            namespace: "kube-system".to_owned(),
            ..Ref::default()
        },
        labels: [("k8s-app".to_owned(), "kube-dns".to_owned())].into(),
        ..End::default()
    };
    let policies = workloads.into_iter().map(|(own, [ingress, egress])| {
        let dns = Peers::from([(&name_server, [(53, "TCP"), (53, "UDP")].into())]);
        let name = format!(
            "observed-{}-{}",
            own.object.kind.to_ascii_lowercase(),
            own.object.name
        );
        json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": { "namespace": namespace, "name": name },
            "spec": {
                "podSelector": { "matchLabels": own.labels },
                "policyTypes": ["Ingress", "Egress"],
                "ingress": rules(ingress, "from", namespace),
                "egress": ([rules(egress, "to", namespace), rules(dns, "to", namespace)].concat()),
            },
        })
    });
    Ok((policies.collect(), warnings))
}

fn rules(peers: Peers, field: &str, namespace: &str) -> Vec<Value> {
    let rules = peers.into_iter().map(|(End { object, labels, address }, ports)| {
        let mut peer = json!({ "podSelector": { "matchLabels": labels } });
        if !address.is_empty() {
            peer =
                json!({ "ipBlock": { "cidr": format!("{address}/{}", if address.contains(':') { 128 } else { 32 }) } });
        } else if object.namespace != namespace {
            peer["namespaceSelector"] = json!({ "matchLabels": { "kubernetes.io/metadata.name": object.namespace } });
        }
        let ports =
            Vec::from_iter(ports.into_iter().map(|(port, protocol)| json!({ "protocol": protocol, "port": port })));
        json!({ field: [peer], "ports": ports })
    });
    rules.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(from: &Value, to: &Value, port: u16, dropped: bool) -> Flow {
        let flow = json!({ "from": from, "to": to, "protocol": "TCP", "port": port, "connections": 1, "secondsAgo": 1, "dropped": dropped });
        serde_json::from_value(flow).expect("a flow")
    }

    #[test]
    fn only_what_has_passed_is_allowed_and_no_selector_is_empty() {
        let pod = |namespace, name| json!({ "kind": "Pod", "namespace": namespace, "name": name, "labels": { "app": name } });
        let (web, db, outside) = (
            pod("shop", "web"),
            pod("data", "db"),
            json!({ "kind": "Address", "name": "::2", "address": "::2" }),
        );
        let flows = [
            flow(&web, &db, 5432, false),
            flow(&outside, &web, 80, false),
            flow(&db, &web, 22, true),
        ];
        let (policies, warnings) = allowing(&flows, "shop").expect("policies");
        assert_eq!((policies.len(), warnings.len()), (1, 1));
        let spec = &policies[0]["spec"];
        assert_eq!(
            spec["ingress"],
            json!([{ "from": [{ "ipBlock": { "cidr": "::2/128" } }], "ports": [{ "protocol": "TCP", "port": 80 }] }])
        );
        assert_eq!(
            spec["egress"][0]["to"][0]["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"],
            "data"
        );
        assert_eq!(
            spec["egress"][1]["ports"][1],
            json!({ "protocol": "UDP", "port": 53 })
        );
        let hidden = json!({ "kind": "PodAddress", "name": "10.244.0.9", "address": "10.244.0.9" });
        let (policies, warnings) =
            allowing(&[flow(&hidden, &web, 80, false)], "shop").expect("policies");
        assert_eq!(
            (&policies[0]["spec"]["ingress"], warnings.len()),
            (&json!([]), 1)
        );
        let bare = json!({ "kind": "Pod", "namespace": "shop", "name": "bare" });
        assert!(
            allowing(&[flow(&bare, &web, 80, false)], "shop")
                .is_err_and(|error| error.contains("pod/bare"))
        );
    }
}
