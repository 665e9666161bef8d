//! Guesses which endpoints of a saved EndpointSlice are ready.
//!
//! Pods leave their Services when their machine shuts down, and that is the last thing which the
//! site's caches see. No controller puts them back while the site is cut off. So where a zone or
//! this node has no ready endpoint, its other pods count as ready.

use std::collections::HashSet;

use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointSlice, ForNode, ForZone,
};

pub(crate) fn presume(slice: &mut EndpointSlice, node: &str) {
    let conditions = |endpoint: &Endpoint| endpoint.conditions.clone().unwrap_or_default();
    let is_local = |endpoint: &Endpoint| endpoint.node_name.as_deref() == Some(node);
    let (ready, others): (Vec<_>, Vec<_>) = slice
        .endpoints
        .iter_mut()
        .flatten()
        .partition(|endpoint| conditions(endpoint).ready != Some(false));
    let served_zones: HashSet<_> = ready.iter().map(|endpoint| &endpoint.zone).collect();
    let is_node_served = ready.iter().any(|endpoint| is_local(endpoint));
    let hints = ready.first().and_then(|endpoint| endpoint.hints.as_ref());
    for endpoint in others {
        let is_needed =
            !served_zones.contains(&endpoint.zone) || is_local(endpoint) && !is_node_served;
        if !is_needed
            || endpoint.node_name.is_none()
            || conditions(endpoint).terminating == Some(true)
        {
            continue;
        }
        endpoint.conditions = Some(EndpointConditions {
            ready: Some(true),
            serving: Some(true),
            terminating: None,
        });
        // One ready endpoint without hints would make the proxy ignore those of all.
        endpoint.hints = hints.map(|others| EndpointHints {
            for_nodes: others
                .for_nodes
                .as_ref()
                .and(endpoint.node_name.clone())
                .map(|name| vec![ForNode { name }]),
            for_zones: others
                .for_zones
                .as_ref()
                .and(endpoint.zone.clone())
                .map(|name| vec![ForZone { name }]),
        });
        // An informer keeps an object whose version is the server's.
        slice.metadata.resource_version = None;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unready_pods_serve_only_where_no_ready_one_does() {
        // Each endpoint has its zone, its node, its saved state, and whether it is used.
        let cases: [&[(&str, &str, &str, bool)]; 4] = [
            &[
                ("cloud", "server", "ready", true),
                ("site", "attic", "unready", true),
            ],
            &[
                ("site", "home", "ready", true),
                ("site", "home", "unready", false),
                ("site", "attic", "unready", false),
            ],
            &[
                ("site", "attic", "ready", true),
                ("site", "home", "unready", true),
            ],
            &[("site", "home", "terminating", false)],
        ];
        for case in cases {
            let hints = |zone: &str| json!({ "forZones": [{ "name": zone }] });
            let endpoints = Vec::from_iter(case.iter().map(|&(zone, node, state, _)| {
                json!({ "zone": zone, "nodeName": node, "hints": (state == "ready").then(|| hints(zone)),
                    "conditions": { "ready": state == "ready", "terminating": state == "terminating" } })
            }));
            let mut slice = serde_json::from_value(json!({ "endpoints": endpoints }))
                .expect("an EndpointSlice");
            presume(&mut slice, "home");
            for (index, &(zone, _, _, is_used)) in case.iter().enumerate() {
                let endpoint = &json!(slice)["endpoints"][index];
                assert_eq!(endpoint["conditions"]["ready"], is_used, "{case:?}");
                assert_eq!(endpoint["hints"] == hints(zone), is_used, "{case:?}");
            }
        }
    }
}
