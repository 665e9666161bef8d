//! Gives this machine's nodes the labels and taints of the configuration, and takes away those that
//! it no longer has.

use std::time::Duration;

use keelson_client::offline::KEEP_PODS_LABEL;
use keelson_client::{Client, Patch, Resource};
use keelson_machine::cluster::{Cluster, Settings};
use keelson_machine::plan::gateway::runs_on;
use keelson_objects::keys::GATEWAY_PORTS;
use keelson_objects::names;
use keelson_terminal::{in_time, say};
use serde_json::{Map, Value, json};

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Annotations that list what came from the configuration.
const LABELS: &str = "keelson.dev/configured-labels";
const TAINTS: &str = "keelson.dev/configured-taints";
const TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPTS: u32 = 5;

pub fn label_error(key: &str, value: &str) -> Option<String> {
    names::qualified_name(key)
        .into_iter()
        .chain(names::label_value(value))
        .next()
}

/// From `key[=value]:effect`.
pub fn taint(text: &str) -> Result<Value, String> {
    let (pair, effect) = text.rsplit_once(':').ok_or("expected key=value:effect")?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    if !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect) {
        return Err("the effect is NoSchedule, PreferNoSchedule or NoExecute".to_owned());
    }
    let mut taint = json!({ "key": key, "effect": effect });
    if !value.is_empty() {
        taint["value"] = value.into();
    }
    label_error(key, value).map_or(Ok(taint), Err)
}

/// A failure is a warning: a worker may not change its own taints and roles, and its pods run
/// without them.
pub async fn apply(client: &Client, cluster: &Cluster) {
    withdraw(client, cluster).await;
    let nodes = client.dynamic(&Resource::new("", "v1", "nodes"), "");
    for (index, name) in cluster.node_names().iter().enumerate() {
        let mut settings = cluster.settings.clone().unwrap_or_default();
        if cluster.is_server() && index == 0 {
            settings.labels.entry(CONTROL_PLANE.to_owned()).or_default();
        }
        if settings.autonomous {
            settings
                .labels
                .insert(KEEP_PODS_LABEL.to_owned(), true.to_string());
        }
        for (what, verb, patch_of) in [
            (
                "labels",
                "label",
                labels_patch as fn(&Value, &Settings) -> Option<Value>,
            ),
            ("taints", "taint", taints_patch),
        ] {
            let patched = async {
                for attempt in 1.. {
                    let Some(patch) = patch_of(&nodes.get(name).await?, &settings) else {
                        break;
                    };
                    match nodes.patch(name, &Patch::Merge(patch)).await {
                        Err(error) if error.is_conflict() && attempt < ATTEMPTS => {}
                        outcome => return outcome.map(drop),
                    }
                }
                Ok(())
            };
            if let Err(error) =
                in_time(&format!("set the {what} of {name}"), TIMEOUT, patched).await
            {
                say!("Warning: {error}. An administrator can: kubectl {verb} node {name} ...");
            }
        }
    }
}

fn listed<'a>(node: &'a Value, annotation: &str) -> Vec<&'a str> {
    node["metadata"]["annotations"][annotation]
        .as_str()
        .unwrap_or_default()
        .split(',')
        .filter(|item| !item.is_empty())
        .collect()
}

/// Returns the items as a comma-separated annotation value. An empty list becomes null, which
/// removes the annotation in a merge patch.
fn list(items: &[&str]) -> Value {
    if items.is_empty() {
        Value::Null
    } else {
        items.join(",").into()
    }
}

fn labels_patch(node: &Value, settings: &Settings) -> Option<Value> {
    let (before, wanted) = (listed(node, LABELS), &settings.labels);
    let mut labels: Map<String, Value> = before
        .iter()
        .map(|key| ((*key).to_owned(), Value::Null))
        .collect();
    labels.extend(
        wanted
            .iter()
            .map(|(key, value)| (key.clone(), value.as_str().into())),
    );
    labels.retain(|key, value| node["metadata"]["labels"][key] != *value);
    let keys: Vec<&str> = wanted
        .keys()
        .map(String::as_str)
        .filter(|key| *key != CONTROL_PLANE)
        .collect();
    (!labels.is_empty() || keys != before).then(
        || json!({ "metadata": { "labels": labels, "annotations": { LABELS: list(&keys) } } }),
    )
}

fn taints_patch(node: &Value, settings: &Settings) -> Option<Value> {
    let (before, wanted) = (
        listed(node, TAINTS),
        settings
            .taints
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>(),
    );
    let parsed = |texts: &[&str]| -> Vec<Value> {
        texts.iter().filter_map(|text| taint(text).ok()).collect()
    };
    let (ours, new) = (parsed(&[&before[..], &wanted].concat()), parsed(&wanted));
    let is_same =
        |one: &Value, other: &Value| one["key"] == other["key"] && one["effect"] == other["effect"];
    let is_equal =
        |one: &Value, other: &Value| is_same(one, other) && one["value"] == other["value"];
    let own = node["spec"]["taints"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let mut taints = own.clone();
    taints.retain(|it| {
        new.iter().any(|new| is_equal(it, new)) || !ours.iter().any(|ours| is_same(it, ours))
    });
    let missing: Vec<Value> = new
        .into_iter()
        .filter(|new| !taints.iter().any(|it| is_equal(it, new)))
        .collect();
    taints.extend(missing);
    let metadata = json!({ "resourceVersion": node["metadata"]["resourceVersion"], "annotations": { TAINTS: list(&wanted) } });
    (taints != own || wanted != before)
        .then(|| json!({ "metadata": metadata, "spec": { "taints": taints } }))
}

/// Takes the nodes that run no gateway out of the addresses of Ingresses and Gateways.
async fn withdraw(client: &Client, cluster: &Cluster) {
    let nodes = client.dynamic(&Resource::new("", "v1", "nodes"), "");
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { GATEWAY_PORTS: null } } }));
    for node in cluster
        .node_names()
        .iter()
        .filter(|node| !runs_on(cluster, node))
    {
        let what = format!("note that {node} runs no gateway");
        if let Err(error) = in_time(
            &what,
            std::time::Duration::from_secs(10),
            nodes.patch(node, &patch),
        )
        .await
        {
            say!(
                "Warning: {error}. An administrator can: kubectl annotate node {node} {GATEWAY_PORTS}-"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_came_from_the_configuration_is_taken_away() {
        let [old, foreign, new] = ["old:NoSchedule", "foreign:NoExecute", "new=1:NoSchedule"]
            .map(|text| taint(text).expect("a taint"));
        let metadata = json!({ "labels": { "old": "1", "foreign": "1" }, "annotations": { LABELS: "old", TAINTS: "old:NoSchedule" } });
        let node = json!({ "metadata": metadata, "spec": { "taints": [old, foreign] } });
        let settings = Settings {
            labels: [("new".into(), "2".into())].into(),
            taints: vec!["new=1:NoSchedule".into()],
            ..Settings::default()
        };
        assert_eq!(
            labels_patch(&node, &settings).expect("a change")["metadata"]["labels"],
            json!({ "old": null, "new": "2" })
        );
        assert_eq!(
            taints_patch(&node, &settings).expect("a change")["spec"]["taints"],
            json!([foreign, new])
        );
        let untouched = json!({ "metadata": { "labels": { "foreign": "1" } }, "spec": { "taints": [foreign] } });
        assert_eq!(
            [labels_patch, taints_patch].map(|patch| patch(&untouched, &Settings::default())),
            [None, None]
        );
        assert!(
            ["a", "a:Never", "a b:NoSchedule"]
                .iter()
                .all(|text| taint(text).is_err())
        );
    }
}
