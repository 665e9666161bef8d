//! What of a pod controllers keep. They only patch pods, so what is dropped here is lost nowhere.

use k8s_openapi::api::core::v1::{Container, Pod};

/// A whole pod takes some 25 kB in memory, most of it in lists that were read with room for four, and in its token's volume.
pub fn pod(pod: &mut Pod) {
    fit(&mut pod.metadata.owner_references);
    if let Some(spec) = &mut pod.spec {
        if let Some(volumes) = &mut spec.volumes {
            volumes.retain(|volume| volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some());
        }
        spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()).for_each(container);
        spec.containers.shrink_to_fit();
        fit(&mut spec.init_containers);
        fit(&mut spec.volumes);
        fit(&mut spec.tolerations);
        spec.node_selector = None;
    }
    if let Some(status) = &mut pod.status {
        for statuses in [&mut status.container_statuses, &mut status.init_container_statuses] {
            fit(statuses);
            for status in statuses.iter_mut().flatten() {
                (status.volume_mounts, status.container_id, status.image_id) = (None, None, String::new());
            }
        }
        fit(&mut status.conditions);
    }
}

fn container(container: &mut Container) {
    let Container { name, ports, resources, restart_policy, .. } = std::mem::take(container);
    *container = Container { name, ports, resources, restart_policy, ..Container::default() };
    fit(&mut container.ports);
}

fn fit<Item>(list: &mut Option<Vec<Item>>) {
    list.iter_mut().for_each(Vec::shrink_to_fit);
}
