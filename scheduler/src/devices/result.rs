//! The devices that were picked for a claim, as its `status.allocation`.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceRequestAllocationResult, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::Cached;

use super::offers::Reach;
use super::request::{Alternative, is_among};
use super::search::Pick;
use crate::cluster::NodeInfo;

pub fn allocation(
    claim: &ResourceClaim,
    picks: &[&Pick<'_>],
    node: &NodeInfo,
) -> Result<AllocationResult, String> {
    let mut alternatives: Vec<&Alternative> = picks.iter().map(|pick| pick.alternative).collect();
    alternatives.dedup_by(|one, other| one.name == other.name);
    let results = picks.iter().map(|pick| result(pick)).collect();
    let node_selector = node_selector(picks, node);
    Ok(AllocationResult {
        allocation_timestamp: Some(Time(jiff::Timestamp::now())),
        devices: Some(DeviceAllocationResult {
            results: some(results),
            config: some(config(claim, &alternatives)),
        }),
        node_selector: node_selector.map_err(|error| {
            format!(
                "create NodeSelector for claim {}: {error}",
                claim.key().name
            )
        })?,
    })
}

fn some<Item>(list: Vec<Item>) -> Option<Vec<Item>> {
    (!list.is_empty()).then_some(list)
}

fn result(pick: &Pick<'_>) -> DeviceRequestAllocationResult {
    let (offer, share) = (pick.candidate.offer, pick.candidate.share.as_ref());
    let consumed = share.filter(|share| !share.is_empty());
    DeviceRequestAllocationResult {
        request: pick.alternative.name.clone(),
        driver: offer.slice.spec().driver.clone(),
        pool: offer.slice.spec().pool.name.clone(),
        device: offer.device().name.clone(),
        admin_access: pick.alternative.has_admin_access.then_some(true),
        skip_node_operations: None,
        tolerations: pick.alternative.tolerations.clone(),
        share_id: share.map(|_| uuid::Uuid::new_v4().to_string()),
        consumed_capacity: consumed.map(|share| {
            share
                .iter()
                .map(|(name, one)| (name.to_string(), Quantity(one.to_string())))
                .collect()
        }),
        binding_conditions: offer.device().binding_conditions.clone(),
        binding_failure_conditions: offer.device().binding_failure_conditions.clone(),
    }
}

/// That of the classes, and then that of the claim, which drivers let take precedence.
fn config(
    claim: &ResourceClaim,
    alternatives: &[&Alternative],
) -> Vec<DeviceAllocationConfiguration> {
    let mut config = Vec::new();
    for (index, first) in alternatives.iter().enumerate() {
        let has_class =
            |other: &&&Alternative| other.class.metadata.name == first.class.metadata.name;
        if alternatives[..index].iter().any(|other| has_class(&other)) {
            continue;
        }
        let requests: Vec<String> = alternatives
            .iter()
            .filter(has_class)
            .map(|one| one.name.clone())
            .collect();
        config.extend(
            first
                .class
                .spec
                .iter()
                .flat_map(|spec| &spec.config)
                .flatten()
                .map(|one| DeviceAllocationConfiguration {
                    source: "FromClass".to_owned(),
                    requests: Some(requests.clone()),
                    opaque: one.opaque.clone(),
                }),
        );
    }
    for one in claim
        .spec
        .iter()
        .flat_map(|spec| &spec.devices)
        .flat_map(|devices| devices.config.iter().flatten())
    {
        if alternatives
            .iter()
            .any(|alternative| is_among(&alternative.name, &one.requests))
        {
            let (requests, opaque) = (one.requests.clone(), one.opaque.clone());
            config.push(DeviceAllocationConfiguration {
                source: "FromClaim".to_owned(),
                requests,
                opaque,
            });
        }
    }
    config
}

/// The nodes that reach all of the devices; none for all nodes.
fn node_selector(picks: &[&Pick<'_>], node: &NodeInfo) -> Result<Option<NodeSelector>, String> {
    let (mut expressions, mut fields) = (Vec::new(), Vec::new());
    for offer in picks.iter().map(|pick| pick.candidate.offer) {
        let reach = offer.reach();
        if matches!(reach, Some(Reach::Node(_))) || offer.device().binds_to_node == Some(true) {
            let (key, operator) = ("metadata.name".to_owned(), "In".to_owned());
            let name = NodeSelectorRequirement {
                key,
                operator,
                values: Some(vec![node.name().to_owned()]),
            };
            (expressions, fields) = (Vec::new(), vec![name]);
            break;
        }
        let Some(Reach::Selected(NodeSelector {
            node_selector_terms: terms,
        })) = reach
        else {
            continue;
        };
        let [term] = terms.as_slice() else {
            return Err(format!(
                "unsupported ResourceSlice.NodeSelector with {} terms",
                terms.len()
            ));
        };
        for (all, more) in [
            (&mut expressions, &term.match_expressions),
            (&mut fields, &term.match_fields),
        ] {
            for requirement in more.iter().flatten() {
                if !all.contains(requirement) {
                    all.push(requirement.clone());
                }
            }
        }
    }
    let term = NodeSelectorTerm {
        match_expressions: some(expressions),
        match_fields: some(fields),
    };
    Ok((term != NodeSelectorTerm::default()).then(|| NodeSelector {
        node_selector_terms: vec![term],
    }))
}
