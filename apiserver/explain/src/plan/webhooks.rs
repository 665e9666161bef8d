//! Webhooks that lose their Service or all of its pods. They still respond to the plan's dry runs,
//! and will not to the real requests.

use super::effects::Type;
use super::world::World;
use crate::model::{Object as _, Pod, Reference, Service, WebhookConfiguration};
use crate::objects::{PODS, Ref, WEBHOOKS};

/// After a plan's first changes, before any pod is replaced.
pub fn report_losses(world: &mut World) {
    for configuration in WebhookConfiguration::each(
        WEBHOOKS
            .map(|it| world.view.entries_if_allowed(it, ""))
            .concat(),
    ) {
        let mut strict = configuration
            .webhooks
            .iter()
            .filter(|webhook| webhook.failure_policy == "Fail");
        let lost =
            strict.find_map(|webhook| lost_service(world, webhook.client_config.service.as_ref()?));
        if let Some(service) = lost.filter(|_| !world.gone.contains(&configuration.uid)) {
            let message = format!(
                "what it rejects while nothing responds at {service} in {}: every request that it matches, new pods too",
                service.namespace
            );
            world.report_ref(Type::Unforeseen, configuration.to_ref(), message);
        }
    }
}

fn lost_service(world: &World, reference: &Reference) -> Option<Ref> {
    let service: Service = world.view.find(&reference.namespace, &reference.name)?;
    let ready = Pod::each(
        world
            .view
            .selected(PODS, &service.namespace, &service.selector()),
    )
    .filter(Pod::is_ready);
    let are_gone = Vec::from_iter(ready.map(|pod| world.gone.contains(&pod.uid)));
    let loses_pods = !are_gone.is_empty() && !are_gone.contains(&false);
    (world.gone.contains(&service.uid) || loses_pods).then(|| service.to_ref())
}
