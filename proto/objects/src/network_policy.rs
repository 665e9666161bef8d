//! What a NetworkPolicy says: who is selected, and what is admitted in each direction. The node
//! proxy enforces it, and the API server explains it.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde_json::Value;

use crate::selector::label::Selector;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    pub const BOTH: [Direction; 2] = [Direction::Ingress, Direction::Egress];

    pub fn name(self) -> &'static str {
        match self {
            Direction::Ingress => "ingress",
            Direction::Egress => "egress",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// What the API leaves out is TCP.
    pub fn parse(text: Option<&str>) -> Option<Protocol> {
        match text {
            None | Some("" | "TCP") => Some(Protocol::Tcp),
            Some("UDP") => Some(Protocol::Udp),
            Some("SCTP") => Some(Protocol::Sctp),
            Some(_) => None,
        }
    }

    /// Its number in an IP header.
    pub fn number(self) -> u8 {
        match self {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
            Protocol::Sctp => 132,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Rules {
    pub pods: Selector,
    /// `None` where the policy does not isolate the pods in that direction.
    pub ingress: Option<Vec<Admission>>,
    pub egress: Option<Vec<Admission>>,
}

/// Traffic that a policy lets pass: with any of the peers at any of the ports. `None` means all
/// there are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    pub peers: Option<Vec<Peer>>,
    pub ports: Option<Vec<Port>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Peer {
    Pods {
        namespaces: Namespaces,
        pods: Selector,
    },
    Block(Block),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Namespaces {
    One(Arc<str>),
    Selected(Selector),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Block {
    pub cidr: IpNet,
    pub except: Vec<IpNet>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Port {
    Any(Protocol),
    /// Both ends belong to it.
    Range(Protocol, u16, u16),
    Named(Protocol, Arc<str>),
}

impl Rules {
    /// The API server has validated the spec. What cannot be read all the same admits nothing.
    pub fn new(namespace: &str, spec: &Value) -> Rules {
        let types = items(&spec["policyTypes"]);
        let isolates = |name: &str, implied: bool| {
            if types.is_empty() {
                implied
            } else {
                types.contains(&name.into())
            }
        };
        let admissions = |direction: &str, peers: &str| {
            items(&spec[direction])
                .iter()
                .map(|rule| Admission::new(namespace, &rule[peers], &rule["ports"]))
                .collect()
        };
        Rules {
            // Absent and empty are the same here: all pods of the namespace.
            pods: selector(&spec["podSelector"]).unwrap_or_else(Selector::everything),
            ingress: isolates("Ingress", true).then(|| admissions("ingress", "from")),
            egress: isolates("Egress", !items(&spec["egress"]).is_empty())
                .then(|| admissions("egress", "to")),
        }
    }

    pub fn admissions(&self, direction: Direction) -> Option<&[Admission]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

impl Admission {
    fn new(namespace: &str, peers: &Value, ports: &Value) -> Admission {
        let listed = |list| Some(items(list)).filter(|all| !all.is_empty());
        Admission {
            peers: listed(peers)
                .map(|all| all.iter().filter_map(|one| peer(namespace, one)).collect()),
            ports: listed(ports).map(|all| all.iter().filter_map(port).collect()),
        }
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn peer(own: &str, peer: &Value) -> Option<Peer> {
    if !peer["ipBlock"].is_null() {
        return Block::new(&peer["ipBlock"]).map(Peer::Block);
    }
    let namespaces = selector(&peer["namespaceSelector"]).map(Namespaces::Selected);
    let pods = selector(&peer["podSelector"]);
    if namespaces.is_none() && pods.is_none() {
        return None;
    }
    Some(Peer::Pods {
        namespaces: namespaces.unwrap_or_else(|| Namespaces::One(own.into())),
        pods: pods.unwrap_or_else(Selector::everything),
    })
}

fn port(port: &Value) -> Option<Port> {
    let protocol = Protocol::parse(port["protocol"].as_str())?;
    let number = |value: &Value| u16::try_from(value.as_i64()?).ok();
    Some(match (&port["port"], &port["endPort"]) {
        (Value::Null, _) => Port::Any(protocol),
        (Value::String(name), _) => Port::Named(protocol, name.as_str().into()),
        (only, Value::Null) => Port::Range(protocol, number(only)?, number(only)?),
        (first, last) => Port::Range(protocol, number(first)?, number(last)?),
    })
}

/// None if it is absent. One that does not parse selects nothing.
fn selector(labels: &Value) -> Option<Selector> {
    (!labels.is_null())
        .then(|| Selector::from_value(labels).unwrap_or_else(|_| Selector::nothing()))
}

impl Block {
    fn new(block: &Value) -> Option<Block> {
        let except = items(&block["except"])
            .iter()
            .map(|text| network(text.as_str()?))
            .collect::<Option<_>>()?;
        Some(Block {
            cidr: network(block["cidr"].as_str()?)?,
            except,
        })
    }

    /// The addresses of the block without its exceptions: ranges whose ends belong to them, in
    /// order, apart.
    pub fn ranges(&self) -> Vec<(IpAddr, IpAddr)> {
        let mut except: Vec<(u128, u128)> = self
            .except
            .iter()
            .filter(|one| self.cidr.contains(*one))
            .map(ends)
            .collect();
        except.sort_unstable();
        let (mut first, last) = ends(&self.cidr);
        let address = |number: u128| match self.cidr {
            IpNet::V4(_) => IpAddr::V4((number as u32).into()),
            IpNet::V6(_) => IpAddr::V6(number.into()),
        };
        let mut ranges = Vec::new();
        for (from, to) in except {
            if from > first {
                ranges.push((address(first), address(from - 1)));
            }
            if to >= last {
                return ranges;
            }
            first = first.max(to + 1);
        }
        ranges.push((address(first), address(last)));
        ranges
    }
}

fn network(text: &str) -> Option<IpNet> {
    text.parse::<IpNet>().ok().map(|network| network.trunc())
}

fn ends(network: &IpNet) -> (u128, u128) {
    let number = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    };
    (number(network.network()), number(network.broadcast()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn policy(spec: Value) -> Rules {
        Rules::new("ns", &spec)
    }

    #[test]
    fn directions_follow_the_types() {
        let table = [
            (json!({}), (true, false)),
            (json!({"egress": [{}]}), (true, true)),
            (json!({"policyTypes": ["Egress"]}), (false, true)),
            (
                json!({"policyTypes": ["Ingress"], "egress": [{}]}),
                (true, false),
            ),
            (json!({"policyTypes": ["Ingress", "Egress"]}), (true, true)),
        ];
        for (spec, expected) in table {
            let policy = policy(spec.clone());
            assert_eq!(
                (policy.ingress.is_some(), policy.egress.is_some()),
                expected,
                "{spec}"
            );
        }
    }

    #[test]
    fn nobody_is_not_everybody() {
        let read = |rule: serde_json::Value| {
            policy(json!({"ingress": [rule]}))
                .ingress
                .expect("isolates")
                .remove(0)
        };
        assert_eq!(
            read(json!({})),
            Admission {
                peers: None,
                ports: None
            }
        );
        assert_eq!(
            read(json!({"from": [], "ports": []})),
            Admission {
                peers: None,
                ports: None
            }
        );
        // What the API server would have refused admits nobody.
        let broken = json!({"from": [{"ipBlock": {"cidr": "x"}}, {}], "ports": [{"port": 70000}]});
        assert_eq!(
            read(broken),
            Admission {
                peers: Some(Vec::new()),
                ports: Some(Vec::new())
            }
        );
        let own = Namespaces::One("ns".into());
        let peers = read(json!({"from": [{"podSelector": {}}, {"namespaceSelector": {}}]}))
            .peers
            .expect("peers");
        assert_eq!(
            peers,
            [
                Peer::Pods {
                    namespaces: own,
                    pods: Selector::everything()
                },
                Peer::Pods {
                    namespaces: Namespaces::Selected(Selector::everything()),
                    pods: Selector::everything()
                },
            ]
        );
    }

    #[test]
    fn ports_are_read() {
        let table = [
            (json!({}), Port::Any(Protocol::Tcp)),
            (json!({"protocol": "UDP"}), Port::Any(Protocol::Udp)),
            (json!({"port": 80}), Port::Range(Protocol::Tcp, 80, 80)),
            (
                json!({"port": 80, "endPort": 90, "protocol": "SCTP"}),
                Port::Range(Protocol::Sctp, 80, 90),
            ),
            (
                json!({"port": "http"}),
                Port::Named(Protocol::Tcp, "http".into()),
            ),
        ];
        for (port, expected) in table {
            let policy = policy(json!({"ingress": [{"ports": [port]}]}));
            assert_eq!(
                policy.ingress.expect("isolates")[0].ports,
                Some(vec![expected])
            );
        }
    }

    #[test]
    fn blocks_leave_out_their_exceptions() {
        let table: [(&str, &[&str], &[&str]); 7] = [
            ("10.0.0.0/8", &[], &["10.0.0.0-10.255.255.255"]),
            (
                "10.1.2.3/8",
                &["10.1.0.0/16"],
                &["10.0.0.0-10.0.255.255", "10.2.0.0-10.255.255.255"],
            ),
            (
                "10.0.0.0/30",
                &["10.0.0.0/32", "10.0.0.3/32"],
                &["10.0.0.1-10.0.0.2"],
            ),
            (
                "10.0.0.0/30",
                &["10.0.0.2/32", "10.0.0.0/31", "10.0.0.1/32"],
                &["10.0.0.3-10.0.0.3"],
            ),
            ("10.0.0.0/30", &["10.0.0.0/30"], &[]),
            ("0.0.0.0/0", &["128.0.0.0/1"], &["0.0.0.0-127.255.255.255"]),
            ("fd00::/126", &["fd00::/127"], &["fd00::2-fd00::3"]),
        ];
        for (cidr, except, expected) in table {
            let block = Block::new(&json!({"cidr": cidr, "except": except})).expect("a block");
            let ranges: Vec<String> = block
                .ranges()
                .iter()
                .map(|(first, last)| format!("{first}-{last}"))
                .collect();
            assert_eq!(ranges, expected, "{cidr}");
        }
    }
}
