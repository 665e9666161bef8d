//! The elements of the kernel's maps that make a frontend work.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use keelson_nftables::{Data, Element, Value, Verdict};

use super::chains::Choice;
use super::layout::Map;
use crate::services::frontend::{Frontend, Protocol, Route, Target};

/// What a key stands for. `end` is the last of a range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Content {
    pub end: Option<Data>,
    pub value: Value,
}

pub type Entries = BTreeMap<(Map, Data), Content>;

const NOTHING: Content = Content {
    end: None,
    value: Value::Nothing,
};

pub fn element(key: &Data, content: &Content) -> Element {
    Element {
        key: key.clone(),
        end: content.end.clone(),
        value: content.value.clone(),
        ..Element::default()
    }
}

/// The chain that an element leads to.
pub fn chain(content: &Content) -> Option<Choice> {
    match &content.value {
        Value::Verdict(Verdict::Goto(name)) => name.parse().ok(),
        _ => None,
    }
}

/// Several frontends may have the same of these.
pub fn is_shared(map: Map) -> bool {
    matches!(map, Map::ClusterIps | Map::Hairpins)
}

pub fn entries(frontend: &Frontend, route: &Route) -> Entries {
    let key = || Data::from((frontend.address, frontend.protocol.number(), frontend.port));
    let mut entries = Entries::new();
    let sticky = route.affinity.is_some();
    let mut lead = |map, to, target: &Target, outside| {
        let verdict = match target {
            Target::Drop => Verdict::Drop,
            Target::Refuse => goto(Choice::Refuse),
            Target::Endpoints(endpoints) => {
                for (number, endpoint) in endpoints.iter().enumerate() {
                    let value = Value::Data((endpoint.ip(), endpoint.port()).into());
                    entries.insert(
                        (to, key().and(Data::number(number as u32))),
                        Content { end: None, value },
                    );
                }
                goto(Choice::Pick {
                    outside,
                    sticky,
                    count: endpoints.len() as u32,
                })
            }
        };
        entries.insert(
            (map, key()),
            Content {
                end: None,
                value: Value::Verdict(verdict),
            },
        );
    };
    lead(Map::Services, Map::Endpoints, &route.target, false);
    if let Some(target) = &route.outside {
        lead(Map::Outside, Map::OutsideEndpoints, target, true);
    }
    if let Some(seconds) = route.affinity {
        let value = Value::Verdict(goto(Choice::Remember(seconds)));
        for endpoint in route
            .target
            .endpoints()
            .iter()
            .chain(route.outside.iter().flat_map(Target::endpoints))
        {
            let key = key().and((endpoint.ip(), endpoint.port()));
            entries.insert(
                (Map::Sticky, key),
                Content {
                    end: None,
                    value: value.clone(),
                },
            );
        }
    }
    if let Some(sources) = &route.sources {
        entries.insert((Map::Guarded, key()), NOTHING);
        for source in sources {
            let [first, last] =
                [source.network(), source.broadcast()].map(|end| Data::from(end).and(key()));
            let end = Some(last).filter(|last| *last != first);
            entries.insert(
                (Map::Allowed, first),
                Content {
                    end,
                    value: Value::Nothing,
                },
            );
        }
    }
    if route.cluster_ip {
        entries.insert((Map::ClusterIps, frontend.address.into()), NOTHING);
    }
    for address in &route.local {
        entries.insert((Map::Hairpins, (*address, *address).into()), NOTHING);
    }
    entries
}

fn goto(choice: Choice) -> Verdict {
    Verdict::goto(choice.to_string())
}

/// A key of `endpoints`: the frontend, and the endpoint's number.
pub fn read_index(key: &Data, ipv6: bool) -> Option<(Frontend, u32)> {
    let after = if ipv6 { 16 } else { 4 };
    let frontend = read_frontend(key, ipv6)?;
    let number = key.as_bytes().get(after + 8..)?.first_chunk::<4>()?;
    Some((frontend, u32::from_ne_bytes(*number)))
}

fn read_frontend(key: &Data, ipv6: bool) -> Option<Frontend> {
    let after = if ipv6 { 16 } else { 4 };
    let number = key.as_bytes().get(after)?;
    let protocol = Protocol::ALL
        .into_iter()
        .find(|protocol| protocol.number() == *number)?;
    Some(Frontend {
        address: key.address_at(0, ipv6)?,
        protocol,
        port: key.port_at(after + 4)?,
    })
}

/// An element of `affinity`: the frontend that a client used, and the endpoint that it got.
pub fn read_affinity(element: &Element, ipv6: bool) -> Option<(Frontend, SocketAddr)> {
    let client = if ipv6 { 16 } else { 4 };
    let frontend = read_frontend(&Data::bytes(element.key.as_bytes().get(client..)?), ipv6)?;
    let Value::Data(endpoint) = &element.value else {
        return None;
    };
    Some((frontend, read_endpoint(endpoint, ipv6)?))
}

pub fn read_endpoint(data: &Data, ipv6: bool) -> Option<SocketAddr> {
    let address: IpAddr = data.address_at(0, ipv6)?;
    Some(SocketAddr::new(
        address,
        data.port_at(if ipv6 { 16 } else { 4 })?,
    ))
}
