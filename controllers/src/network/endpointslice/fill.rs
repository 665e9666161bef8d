//! Which endpoint goes into which slice, with as few writes as possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

/// A slice as it will be.
#[derive(Debug)]
pub struct Draft {
    /// The slice that it replaces, if there is one.
    pub present: Option<Arc<EndpointSlice>>,
    pub ports: Vec<EndpointPort>,
    pub endpoints: Vec<Endpoint>,
    /// Whether it is written in any case.
    pub is_changed: bool,
}

impl Draft {
    pub fn new(ports: Vec<EndpointPort>, endpoints: Vec<Endpoint>) -> Self {
        Self {
            present: None,
            ports,
            endpoints,
            is_changed: true,
        }
    }
}

/// Puts endpoints (by the uid of their pods) with the same ports into slices of at most `limit`.
/// `slices` are those that have these ports now; those that nothing is left for are added to
/// `emptied`.
///
/// What a slice has and is still wanted stays where it is. New endpoints fill the slices that are
/// written anyway, the fullest first; then the one unchanged slice that has room for all that are
/// left; then new slices.
pub fn fill(
    ports: Vec<EndpointPort>,
    mut wanted: BTreeMap<String, Endpoint>,
    slices: Vec<Arc<EndpointSlice>>,
    labels: &BTreeMap<String, String>,
    limit: usize,
    emptied: &mut Vec<Arc<EndpointSlice>>,
) -> Vec<Draft> {
    let (mut changed, mut unchanged) = (Vec::new(), Vec::new());
    for slice in slices {
        let before = slice.endpoints.as_deref().unwrap_or_default();
        let endpoints: Vec<_> = before
            .iter()
            .filter_map(|endpoint| keep(endpoint, &mut wanted))
            .collect();
        if endpoints.is_empty() {
            emptied.push(slice);
            continue;
        }
        let is_changed = endpoints != before || slice.metadata.labels.as_ref() != Some(labels);
        let ports = slice.ports.clone().unwrap_or_default();
        let drafts = if is_changed {
            &mut changed
        } else {
            &mut unchanged
        };
        drafts.push(Draft {
            present: Some(slice),
            ports,
            endpoints,
            is_changed,
        });
    }
    let mut missing = wanted.into_values();
    changed.sort_by_key(|draft| std::cmp::Reverse(draft.endpoints.len()));
    for draft in &mut changed {
        let room = limit.saturating_sub(draft.endpoints.len());
        draft.endpoints.extend(missing.by_ref().take(room));
    }
    while missing.len() > 0 {
        let roomy = unchanged
            .iter_mut()
            .filter(|draft| draft.endpoints.len() + missing.len() <= limit);
        match roomy.max_by_key(|draft| draft.endpoints.len()) {
            Some(draft) => {
                draft.endpoints.extend(missing.by_ref());
                draft.is_changed = true;
            }
            None => changed.push(Draft::new(
                ports.clone(),
                missing.by_ref().take(limit).collect(),
            )),
        }
    }
    changed.extend(unchanged);
    changed
}

/// The endpoint as it is wanted now, if it is. Hints are no part of what an endpoint is: they stay
/// until they are evaluated.
fn keep(present: &Endpoint, wanted: &mut BTreeMap<String, Endpoint>) -> Option<Endpoint> {
    let mut endpoint = wanted.remove(present.target_ref.as_ref()?.uid.as_deref()?)?;
    endpoint.hints = present.hints.clone();
    if endpoint != *present {
        endpoint.hints = None;
    }
    Some(endpoint)
}
