//! Serves ComponentStatus. The store is healthy if it responds, and a component while one of its
//! replicas renews the Lease.

use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::{Listing, Selection, decode};
use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Content, Reply, Request};
use apiserver_registry::Verb;
use apiserver_registry::tables::age::epoch_seconds;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Probe;

#[async_trait]
impl Exchange for Probe {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        _body: Value,
    ) -> Result<Reply, StatusError> {
        let Request { kind, options, .. } = request;
        let selection =
            Selection::parse(kind, "", &options.label_selector, &options.field_selector)?;
        let responds = matches!(
            tokio::time::timeout(TIMEOUT, cluster.caught_up()).await,
            Ok(Ok(()))
        );
        let components = [
            (
                "controller-manager",
                is_led(cluster, "kube-controller-manager"),
                "its Lease is not being renewed",
            ),
            ("etcd-0", responds, "the store does not respond"),
            (
                "scheduler",
                is_led(cluster, "kube-scheduler"),
                "its Lease is not being renewed",
            ),
        ];
        let (revision, mut entries) = (cluster.cache().revision(), Vec::new());
        for (name, is_well, otherwise) in components {
            let condition = match is_well {
                true => json!({ "type": "Healthy", "status": "True", "message": "ok" }),
                false => json!({ "type": "Healthy", "status": "False", "error": otherwise }),
            };
            let status =
                json!({ "metadata": { "name": name }, "conditions": [condition] }).to_string();
            let entry =
                decode(kind, name, status.as_bytes(), revision).map_err(StatusError::internal)?;
            if request.name == name {
                return Ok(Reply::bytes(200, entry.to_json()));
            }
            entries.extend(selection.matches(&entry).then(|| Arc::new(entry)));
        }
        if request.verb == Verb::Get {
            return Err(StatusError::not_found(
                &kind.as_group_resource(),
                &request.name,
            ));
        }
        let listing = Listing {
            kind: kind.clone(),
            entries,
            revision,
            continue_token: String::new(),
            remaining: None,
        };
        Ok(Reply {
            code: 200,
            content: Content::List(listing),
            warnings: Vec::new(),
        })
    }
}

fn is_led(cluster: &Cluster, lease: &str) -> bool {
    let lease = cluster
        .cached("coordination.k8s.io", "leases", "kube-system", lease)
        .and_then(|lease| lease.value().ok());
    let Some(spec) = lease.as_ref().map(|lease| lease.sub("spec")) else {
        return false;
    };
    let until = epoch_seconds(spec.sub("renewTime")).unwrap_or(0)
        + spec.int("leaseDurationSeconds").unwrap_or(0);
    !spec.text("holderIdentity").is_empty() && until >= time::now().as_second()
}
