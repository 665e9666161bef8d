//! metrics.k8s.io: what nodes and pods use at the moment, for `kubectl top` and for autoscalers.
//!
//! The nodes' agents measure it, and are asked when somebody wants to know. Nothing is stored.

mod agents;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use agents::{Agents, Reading};
use apiserver_cache::{Entry, Listing, Selection, decode};
use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Content, Reply, Request};
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use bytes::Bytes;
use keelson_formats::quantity::{Format, Quantity};
use keelson_grpc::node::{Usage, measurement};
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::{Value, json};

pub(crate) const GROUP: &str = "metrics.k8s.io";

/// Returns the handlers of NodeMetrics and of PodMetrics, which share the agents' readings.
pub(crate) fn handlers() -> [Box<dyn Exchange>; 2] {
    let agents = Arc::new(Agents::default());
    [of_node as Shown, of_pod].map(|shown| {
        Box::new(Measure {
            agents: agents.clone(),
            shown,
        }) as _
    })
}

/// What a reading says of an object, without metadata; None if it says nothing.
type Shown = fn(&Value, &Reading) -> Option<Value>;

/// Serves nodes or pods, whichever the resource of the same name in the core group is.
struct Measure {
    agents: Arc<Agents>,
    shown: Shown,
}

#[async_trait]
impl Exchange for Measure {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        _body: Value,
    ) -> Result<Reply, StatusError> {
        let Request {
            kind,
            namespace,
            name,
            options,
            ..
        } = request;
        let Some(measured) = cluster.registry().served_resource("", &kind.resource) else {
            return Err(StatusError::no_such_resource());
        };
        let mut selection = Selection::parse(
            &measured,
            namespace,
            &options.label_selector,
            &options.field_selector,
        )?;
        if request.verb == Verb::Get {
            selection = selection.named(name);
        }
        cluster.caught_up().await?;
        let objects = cluster.cache().snapshot(&measured);
        let objects: Vec<Arc<Entry>> = match selection.single_key(&measured) {
            Some(key) => objects
                .get(&key)
                .into_iter()
                .filter(|entry| selection.matches(entry))
                .collect(),
            None => objects
                .in_namespace(namespace)
                .filter(|entry| selection.matches(entry))
                .cloned()
                .collect(),
        };
        let node_of = |entry: &Arc<Entry>| match measured.namespaced() {
            true => entry
                .field(&measured, "spec.nodeName")
                .unwrap_or_default()
                .to_owned(),
            false => entry.name().to_owned(),
        };
        let nodes: BTreeSet<String> = objects
            .iter()
            .map(node_of)
            .filter(|node| !node.is_empty())
            .collect();
        let readings = self.agents.ask(cluster, nodes.into_iter().collect()).await;
        let mut entries = Vec::new();
        for object in &objects {
            let Some(reading) = readings.get(&node_of(object)) else {
                continue;
            };
            let value = object.value()?;
            let Some(shown) = (self.shown)(&value, reading) else {
                continue;
            };
            let metrics = with_metadata(kind, &value, reading, shown).to_string();
            let entry = decode(kind, object.key(), metrics.as_bytes(), object.revision());
            entries.push(Arc::new(entry.map_err(StatusError::internal)?));
        }
        if request.verb == Verb::Get {
            let missing = || {
                let shown = if namespace.is_empty() {
                    name.clone()
                } else {
                    format!("{namespace}/{name}")
                };
                StatusError::not_found(&kind.as_group_resource(), &shown)
            };
            return entries
                .pop()
                .map(|entry| Reply::bytes(200, entry.to_json()))
                .ok_or_else(missing);
        }
        let revision = cluster.cache().revision();
        let listing = Listing {
            kind: kind.clone(),
            entries,
            revision,
            continue_token: String::new(),
            remaining: None,
        };
        Ok(Reply {
            content: Content::List(listing),
            ..Reply::bytes(200, Bytes::new())
        })
    }
}

