//! Sharing out the endpoints of a Service among zones, by the CPUs that each zone has (KEP-2433).
//!
//! A zone gets so many endpoints that none of them has to bear more than a fifth above its part.
//! Where that cannot be, there are no hints at all, and traffic goes everywhere.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};
use keelson_formats::quantity::Quantity;

use super::fill::Draft;
use crate::objects::nodes;

/// How much more than its part an endpoint may have to bear.
const OVERLOAD: f64 = 0.2;

/// Nodes with these labels are not meant to run the pods of Services.
const EXCLUDED: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

const TOO_LITTLE_KNOWN: &str =
    "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes";
const TOO_FEW: &str = "Insufficient number of endpoints";
const OVERLOADED: &str = "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold";
const NO_ZONE: &str = "One or more endpoints do not have a zone specified";
const NO_HINTS: &str = "No hints allocated for zones";

/// Each zone with its share of all CPUs.
#[derive(Clone, Debug, PartialEq)]
pub struct Zones(BTreeMap<String, f64>);

impl Zones {
    /// Nothing if there are fewer than two, or if not every node says where it is and what it has.
    pub fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Option<Self> {
        let mut cpus = BTreeMap::<String, i64>::new();
        for (zone, millis) in nodes.into_iter().filter_map(capacity) {
            *cpus
                .entry(zone.filter(|_| millis > 0)?.to_owned())
                .or_default() += millis;
        }
        let all: i64 = cpus.values().sum();
        let share = |(zone, millis): (String, i64)| (zone, millis as f64 / all as f64);
        (cpus.len() > 1).then(|| Self(cpus.into_iter().map(share).collect()))
    }
}

/// The zone of a node and its CPUs in thousandths; nothing if the node does not count.
pub fn capacity(node: &Node) -> Option<(Option<&str>, i64)> {
    let labels = node.metadata.labels.as_ref();
    if labels.is_some_and(|labels| EXCLUDED.iter().any(|name| labels.contains_key(*name)))
        || !nodes::is_ready(node)
    {
        return None;
    }
    let allocatable = node
        .status
        .as_ref()
        .and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    let millis = allocatable
        .and_then(|cpu| cpu.0.parse::<Quantity>().ok())
        .map_or(0, |cpu| cpu.milli_value());
    Some((nodes::zone(node), millis))
}

/// What one zone is due.
struct Due {
    wanted: f64,
    most: usize,
}

fn dues(zones: &Zones, endpoints: usize) -> Result<BTreeMap<&str, Due>, String> {
    let counts = || format!("({endpoints} endpoints, {} zones)", zones.0.len());
    if zones.0.len() > endpoints {
        return Err(format!("{TOO_FEW} {}", counts()));
    }
    let least = |share: f64| (share * endpoints as f64 / (1.0 + OVERLOAD)).ceil() as usize;
    let spoken_for: usize = zones.0.values().map(|share| least(*share)).sum();
    let Some(spare) = endpoints.checked_sub(spoken_for) else {
        return Err(format!("{OVERLOADED} {}", counts()));
    };
    let due = |share: f64| Due {
        wanted: (share * endpoints as f64).max(least(share) as f64),
        most: least(share) + spare,
    };
    Ok(zones
        .0
        .iter()
        .map(|(zone, share)| (zone.as_str(), due(*share)))
        .collect())
}

/// Gives every ready endpoint the zone that it is for. Slices that are not written anyway keep
/// their hints if these are still good.
pub fn assign(drafts: &mut [Draft], zones: Option<&Zones>) -> Result<(), String> {
    let zones = zones.ok_or(TOO_LITTLE_KNOWN)?;
    let ready = drafts
        .iter()
        .flat_map(|draft| &draft.endpoints)
        .filter(|endpoint| is_ready(endpoint))
        .count();
    let dues = dues(zones, ready)?;
    let mut given = BTreeMap::<String, usize>::new();
    let mut free = Vec::new();
    for draft in drafts {
        match hints_that_hold(draft, &dues, &given) {
            Some(hints) => hints
                .into_iter()
                .for_each(|(zone, count)| *given.entry(zone).or_default() += count),
            None => free.push(draft),
        }
    }
    // At first everything is for its own zone; then zones with too many give to those with too few.
    for endpoint in free.iter_mut().flat_map(|draft| &mut draft.endpoints) {
        endpoint.hints = None;
        if is_ready(endpoint) {
            let zone = endpoint
                .zone
                .as_deref()
                .filter(|zone| !zone.is_empty())
                .ok_or(NO_ZONE)?;
            *given.entry(zone.to_owned()).or_default() += 1;
            endpoint.hints = Some(for_zone(zone));
        }
    }
    if given.is_empty() {
        return Err(NO_HINTS.to_owned());
    }
    let mut moves = moves(&dues, &given);
    for endpoint in free
        .iter_mut()
        .flat_map(|draft| &mut draft.endpoints)
        .filter(|endpoint| is_ready(endpoint))
    {
        let from = endpoint.zone.as_deref().unwrap_or_default();
        if let Some(index) = moves.iter().position(|(giver, _)| giver == from) {
            endpoint.hints = Some(for_zone(&moves.remove(index).1));
        }
    }
    Ok(())
}

