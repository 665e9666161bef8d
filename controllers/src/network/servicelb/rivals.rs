//! Which of the addresses and ports that a Service claims belong to others. Pure, and by the same
//! ranks as the node proxies.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1::Service;
use keelson_client::address_pools::Pools;
use keelson_client::{ObjectKey, key_of};
use keelson_host_claims::service::{Claims, Port};
use keelson_host_claims::{Rank, decide};
use keelson_routing::forward::Transport;

/// The claims of all Services.
pub struct Rivals {
    claims: BTreeMap<ObjectKey, Claims>,
    by_address: HashMap<IpAddr, Vec<ObjectKey>>,
    /// The load balancers on the nodes' addresses.
    by_port: HashMap<Port, Vec<ObjectKey>>,
    of_nodes: HashSet<IpAddr>,
    /// Where the built-in gateway listens.
    of_gateway: HashSet<(Transport, SocketAddr)>,
}

/// What a Service does not get. It names the owner only if that is in the same namespace.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{what} is taken by {owner}")]
pub struct Taken {
    what: String,
    owner: String,
}

fn taken(what: String, loser: &ObjectKey, owner: &ObjectKey) -> Option<Taken> {
    let is_own = owner.namespace == loser.namespace;
    let name = if is_own {
        format!("service {owner}")
    } else {
        "a service of another namespace".to_owned()
    };
    (owner != loser).then_some(Taken { what, owner: name })
}

impl Rivals {
    /// Services that are being deleted count too: the proxies serve them until they are gone.
    pub fn of<'a>(
        services: impl Iterator<Item = &'a Service>,
        pools: &Pools,
        has_cloud: bool,
        of_nodes: HashSet<IpAddr>,
    ) -> Rivals {
        let mut rivals = Rivals {
            claims: BTreeMap::new(),
            by_address: HashMap::new(),
            by_port: HashMap::new(),
            of_nodes,
            of_gateway: HashSet::new(),
        };
        for service in services {
            let claims = Claims::of(service, has_cloud || !pools.is_empty(), |address| {
                pools.contains(None, address)
            });
            if claims.ports.is_empty() {
                continue;
            }
            let key = key_of(&service.metadata);
            for address in claims.addresses.keys() {
                rivals
                    .by_address
                    .entry(*address)
                    .or_default()
                    .push(key.clone());
            }
            for port in claims.ports.keys().filter(|_| claims.is_on_nodes()) {
                rivals
                    .by_port
                    .entry(port.clone())
                    .or_default()
                    .push(key.clone());
            }
            rivals.claims.insert(key, claims);
        }
        rivals
    }

    pub fn beside_gateway(self, of_gateway: HashSet<(Transport, SocketAddr)>) -> Rivals {
        Rivals { of_gateway, ..self }
    }

    fn owner<'a>(
        &'a self,
        claimants: impl Iterator<Item = &'a ObjectKey>,
        rank: impl Fn(&Claims) -> Option<Rank>,
    ) -> Option<&'a ObjectKey> {
        decide(claimants.filter_map(|key| Some((rank(self.claims.get(key)?)?, key))))
    }

    /// The first of its ports that another load balancer has on all nodes.
    pub fn on_nodes(&self, service: &ObjectKey) -> Option<Taken> {
        let own = self.claims.get(service)?;
        let wanted = own
            .ports
            .keys()
            .flat_map(|port| [(port, false), (port, true)]);
        wanted
            .filter(|(port, ipv6)| own.rank_on_nodes(*ipv6, port).is_some())
            .find_map(|(port, ipv6)| {
                let owner = self.owner(self.by_port.get(port)?.iter(), |claims| {
                    claims.rank_on_nodes(ipv6, port)
                })?;
                taken(format!("port {}/{}", port.1, port.0), service, owner)
            })
    }

    /// For each of its ports, whether another Service has it at this address.
    fn at(&self, service: &ObjectKey, address: IpAddr) -> impl Iterator<Item = Option<Taken>> {
        let (is_of_node, naming) = (
            self.of_nodes.contains(&address),
            self.by_address.get(&address),
        );
        let has_others =
            is_of_node || naming.is_some_and(|all| all.iter().any(|other| other != service));
        let own = self.claims.get(service).filter(|_| has_others);
        own.into_iter()
            .flat_map(|own| own.ports.keys())
            .map(move |port| {
                let claimants = naming.into_iter().chain(self.by_port.get(port)).flatten();
                let owner =
                    self.owner(claimants, |claims| claims.rank(address, is_of_node, port))?;
                taken(
                    format!("{}/{}", SocketAddr::new(address, port.1), port.0),
                    service,
                    owner,
                )
            })
    }

    /// Whether others have all of its ports at a node's address.
    pub fn has_nothing_at(&self, service: &ObjectKey, address: IpAddr) -> bool {
        self.at(service, address).all(|taken| taken.is_some())
    }

    /// Its status keeps such an address: that is how the gateway learns of the claim, and gives way
    /// to another ingress controller.
    pub fn at_gateway(&self, service: &ObjectKey) -> Option<Taken> {
        let own = self.claims.get(service)?;
        let ports = || {
            own.ports
                .keys()
                .filter_map(|(protocol, port)| Some((Transport::named(protocol)?, *port)))
        };
        let mut wanted = own
            .addresses
            .keys()
            .flat_map(|at| ports().map(|(it, port)| (it, SocketAddr::new(*at, port))));
        let (transport, what) = wanted.find(|socket| self.of_gateway.contains(socket))?;
        Some(Taken {
            what: format!("{what}/{}", transport.name()),
            owner: "the built-in gateway".to_owned(),
        })
    }

    /// The first of all that it claims and does not get. `offered` are addresses that it would be
    /// given.
    pub fn any(&self, service: &ObjectKey, offered: &[IpAddr]) -> Option<Taken> {
        self.on_nodes(service)
            .or_else(|| self.at_addresses(service, offered))
    }

    /// The same for a Service that does not want the nodes' addresses.
    pub fn at_addresses(&self, service: &ObjectKey, offered: &[IpAddr]) -> Option<Taken> {
        let addresses: BTreeSet<&IpAddr> = self
            .claims
            .get(service)?
            .addresses
            .keys()
            .chain(offered)
            .collect();
        addresses
            .into_iter()
            .flat_map(|address| self.at(service, *address))
            .flatten()
            .next()
    }
}

