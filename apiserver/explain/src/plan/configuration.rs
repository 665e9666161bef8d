//! What follows for the pods that use a ConfigMap or a Secret when it changes or goes: a rollout
//! where their workload asks for one, and otherwise perhaps a failure at their next start.

use apiserver_validation::fields::FieldsMut;
use keelson_objects::keys::{CONFIG_HASH, CONFIG_SEEN, ROLL_ON_CONFIG_CHANGE};
use keelson_objects::meta;
use serde_json::Value;

use super::effects::Type;
use super::workloads::Tracked;
use super::world::World;
use crate::model::{Config, Object as _, Pod};
use crate::objects::{DAEMON_SETS, DEPLOYMENTS, Ref, STATEFUL_SETS, is_leaving, listed};

const PLANNED: &str = "planned";

/// `exists`: the object has new data. Otherwise it is deleted.
pub fn roll_users(world: &mut World, object: &Value, exists: bool) {
    let (view, this) = (world.view, Ref::of(object));
    for resource in [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS] {
        let asking = view
            .sealed(resource, &this.namespace)
            .into_iter()
            .filter(|sealed| sealed.mentions(CONFIG_SEEN));
        for stored in asking.filter_map(|sealed| view.open(&sealed)) {
            let tracked = world
                .workloads
                .get(meta::uid(&stored))
                .map(|tracked| tracked.workload.owner.clone());
            let workload = tracked.unwrap_or(stored);
            if !world.is_gone(&workload) && rolls(&workload, &this, exists) {
                roll(world, workload, &this);
            }
        }
    }
}

/// Warns if the changed ConfigMap or Secret lacks a key that its pods need. Call this after
/// [`roll_users`], which may replace the pods.
pub fn report_lost_keys(world: &mut World, object: &Value) {
    let (this, config) = (Ref::of(object), Config::from_value(object));
    let lacks_key = |pod: &Pod| {
        pod.all_uses()
            .any(|used| used.object == this && config.lacks(used.source).is_some())
    };
    let users = world.users(object, lacks_key);
    if !users.is_empty() {
        let message = format!(
            "it lacks a key without which {} cannot start again",
            listed(users)
        );
        world.report_ref(Type::Warning, this, message);
    }
}

/// Returns true if a change to the ConfigMap or Secret rolls the workload. A workload that only
/// begins to use the object gets it as it is, and the loss of a required object starts no pods that
/// could not run.
fn rolls(workload: &Value, changed: &Ref, exists: bool) -> bool {
    let seen: Value = meta::annotation(workload, CONFIG_SEEN)
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    let pod = Pod::from_value(&workload["spec"]["template"]);
    let mut uses = Vec::from_iter(pod.all_uses());
    uses.retain(|used| used.object.kind == changed.kind && used.object.name == changed.name);
    meta::annotation(workload, ROLL_ON_CONFIG_CHANGE) == Some("true")
        && !is_leaving(workload)
        && seen
            .get(format!(
                "{}/{}",
                changed.kind.to_ascii_lowercase(),
                changed.name
            ))
            .is_some()
        && !uses.is_empty()
        && (exists || uses.iter().all(|used| used.source.optional))
}

fn roll(world: &mut World, mut workload: Value, changed: &Ref) {
    let template = workload.object("spec").object("template");
    if meta::annotation(template, CONFIG_HASH) == Some(PLANNED) {
        return;
    }
    meta::set_annotation(template, CONFIG_HASH, PLANNED);
    world.report(
        Type::Changed,
        &workload,
        format!("it is rolled out again because of {changed}"),
    );
    let (view, uid) = (world.view, meta::uid(&workload).to_owned());
    let tracked = world
        .workloads
        .entry(uid)
        .or_insert_with(|| Tracked::read(view, workload.clone()));
    (
        tracked.workload.owner,
        tracked.is_due,
        tracked.is_rolling,
        tracked.is_applied,
    ) = (workload, true, true, true);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_workload_rolls_for_what_it_has_used_before() {
        let source = |name: &str| json!({ "configMapRef": { "name": name, "optional": name == "optional" } });
        let seen = json!({ "configmap/required": "1", "configmap/optional": "", "configmap/dropped": "2" }).to_string();
        let workload = json!({
            "metadata": { "annotations": { ROLL_ON_CONFIG_CHANGE: "true", CONFIG_SEEN: seen } },
            "spec": { "template": { "spec": { "containers": [{ "envFrom": (["required", "optional", "new"].map(source)) }] } } },
        });
        for (name, expected) in [
            ("required", [true, false]),
            ("optional", [true, true]),
            ("new", [false; 2]),
            ("dropped", [false; 2]),
        ] {
            assert_eq!(
                [true, false].map(|exists| rolls(
                    &workload,
                    &Ref::new("ConfigMap", "a", name),
                    exists
                )),
                expected,
                "{name}"
            );
        }
    }
}
