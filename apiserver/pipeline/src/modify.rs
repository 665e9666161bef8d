//! The short way for handlers that change one object by rule (a binding, an eviction): no
//! admission, no validation.

use std::sync::Arc;

use apiserver_cluster::request::Request;
use apiserver_registry::Kind;
use bytes::Bytes;
use keelson_objects::status::{GroupResource, StatusError};
use keelson_objects::{meta, time};
use serde_json::Value;

use super::create::with_old_version;
use super::update::{ATTEMPTS, is_released};
use super::write::Written;
use super::{Pipeline, codec, ownership};

impl Pipeline {
    pub(crate) async fn modify(
        &self,
        request: &Request,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        mut change: impl FnMut(&mut Value) -> Result<(), StatusError> + Send,
    ) -> Result<Bytes, StatusError> {
        let resource: GroupResource<'_> = kind.as_group_resource();
        let missing = || StatusError::not_found(&resource, name);
        let mut current = self
            .current(&request.user, kind, namespace, name)
            .await?
            .ok_or_else(missing)?;
        for _ in 0..ATTEMPTS {
            // No rule reads who owns the fields, and that is half of a pod: it is moved, not
            // copied.
            let keeps_owners = request.subresource != "status";
            let owners = ownership::managed_fields(&mut current.value)
                .filter(|_| keeps_owners)
                .map(Value::take);
            let mut object = current.value.clone();
            if let Err(error) = change(&mut object) {
                if current.exact {
                    return Err(error);
                }
                current = self
                    .exact(&request.user, kind, namespace, name)
                    .await?
                    .ok_or_else(missing)?;
                continue;
            }
            if codec::is_unchanged(kind, &object, &current.value) {
                if current.exact {
                    return Ok(current.json);
                }
                // Somebody may have changed it since the cache saw it.
                current = self
                    .exact(&request.user, kind, namespace, name)
                    .await?
                    .ok_or_else(missing)?;
                continue;
            }
            if let Some((owners, index)) =
                owners.zip(ownership::managed_fields(&mut object).filter(|index| index.is_null()))
            {
                *index = owners;
            }
            // Upstream's server writes a status as a client of itself, and so comes to own it.
            if !keeps_owners {
                let (owners, now) = (ownership::take(&mut object), time::now_seconds());
                ownership::record(
                    &self.registry,
                    request,
                    Some(&current.value),
                    owners,
                    &mut object,
                    &now,
                )
                .await;
            }
            meta::set_resource_version(&mut object, "");
            if request.options.dry_run {
                return Ok(with_old_version(&object, current.revision));
            }
            let (stored, extra_operations) = match is_released(kind, &object, &current.value) {
                true => (
                    None,
                    kind.strategy.extra_operations_of_delete(&current.value),
                ),
                false => (Some(&object), Vec::new()),
            };
            match self
                .commit(
                    request,
                    kind,
                    (namespace, name),
                    Some(&current),
                    stored,
                    extra_operations,
                )
                .await?
            {
                Written::Done { json } if json.is_empty() => {
                    return Ok(with_old_version(&object, current.revision));
                }
                Written::Done { json } => return Ok(json),
                Written::Changed(Some(newer)) => current = newer,
                Written::Changed(None) => return Err(missing()),
                Written::ExtraOperation => {
                    current = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?
                }
            }
        }
        Err(StatusError::stale(&resource, name))
    }
}
