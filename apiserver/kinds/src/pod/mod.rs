//! Pod (core/v1): its path in the API, and what it takes for one to be accepted, changed and
//! deleted.

pub mod annotations;
mod app_armor;
pub mod columns;
pub mod containers;
pub mod defaults;
mod downward;
mod env;
mod ephemeral;
mod label_keys;
mod mounts;
mod os;
pub mod placement;
mod pod_level;
mod probes;
mod profile_annotations;
mod resize;
pub mod resources;
mod security;
pub mod spec;
mod strategy;
pub mod template;
mod update;
pub(crate) use update::copy_node_affinity;
pub mod volumes;
pub mod warnings;

#[cfg(test)]
mod tests;

use apiserver_registry::{Kind, Subresource, Verb};
use apiserver_validation::fields::Fields;
pub use apiserver_validation::pods::qos;

/// kubectl opens its streams with GET (WebSocket) and older clients with POST.
const STREAM: &[Verb] = &[Verb::Create, Verb::Get];

pub fn kind() -> Kind {
    Kind::new("", "v1", "Pod", "pods")
        .short_names(&["po"])
        .categories(&["all"])
        .traced()
        .with_generation()
        .columns(columns::columns())
        .selectable_field("spec.nodeName", |pod| {
            pod.sub("spec").text("nodeName").to_owned()
        })
        // Its name before v1.
        .selectable_field("spec.host", |pod| {
            pod.sub("spec").text("nodeName").to_owned()
        })
        .selectable_field("spec.restartPolicy", |pod| {
            pod.sub("spec").text("restartPolicy").to_owned()
        })
        .selectable_field("spec.schedulerName", |pod| {
            pod.sub("spec").text("schedulerName").to_owned()
        })
        .selectable_field("spec.serviceAccountName", |pod| {
            pod.sub("spec").text("serviceAccountName").to_owned()
        })
        .selectable_field("spec.hostNetwork", |pod| {
            pod.sub("spec")
                .flag("hostNetwork")
                .unwrap_or(false)
                .to_string()
        })
        .selectable_field("status.phase", |pod| {
            pod.sub("status").text("phase").to_owned()
        })
        .selectable_field("status.podIP", |pod| {
            pod.sub("status").text("podIP").to_owned()
        })
        // Upstream takes the name, and has no value for it.
        .selectable_field("status.podIPs", |_| String::new())
        .selectable_field("status.nominatedNodeName", |pod| {
            pod.sub("status").text("nominatedNodeName").to_owned()
        })
        .subresource(Subresource::connect(
            "attach",
            Some(("", "v1", "PodAttachOptions")),
            STREAM,
        ))
        .subresource(Subresource::exchange(
            "binding",
            ("", "v1", "Binding"),
            Verb::CREATE,
        ))
        .subresource(Subresource::exchange(
            "eviction",
            ("policy", "v1", "Eviction"),
            Verb::CREATE,
        ))
        .subresource(Subresource::variant(
            "ephemeralcontainers",
            Verb::GET_PATCH_UPDATE,
            ephemeral::EphemeralContainers,
        ))
        .subresource(Subresource::connect(
            "exec",
            Some(("", "v1", "PodExecOptions")),
            STREAM,
        ))
        .subresource(Subresource::connect("log", None, Verb::GET))
        .subresource(Subresource::connect(
            "portforward",
            Some(("", "v1", "PodPortForwardOptions")),
            STREAM,
        ))
        .subresource(Subresource::connect(
            "proxy",
            Some(("", "v1", "PodProxyOptions")),
            Verb::PROXY,
        ))
        .subresource(Subresource::variant(
            "resize",
            Verb::GET_PATCH_UPDATE,
            resize::Resize,
        ))
        .subresource(Subresource::status())
        .strategy(strategy::PodStrategy)
}