fn with_metadata(kind: &Kind, object: &Value, reading: &Reading, mut shown: Value) -> Value {
    let at = time::seconds(reading.at);
    let mut metadata =
        json!({ "name": object.sub("metadata").text("name"), "creationTimestamp": at });
    for field in ["namespace", "labels"] {
        if object.sub("metadata").present(field) {
            metadata[field] = object.sub("metadata").sub(field).clone();
        }
    }
    shown["apiVersion"] = kind.api_version().into();
    shown["kind"] = kind.kind.clone().into();
    shown["metadata"] = metadata;
    shown["timestamp"] = at.into();
    shown
}

fn of_node(_node: &Value, reading: &Reading) -> Option<Value> {
    let usage = reading.measurement.node.as_ref()?;
    Some(json!({ "window": window(usage), "usage": amounts(usage) }))
}

fn of_pod(pod: &Value, reading: &Reading) -> Option<Value> {
    let uid = pod.sub("metadata").text("uid");
    let is_own = |container: &&measurement::Container| container.pod_uid == uid;
    let own = reading.measurement.containers.iter().filter(is_own);
    let containers: BTreeMap<&str, &Usage> = own
        .filter_map(|container| Some((container.name.as_str(), container.usage.as_ref()?)))
        .collect();
    let longest = containers
        .values()
        .max_by_key(|usage| usage.window_milliseconds)?;
    let shown = |(name, usage): (&&str, &&Usage)| json!({ "name": name, "usage": amounts(usage) });
    Some(
        json!({ "window": window(longest), "containers": containers.iter().map(shown).collect::<Vec<_>>() }),
    )
}

/// As Go writes a duration.
fn window(usage: &Usage) -> String {
    format!("{}s", usage.window_milliseconds as f64 / 1000.0)
}

fn amounts(usage: &Usage) -> Value {
    let cpu: Quantity = format!("{}n", usage.cpu_nanocores)
        .parse()
        .unwrap_or_default();
    let memory = i64::try_from(usage.memory_bytes).unwrap_or(i64::MAX);
    json!({ "cpu": cpu.to_string(), "memory": Quantity::units(memory, Format::BinarySi).to_string() })
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use keelson_grpc::node::Measurement;

    use super::*;

    fn reading() -> Reading {
        let usage = |cpu, window| {
            Some(Usage {
                cpu_nanocores: cpu,
                memory_bytes: 3 << 20,
                window_milliseconds: window,
            })
        };
        let container = |pod: &str, name: &str, usage| measurement::Container {
            pod_uid: pod.to_owned(),
            name: name.to_owned(),
            usage,
            ..Default::default()
        };
        let containers = vec![
            container("u", "web", usage(250_000_000, 10_250)),
            container("u", "log", usage(1_234_567, 7_000)),
            container("other", "web", usage(1, 1)),
        ];
        Reading {
            at: Timestamp::UNIX_EPOCH,
            measurement: Measurement {
                node: usage(2_000_000_000, 9_000),
                containers,
            },
        }
    }

    #[test]
    fn a_pod_shows_each_of_its_containers() {
        let pod = json!({"metadata": {"name": "a", "namespace": "ns", "uid": "u", "labels": {"app": "x"}, "annotations": {}}});
        let kind = Kind::new(GROUP, "v1beta1", "PodMetrics", "pods");
        let shown = of_pod(&pod, &reading()).unwrap();
        let expected = json!({
            "apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics",
            "metadata": {"name": "a", "namespace": "ns", "labels": {"app": "x"}, "creationTimestamp": "1970-01-01T00:00:00Z"},
            "timestamp": "1970-01-01T00:00:00Z", "window": "10.25s",
            "containers": [
                {"name": "log", "usage": {"cpu": "1234567n", "memory": "3Mi"}},
                {"name": "web", "usage": {"cpu": "250m", "memory": "3Mi"}},
            ],
        });
        assert_eq!(with_metadata(&kind, &pod, &reading(), shown), expected);
        assert_eq!(
            of_pod(&json!({"metadata": {"uid": "new"}}), &reading()),
            None
        );
    }

    #[test]
    fn a_node_shows_its_sum() {
        let shown = of_node(&json!({}), &reading()).unwrap();
        assert_eq!(
            shown,
            json!({"window": "9s", "usage": {"cpu": "2", "memory": "3Mi"}})
        );
    }
}
