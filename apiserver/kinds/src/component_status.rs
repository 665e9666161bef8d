//! ComponentStatus (core/v1): `kubectl get cs`. The store is well if it responds, a component while one of it renews its Lease.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use keelson_objects::{status::StatusError, time};
use serde_json::{Value, json};

use crate::cache::{Listing, Selection, decode};
use crate::cluster::Cluster;
use crate::fields::Fields;
use crate::registry::{Cell, Column, Exchange, Kind, Verb};
use crate::request::{Content, Reply, Request};
use crate::tables::age::epoch_seconds;

const TIMEOUT: Duration = Duration::from_secs(5);

pub fn kind() -> Kind {
    let word = |status: &Value, _| if health(status).text("status") == "True" { "Healthy" } else { "Unhealthy" }.into();
    let kind = Kind::new("", "v1", "ComponentStatus", "componentstatuses")
        .cluster_scoped()
        .short_names(&["cs"])
        .columns(vec![
            Column::new("Status", "string", "Whether the component is well.", Cell::Read(word)),
            Column::new(
                "Message",
                "string",
                "What it says.",
                Cell::Read(|status, _| health(status).text("message").into()),
            ),
            Column::new(
                "Error",
                "string",
                "What is wrong.",
                Cell::Read(|status, _| health(status).text("error").into()),
            ),
        ])
        .answered_by(Probe)
        .verbs(Verb::GET_LIST);
    Kind { deprecation: Some("v1 ComponentStatus is deprecated in v1.19+".into()), ..kind }
}

fn health(status: &Value) -> &Value {
    &status["conditions"][0]
}

struct Probe;

#[async_trait]
impl Exchange for Probe {
    async fn exchange(&self, cluster: &Cluster, request: &Request, _body: Value) -> Result<Reply, StatusError> {
        let Request { kind, options, .. } = request;
        let selection = Selection::parse(kind, "", &options.label_selector, &options.field_selector)?;
        let responds = matches!(tokio::time::timeout(TIMEOUT, cluster.caught_up()).await, Ok(Ok(())));
        let components = [
            ("controller-manager", is_led(cluster, "kube-controller-manager"), "its Lease is not being renewed"),
            ("etcd-0", responds, "the store does not respond"),
            ("scheduler", is_led(cluster, "kube-scheduler"), "its Lease is not being renewed"),
        ];
        let (revision, mut entries) = (cluster.cache().revision(), Vec::new());
        for (name, is_well, otherwise) in components {
            let condition = match is_well {
                true => json!({ "type": "Healthy", "status": "True", "message": "ok" }),
                false => json!({ "type": "Healthy", "status": "False", "error": otherwise }),
            };
            let status = json!({ "metadata": { "name": name }, "conditions": [condition] }).to_string();
            let entry = decode(kind, name, status.as_bytes(), revision).map_err(StatusError::internal)?;
            if request.name == name {
                return Ok(Reply::bytes(200, entry.to_json()));
            }
            entries.extend(selection.matches(&entry).then(|| Arc::new(entry)));
        }
        if request.verb == Verb::Get {
            return Err(StatusError::not_found(&kind.as_group_resource(), &request.name));
        }
        let listing = Listing { kind: kind.clone(), entries, revision, continue_token: String::new(), remaining: None };
        Ok(Reply { code: 200, content: Content::List(listing), warnings: Vec::new() })
    }
}

fn is_led(cluster: &Cluster, lease: &str) -> bool {
    let lease =
        cluster.cached("coordination.k8s.io", "leases", "kube-system", lease).and_then(|lease| lease.value().ok());
    let Some(spec) = lease.as_ref().map(|lease| lease.sub("spec")) else { return false };
    let until = epoch_seconds(spec.sub("renewTime")).unwrap_or(0) + spec.int("leaseDurationSeconds").unwrap_or(0);
    !spec.text("holderIdentity").is_empty() && until >= time::now().as_second()
}
