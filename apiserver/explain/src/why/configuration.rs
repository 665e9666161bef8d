//! Something that an object names and that is not there: a ConfigMap, a Secret, a key of theirs.

use keelson_objects::meta;
use serde_json::Value;

use super::finding::Cause;
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{CONFIG_MAPS, Ref, Resource, SECRETS, between, listed};
use crate::view::Lookup;

/// `user` is who needs it.
pub fn missing(inquiry: &Inquiry, resource: Resource, object: Ref, user: &str) -> Cause {
    let others = inquiry.entries_if_allowed(resource, &object.namespace);
    let names = others.iter().map(|entry| entry.name()).filter(|name| *name != "kube-root-ca.crt");
    let location =
        if object.namespace.is_empty() { "the cluster".to_owned() } else { format!("namespace {}", object.namespace) };
    let there = Some(listed(names))
        .filter(|names| !names.is_empty())
        .map(|names| format!("{} in {location}: {names}", resource.1));
    let everywhere = if inquiry.is_direct && !object.namespace.is_empty() {
        inquiry.mentioning(resource, "", &[])
    } else {
        Vec::new()
    };
    let elsewhere =
        listed(everywhere.iter().filter(|entry| entry.name() == object.name).map(|entry| entry.namespace()));
    let elsewhere = (!elsewhere.is_empty())
        .then(|| format!("it is looked for in {location}; there is one of that name in namespace {elsewhere}"));
    let message = format!("{object} does not exist, and {user} needs it");
    Cause::new("NotFound", object, message, format!("create it in {location}, or correct the name"))
        .detail(there)
        .detail(elsewhere)
}

/// Reads the agent's message about a pod's environment or volumes. None: it is about something else. No cause: what was missing is
/// there by now, and the agent tries again.
pub fn from_message(inquiry: &Inquiry, pod: &Value, message: &str, user: &str) -> Option<Option<Cause>> {
    let namespace = meta::namespace(pod);
    for (resource, kind, noun, in_volume) in
        [(CONFIG_MAPS, "ConfigMap", "configmap", "config"), (SECRETS, "Secret", "secret", "secret")]
    {
        if let Some(name) = between(message, &format!("{noun} \""), "\" not found") {
            let is_there = inquiry.get(resource, namespace, name).found().is_some();
            return Some((!is_there).then(|| missing(inquiry, resource, Ref::new(kind, namespace, name), user)));
        }
        let of_variable =
            between(message, "couldn't find key ", &format!(" in {kind} ")).zip(message.rsplit('/').next());
        let of_volume = || {
            let key = between(message, &format!("non-existent {in_volume} key: "), "")?;
            let name = between(message, "volume \"", "\"")?;
            let volume = pod.sub("spec").items("volumes").iter().find(|volume| volume.text("name") == name)?;
            let source = if resource == SECRETS {
                volume.sub("secret").text("secretName")
            } else {
                volume.sub("configMap").text("name")
            };
            (!source.is_empty()).then_some((key, source))
        };
        let Some((key, name)) = of_variable.or_else(of_volume) else { continue };
        let keys: Option<Vec<String>> = match inquiry.get(resource, namespace, name) {
            Lookup::Found(found) => {
                Some(found.entries("data").chain(found.entries("binaryData")).map(|(key, _)| key.to_owned()).collect())
            }
            _ => None,
        };
        if keys.iter().flatten().any(|own| own == key) {
            return Some(None);
        }
        let object = Ref::new(kind, namespace, name);
        let (message, same) = (format!("{object} has no key {key}, and {user} needs it"), format!("{object} {key}"));
        let cause =
            Cause::new("KeyNotFound", object, message, "add the key, or correct its name in the pod").keyed(same);
        return Some(Some(
            cause.detail(keys.filter(|keys| !keys.is_empty()).map(|keys| format!("its keys: {}", listed(keys)))),
        ));
    }
    None
}
