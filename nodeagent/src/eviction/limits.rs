//! Pods that write more than they said they would leave, however much the node has free.

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_objects::quantity::{self, Format};
use keelson_process::BoxError;

use super::Evictor;
use crate::machine::pressure::Resource;
use crate::pods::state_file;
use crate::resources::quantity_value;
use crate::runtime::Space;
use crate::spec::{self, Role};
use crate::volumes;

impl Evictor {
    /// Which limit the pod has broken, in upstream's words. Only what has a limit is measured.
    pub(super) async fn broken_limit(&self, pod: &std::sync::Arc<Pod>) -> Result<Option<String>, BoxError> {
        let directory = state_file::directory(&self.context.node.root_dir, spec::uid(pod));
        for volume in spec::spec(pod).volumes.iter().flatten() {
            let limit = volume.empty_dir.as_ref().and_then(|source| source.size_limit.as_ref());
            let Some((limit, path)) = limit.zip(volumes::path(&directory, volume)) else { continue };
            if exceeds(crate::untrusted::blocking(move || Space::below(&path)).await??.bytes, quantity_value(limit)) {
                return Ok(Some(format!(
                    "Usage of EmptyDir volume {:?} exceeds the limit {:?}. ",
                    volume.name, limit.0
                )));
            }
        }
        let (mut together, mut alone) = (0_i64, 0);
        for (container, role) in spec::all_containers(pod) {
            match (limit(container).map_or(0, quantity_value), role) {
                (bytes, Role::Init) => alone = bytes.max(alone),
                (bytes, _) => together = together.saturating_add(bytes),
            }
        }
        let total = together.max(alone);
        if total == 0 {
            return Ok(None);
        }
        let Some(measured) = self.measure(pod.clone(), Resource::Disk).await? else { return Ok(None) };
        if exceeds(measured.usage, total) {
            let total = quantity::Quantity::units(total, Format::BinarySi);
            return Ok(Some(format!(
                "Pod ephemeral local storage usage exceeds the total limit of containers {total}. "
            )));
        }
        Ok(measured.containers.iter().find_map(|(name, usage)| {
            let limit =
                limit(spec::find_container(pod, name)?.0).filter(|limit| exceeds(*usage, quantity_value(limit)))?;
            Some(format!("Container {name} exceeded its local ephemeral storage limit {:?}. ", limit.0))
        }))
    }
}

fn limit(container: &Container) -> Option<&Quantity> {
    container.resources.as_ref()?.limits.as_ref()?.get(Resource::Disk.name())
}

/// A limit of nothing is none.
fn exceeds(usage: u64, limit: i64) -> bool {
    u64::try_from(limit).is_ok_and(|limit| limit > 0 && usage > limit)
}
