//! Writes which names a definition got, and that its kind is there.

use std::sync::Arc;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_kinds::custom_resource_definition::set_condition;
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde::Deserialize;
use serde_json::json;

use super::definition::{Definition, Names};
use super::follow::{Follower, Known};
use super::names::{self, Naming};

/// Says whether all is written that there was to write.
pub async fn settle(cluster: &Cluster, follower: &Follower) -> bool {
    let is_open = |known: &&Arc<Known>| !names::is_settled(&known.definition);
    if !follower.known().any(|known| is_open(&known)) {
        return true;
    }
    // Sort by revision, so that the earliest CustomResourceDefinition gets a contested name on
    // every server.
    let mut all: Vec<Arc<Known>> = follower.known().cloned().collect();
    all.sort_by_key(|known| known.revision);
    let mut accepted: Vec<Names> = all
        .iter()
        .map(|known| known.definition.status.accepted_names.clone())
        .collect();
    let mut is_settled = true;
    for (index, known) in all.iter().enumerate().filter(|(_, known)| is_open(known)) {
        let with_names = all.iter().map(|known| &known.definition).zip(&accepted);
        let Some(naming) = names::plan(&known.definition, with_names) else {
            continue;
        };
        match write(cluster, &follower.kind, &known.definition, &naming).await {
            Ok(()) => accepted[index] = naming.accepted,
            Err(error) if error.is_not_found() => {}
            Err(error) => {
                is_settled = false;
                let name = &known.definition.metadata.name;
                tracing::warn!(%error, name, "the names of a custom kind cannot be written yet");
            }
        }
    }
    is_settled
}

async fn write(
    cluster: &Cluster,
    kind: &Arc<Kind>,
    definition: &Definition,
    naming: &Naming,
) -> Result<(), StatusError> {
    let name = &definition.metadata.name;
    let request = Request::for_status(kind, name);
    let now = time::now_seconds();
    let written = cluster.modify(&request, kind, "", name, |object| {
        // Somebody asks for other names meanwhile: the next sync is of those.
        if Names::deserialize(object.sub("spec").sub("names"))
            .is_ok_and(|names| names == definition.spec.names)
        {
            object
                .object("status")
                .put("acceptedNames", json!(naming.accepted));
            for condition in &naming.conditions {
                set_condition(
                    object,
                    &condition.kind,
                    &condition.status,
                    &condition.reason,
                    &condition.message,
                    &now,
                );
            }
        }
        Ok(())
    });
    written.await.map(drop)
}