pub fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.ready)
        == Some(true)
}

fn for_zone(zone: &str) -> EndpointHints {
    EndpointHints {
        for_zones: Some(vec![ForZone {
            name: zone.to_owned(),
        }]),
        for_nodes: None,
    }
}

/// The hints of a slice by zone; nothing if they have to be made anew.
fn hints_that_hold(
    draft: &Draft,
    dues: &BTreeMap<&str, Due>,
    given: &BTreeMap<String, usize>,
) -> Option<BTreeMap<String, usize>> {
    if draft.is_changed {
        return None;
    }
    let mut hints = BTreeMap::<String, usize>::new();
    for endpoint in draft.endpoints.iter().filter(|endpoint| is_ready(endpoint)) {
        let zones = endpoint
            .hints
            .as_ref()?
            .for_zones
            .as_deref()
            .filter(|zones| !zones.is_empty())?;
        for zone in zones {
            *hints.entry(zone.name.clone()).or_default() += 1;
        }
    }
    let fits = |(zone, count): (&String, &usize)| {
        let most = dues.get(zone.as_str()).map_or(0, |due| due.most);
        count + given.get(zone).copied().unwrap_or(0) <= most
    };
    hints.iter().all(fits).then_some(hints)
}

/// From which zone to which zone single endpoints are to go: always from the one with the most
/// above its due to the one with the most below, as long as that brings both closer.
fn moves(dues: &BTreeMap<&str, Due>, given: &BTreeMap<String, usize>) -> Vec<(String, String)> {
    let surplus = |(zone, due): (&&str, &Due)| {
        let has = given.get(*zone).copied().unwrap_or(0);
        (zone.to_string(), has as f64 - due.wanted)
    };
    let mut surpluses: Vec<(String, f64)> = dues.iter().map(surplus).collect();
    let mut moves = Vec::new();
    loop {
        surpluses.sort_by(|a, b| b.1.total_cmp(&a.1));
        let [giver, .., taker] = surpluses.as_mut_slice() else {
            break;
        };
        let (above, below) = (giver.1, -taker.1);
        if above < 0.5 || below < 0.5 || (above < 1.0 && below < 1.0) {
            break;
        }
        moves.push((giver.0.clone(), taker.0.clone()));
        giver.1 -= 1.0;
        taker.1 += 1.0;
    }
    moves
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::{object, readiness};

    pub fn node(zone: &str, cpu: &str, ready: bool) -> Node {
        let status = json!({"allocatable": {"cpu": cpu}, "conditions": [readiness(ready, None)]});
        object(json!({"metadata": {"labels": {nodes::ZONE: zone}}, "status": status}))
    }

    #[test]
    fn zones_count_by_their_cpus() {
        let mut control_plane = node("c", "64", true);
        control_plane
            .metadata
            .labels
            .as_mut()
            .expect("labels")
            .insert(EXCLUDED[0].to_owned(), String::new());
        let nodes = [
            node("a", "1500m", true),
            node("b", "500m", true),
            node("b", "8", false),
            control_plane,
        ];
        assert_eq!(
            Zones::of(&nodes),
            Some(Zones(
                [("a".to_owned(), 0.75), ("b".to_owned(), 0.25)].into()
            ))
        );
        assert_eq!(Zones::of(&nodes[..1]), None, "one zone is none");
        assert_eq!(
            Zones::of(&[
                node("a", "1", true),
                node("b", "1", true),
                node("", "1", true)
            ]),
            None
        );
    }

    #[test]
    fn what_a_zone_is_due() {
        let zones = |shares: &[f64]| {
            Zones(
                shares
                    .iter()
                    .enumerate()
                    .map(|(index, share)| (index.to_string(), *share))
                    .collect(),
            )
        };
        // shares, endpoints -> the most of each, or why there are none
        type Case<'a> = (&'a [f64], usize, Result<&'a [usize], &'a str>);
        let cases: [Case<'_>; 5] = [
            (&[0.5, 0.5], 6, Ok(&[3, 3])),
            (&[0.5, 0.5], 5, Err(OVERLOADED)),
            (&[0.5, 0.5], 12, Ok(&[7, 7])),
            (&[0.75, 0.25], 4, Ok(&[3, 1])),
            (&[0.3, 0.3, 0.4], 2, Err(TOO_FEW)),
        ];
        for (shares, endpoints, expected) in cases {
            let zones = zones(shares);
            match (dues(&zones, endpoints), expected) {
                (Ok(dues), Ok(most)) => {
                    assert_eq!(
                        dues.values().map(|due| due.most).collect::<Vec<_>>(),
                        most,
                        "{shares:?} {endpoints}"
                    );
                }
                (Err(told), Err(why)) => assert!(told.starts_with(why), "{told}"),
                (Err(told), Ok(_)) => panic!("{shares:?} {endpoints}: {told}"),
                (Ok(_), Err(why)) => panic!("{shares:?} {endpoints}: not {why}"),
            }
        }
    }
}
