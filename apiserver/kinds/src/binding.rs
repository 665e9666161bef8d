//! Binding (core/v1): the older way to `pods/binding`, where the body names the pod.

use async_trait::async_trait;
use keelson_objects::{meta, status::StatusError};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::registry::{Exchange, Kind};
use crate::request::{Reply, Request};
use crate::subresources::binding::Bind;

pub fn kind() -> Kind {
    Kind::new("", "v1", "Binding", "bindings").answered_by(BindNamed)
}

struct BindNamed;

#[async_trait]
impl Exchange for BindNamed {
    async fn exchange(&self, cluster: &Cluster, request: &Request, binding: Value) -> Result<Reply, StatusError> {
        let kind = cluster.registry().served_resource("", "pods").ok_or_else(StatusError::no_such_resource)?;
        let name = meta::name(&binding).to_owned();
        Bind.exchange(cluster, &Request { kind, name, subresource: "binding".to_owned(), ..request.clone() }, binding)
            .await
    }
}
