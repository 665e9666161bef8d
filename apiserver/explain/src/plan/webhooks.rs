//! Webhooks that lose their Service or all of its pods. They still respond to the plan's dry runs, and will not to the real requests.

use keelson_objects::meta;
use serde_json::Value;

use super::effects::{Effect, Type};
use super::world::World;
use crate::fields::Fields;
use crate::objects::{PODS, Ref, SERVICES, is_ready};
use crate::view::{parsed, selector_of};

/// After a plan's first changes, before any pod is replaced.
pub fn report_losses(world: &mut World) {
    for resource in ["mutatingwebhookconfigurations", "validatingwebhookconfigurations"] {
        let configurations = world.view.entries_if_allowed(("admissionregistration.k8s.io", resource), "");
        for configuration in parsed(&configurations) {
            let mut strict = configuration.items("webhooks").iter().filter(|it| it.text("failurePolicy") == "Fail");
            let lost = strict.find_map(|webhook| lost_service(world, webhook.at(&["clientConfig", "service"])));
            if let Some(service) = lost.filter(|_| !world.gone.contains(meta::uid(&configuration))) {
                let message = format!(
                    "what it rejects while nothing responds at {service} in {}: every request that it matches, new pods too",
                    service.namespace
                );
                world.report(Effect::of(Type::Unforeseen, &configuration, message));
            }
        }
    }
}

fn lost_service(world: &World, reference: &Value) -> Option<Ref> {
    let service = world.view.get(SERVICES, reference.text("namespace"), reference.text("name")).found()?;
    let is_gone = |object: &Value| world.gone.contains(meta::uid(object));
    let pods = world.view.selected(PODS, meta::namespace(&service), &selector_of(&service));
    let ready: Vec<bool> = parsed(&pods).filter(is_ready).map(|pod| is_gone(&pod)).collect();
    let loses_pods = service.sub("spec").present("selector") && !ready.is_empty() && !ready.contains(&false);
    (is_gone(&service) || loses_pods).then(|| Ref::of(&service))
}