#[cfg(test)]
mod tests {
    use keelson_host_claims::record::stamp;
    use serde_json::{Value, json};

    use super::*;

    const NODE: &str = "192.0.2.1";

    /// Created in the second `age`, without a record.
    fn service(key: &str, age: u8, port: u16, rest: &Value) -> Value {
        let (namespace, name) = key.split_once('/').expect("a key");
        let created = format!("1970-01-01T00:00:{age:02}Z");
        let mut service = json!({ "apiVersion": "v1", "kind": "Service",
            "metadata": { "namespace": namespace, "name": name, "creationTimestamp": created },
            "spec": { "clusterIPs": ["10.96.7.7"], "ports": [{ "port": port }] } });
        json_patch::merge(&mut service, rest);
        service
    }

    fn edited(old: &Value, patch: &Value, second: i64) -> Value {
        let mut new = old.clone();
        json_patch::merge(&mut new, patch);
        stamp(
            &mut new,
            Some(old),
            jiff::Timestamp::from_second(second).expect("a time"),
        );
        new
    }

    /// What each is told.
    fn told(services: [&Value; 2]) -> [String; 2] {
        let services =
            services.map(|it| serde_json::from_value::<Service>(it.clone()).expect("a Service"));
        let rivals = Rivals::of(
            services.iter(),
            &Pools::default(),
            false,
            [NODE.parse().expect("an address")].into(),
        );
        services.map(|it| {
            rivals
                .any(&key_of(&it.metadata), &[])
                .map(|it| it.to_string())
                .unwrap_or_default()
        })
    }

    #[test]
    fn an_edit_of_an_older_service_takes_nothing_and_learns_no_name() {
        let pending = json!({ "spec": { "type": "LoadBalancer" } });
        let working = json!({ "spec": { "type": "LoadBalancer" }, "status": { "loadBalancer": { "ingress": [{ "ip": NODE }] } } });
        let (victim, older) = (
            service("a/web", 20, 80, &working),
            service("b/old", 10, 81, &working),
        );
        let moved = edited(
            &older,
            &json!({ "spec": { "ports": [{ "port": 80 }] } }),
            30,
        );
        assert_eq!(
            told([&victim, &moved]),
            ["", "port 80/TCP is taken by a service of another namespace"]
        );

        // Not while the node is not ready either, nor when it is back.
        let external = edited(
            &service("b/old", 10, 80, &json!({})),
            &json!({ "spec": { "externalIPs": [NODE] } }),
            30,
        );
        let withdrawn = edited(&victim, &json!({ "status": null }), 40);
        for victim in [&victim, &withdrawn, &edited(&withdrawn, &working, 50)] {
            assert_eq!(
                told([victim, &external]),
                [
                    "",
                    "192.0.2.1:80/TCP is taken by a service of another namespace"
                ]
            );
        }

        // Without records, the one that has addresses keeps them.
        assert_eq!(
            told([&victim, &service("a/old", 10, 80, &pending)]),
            ["", "port 80/TCP is taken by service a/web"]
        );
    }
}
