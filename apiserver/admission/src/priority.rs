//! Priority: a pod's priority as a number, from the PriorityClass that it names or from the default
//! one.

use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_registry::defaults::priority_classes::SYSTEM;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{assumed, forbidden, is_pod};

const GROUP: &str = "scheduling.k8s.io";
const CLASSES: &str = "priorityclasses";
const PREEMPTION: &str = "PreemptLowerPriority";

pub struct Priority;

#[async_trait]
impl Plugin for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        (is_pod(kind) || is_class(kind))
            && matches!(operation, Operation::Create | Operation::Update)
            && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        if !is_pod(attributes.kind) {
            return Ok(());
        }
        // an update that leaves the number out means the number that is there
        if let Some(old) = attributes.old_object {
            for field in ["priority", "preemptionPolicy"] {
                let before = old.sub("spec").sub(field).clone();
                if !before.is_null() {
                    attributes
                        .object
                        .object("spec")
                        .put_if_absent(field, before);
                }
            }
            return Ok(());
        }
        let class = class_of(
            attributes.cluster,
            attributes.object.sub("spec").text("priorityClassName"),
        )
        .await?;
        resolve(attributes.object, class).map_err(|why| forbidden(attributes, why))
    }

    /// Pods that name no class must find one response.
    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        if !is_class(attributes.kind) || attributes.object.flag("globalDefault") != Some(true) {
            return Ok(());
        }
        match default_class(attributes.cluster) {
            Some(class)
                if attributes.operation == Operation::Create || class.name != attributes.name =>
            {
                let why = format!(
                    "PriorityClass {} is already marked as default. Only one default can exist",
                    class.name
                );
                Err(forbidden(attributes, why))
            }
            _ => Ok(()),
        }
    }
}

fn is_class(kind: &Kind) -> bool {
    kind.group == GROUP && kind.resource == CLASSES
}

struct Class {
    name: String,
    priority: i64,
    preemption: String,
}

impl Class {
    fn read(entry: &Arc<Entry>) -> Option<Class> {
        let class = entry.value().ok()?;
        let preemption = match class.text("preemptionPolicy") {
            "" => PREEMPTION,
            policy => policy,
        };
        let priority = class.int("value").unwrap_or(0);
        Some(Class {
            name: entry.name().to_owned(),
            priority,
            preemption: preemption.to_owned(),
        })
    }
}

/// The class of this name, or for pods that name none the default one. None: there is none.
async fn class_of(cluster: &Cluster, name: &str) -> Result<Option<Class>, StatusError> {
    if name.is_empty() {
        let none = Class {
            name: String::new(),
            priority: 0,
            preemption: PREEMPTION.to_owned(),
        };
        return Ok(Some(default_class(cluster).unwrap_or(none)));
    }
    if let Some((_, priority, _)) = SYSTEM.iter().find(|(system, ..)| *system == name) {
        return Ok(Some(Class {
            name: name.to_owned(),
            priority: *priority,
            preemption: PREEMPTION.to_owned(),
        }));
    }
    // a class may be a moment older than the pod
    let entry = assumed::find(cluster, (GROUP, CLASSES), "", name).await?;
    Ok(entry.as_ref().and_then(Class::read))
}

/// Where two say that they are it, the lower one is.
fn default_class(cluster: &Cluster) -> Option<Class> {
    let classes = assumed::list(cluster, (GROUP, CLASSES), "");
    // every pod asks, and hardly a class is it: most need not be parsed
    let is_marked = |entry: &&Arc<Entry>| {
        str::from_utf8(&entry.to_json()).is_ok_and(|json| json.contains(r#""globalDefault":true"#))
    };
    let is_default = |entry: &&Arc<Entry>| {
        entry
            .value()
            .is_ok_and(|class| class.flag("globalDefault") == Some(true))
    };
    classes
        .iter()
        .filter(is_marked)
        .filter(is_default)
        .filter_map(Class::read)
        .min_by_key(|class| class.priority)
}

fn resolve(pod: &mut Value, class: Option<Class>) -> Result<(), String> {
    let spec = pod.object("spec");
    let Some(Class {
        name,
        priority,
        preemption,
    }) = class
    else {
        return Err(format!(
            "no PriorityClass with name {} was found",
            spec.text("priorityClassName")
        ));
    };
    if let Some(given) = spec.int("priority").filter(|given| *given != priority) {
        return Err(format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name"
        ));
    }
    let policy = spec.text("preemptionPolicy");
    if spec.present("preemptionPolicy") && policy != preemption {
        return Err(format!(
            "the string value of PreemptionPolicy ({policy}) must not be provided in pod spec; priority admission controller computed {preemption} from the given PriorityClass name"
        ));
    }
    if !name.is_empty() {
        spec.put("priorityClassName", name);
    }
    spec.put("priority", priority);
    spec.put("preemptionPolicy", preemption);
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn classes_become_numbers() {
        let resolved = |spec: Value, class: Option<(&str, i64, &str)>| {
            let mut pod = json!({ "spec": spec });
            let class = class.map(|(name, priority, preemption)| Class {
                name: name.to_owned(),
                priority,
                preemption: preemption.to_owned(),
            });
            resolve(&mut pod, class).map(|()| pod["spec"].clone())
        };
        let none = Some(("", 0, PREEMPTION));
        assert_eq!(
            resolved(json!({}), none),
            Ok(json!({"priority": 0, "preemptionPolicy": PREEMPTION}))
        );
        assert!(resolved(json!({"priority": 0}), none).is_ok());
        assert!(resolved(json!({"priority": 7}), none).is_err());
        assert!(resolved(json!({"preemptionPolicy": "Never"}), none).is_err());
        let batch = Some(("batch", -5, "Never"));
        let expected =
            json!({"priorityClassName": "batch", "priority": -5, "preemptionPolicy": "Never"});
        assert_eq!(resolved(json!({}), batch), Ok(expected));
        assert_eq!(
            resolved(json!({"priorityClassName": "gold"}), None),
            Err("no PriorityClass with name gold was found".to_owned())
        );
    }
}
