//! Keeps the default FlowSchemas and PriorityLevelConfigurations in the cluster, and each
//! FlowSchema's `Dangling` condition true.

use std::sync::Arc;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::{Body, Request};
use apiserver_registry::{Kind, Verb};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use serde_json::{Value, json};

use super::defaults::{self, AUTO_UPDATE};

/// Creates the defaults that are missing, and undoes changes that their annotation does not
/// protect.
pub(super) async fn ensure(
    cluster: &Cluster,
    kind: &Arc<Kind>,
    defaults: &[Value],
) -> Result<(), StatusError> {
    for default in defaults {
        let name = meta::name(default);
        let request = match cluster
            .cache()
            .get(kind, "", name)
            .map(|entry| entry.value())
            .transpose()?
        {
            None => Request::to_create(kind, "", name, default),
            Some(mut present) if is_outdated(&present, defaults, default) => {
                present["spec"] = default["spec"].clone();
                let body = Body {
                    bytes: present.to_string().into(),
                    content_type: String::new(),
                };
                Request {
                    body,
                    ..Request::own(Verb::Update, kind, "", name)
                }
            }
            Some(_) => continue,
        };
        match cluster.call(request).await {
            // Another server was quicker.
            Err(error) if !error.is_already_exists() && !error.is_conflict() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn is_outdated(present: &Value, defaults: &[Value], default: &Value) -> bool {
    let is_ours = match meta::annotation(present, AUTO_UPDATE) {
        _ if defaults::fixed_spec(defaults, meta::name(default)).is_some() => true,
        _ if default["spec"]["type"] == "Exempt" => false,
        Some(value) => value == "true",
        // Upstream takes such an object for its own if nobody has changed its spec. Here it is a
        // user's, from before the server had defaults.
        None => false,
    };
    is_ours && !same(&present["spec"], &default["spec"])
}

pub(super) async fn report_dangling(
    cluster: &Cluster,
    schemas: &Arc<Kind>,
    levels: &Arc<Kind>,
) -> Result<(), StatusError> {
    let snapshot = cluster.cache().snapshot(schemas);
    let entries: Vec<_> = snapshot.iter().cloned().collect();
    for entry in entries {
        let mark = |schema: &mut Value| {
            let level = schema
                .at(&["spec", "priorityLevelConfiguration"])
                .text("name")
                .to_owned();
            set_dangling(
                schema,
                &level,
                cluster.cache().get(levels, "", &level).is_some(),
            )
        };
        if !mark(&mut entry.value()?) {
            continue;
        }
        let request = Request::for_status(schemas, entry.name());
        let change = |schema: &mut Value| {
            mark(schema);
            Ok(())
        };
        match cluster
            .modify(&request, schemas, "", entry.name(), change)
            .await
        {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// False: the condition is right already.
fn set_dangling(schema: &mut Value, level: &str, level_exists: bool) -> bool {
    let (status, reason, ending) = if level_exists {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {ending}"
    );
    let mut conditions = schema.sub("status").items("conditions").to_vec();
    let is_dangling = |condition: &Value| condition.text("type") == "Dangling";
    if conditions
        .iter()
        .any(|found| is_dangling(found) && found["status"] == status && found["message"] == message)
    {
        return false;
    }
    conditions.retain(|condition| !is_dangling(condition));
    let now = time::now_seconds();
    conditions.push(
        json!({ "type": "Dangling", "status": status, "lastTransitionTime": now, "reason": reason, "message": message }),
    );
    schema.object("status").put("conditions", conditions);
    true
}
