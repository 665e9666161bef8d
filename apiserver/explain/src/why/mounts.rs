//! References to ConfigMaps and Secrets that let a container start, without the file or the variable that was meant.

use serde_json::Value;

use super::finding::Cause;
use super::inquiry::Inquiry;
use super::uses::{self, Use, Way};
use crate::fields::Fields;
use crate::objects::{Ref, containers, is_near, listed};
use crate::view::Lookup;

pub fn of_pod(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let uses = containers(pod).filter(|_| inquiry.is_direct).flat_map(|container| uses::of(pod, container));
    let causes = uses
        .filter_map(|used| Some(mistake(inquiry, &Ref::of(pod), &used)?.keyed(used.object.to_string()).advisory(true)));
    causes.collect()
}

fn mistake(inquiry: &Inquiry, pod: &Ref, used: &Use) -> Option<Cause> {
    let Use { resource, object, way, is_optional, mount, .. } = used;
    let cause = |reason, message: String, next: &str| Some(Cause::new(reason, object.clone(), message, next));
    let found = match inquiry.get(*resource, &object.namespace, &object.name) {
        Lookup::Found(found) => found,
        Lookup::Missing if *is_optional => {
            let others = inquiry.entries_if_allowed(*resource, &object.namespace);
            let near = others.iter().find(|other| is_near(&object.name, other.name()))?.name();
            return cause(
                "NotFound",
                format!("{object} does not exist, and {pod} runs without it, as it is optional. There is {near}"),
                "correct the name",
            );
        }
        _ => return None,
    };
    let keys: Vec<&str> = found.entries("data").chain(found.entries("binaryData")).map(|(key, _)| key).collect();
    let path = mount.map_or("", |mount| mount.text("mountPath"));
    match (way, used.key) {
        (Way::SubPath, Some(key)) if !keys.contains(&key) && !used.is_shared => {
            let message = format!(
                "{object} has no key {key}, so the subPath of {pod} puts an empty directory at {path}; it has {}",
                listed(keys)
            );
            cause("KeyNotFound", message, "correct subPath")
        }
        (Way::Variable, Some(key)) if *is_optional && !keys.contains(&key) => {
            let near = keys.iter().find(|own| is_near(&key.to_ascii_lowercase(), &own.to_ascii_lowercase()))?;
            cause(
                "KeyNotFound",
                format!("{object} has no key {key}, and {pod} runs without it, as it is optional. It has {near}"),
                "correct the key",
            )
        }
        (Way::Volume, _) => {
            let key = keys.iter().find(|key| key.contains('.') && path.rsplit('/').next() == Some(key))?;
            let message = format!("{pod} mounts all of {object} as a directory at {path}, so its file is {path}/{key}");
            cause("MountedAsDirectory", message, &format!("add subPath: {key} to the volumeMount"))
        }
        _ => None,
    }
}
