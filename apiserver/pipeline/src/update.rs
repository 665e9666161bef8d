//! update, and the engine behind every optimistic write: read, make the wanted object, validate it,
//! store it if the object is still what was read, otherwise begin again.

use std::borrow::Cow;
use std::sync::Arc;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::{Action, Context, Kind, ScaleFields, Variant};
use apiserver_storage::ExtraOperation;
use bytes::Bytes;
use keelson_objects::status::StatusError;
use keelson_objects::value::equal;
use keelson_objects::{meta, time};
use serde_json::Value;

use super::admission::Subject;
use super::create::with_old_version;
use super::replicas::{scaled, view};
use super::write::{Current, Written};
use super::{Pipeline, codec, metadata, ownership, refused, validation};

/// How often a write without a resourceVersion begins again when others are faster: as good as
/// always, as upstream.
pub(super) const ATTEMPTS: usize = 1000;

/// Which part of the object a write is about.
#[derive(Clone, Copy)]
pub(super) enum Style<'a> {
    Main,
    /// The main resource by way of its Scale, which is what admission sees.
    Scale(&'a ScaleFields),
    Status,
    Variant(&'a dyn Variant),
}

/// Makes the wanted object, with warnings about it, of the newest known state.
pub(super) type Make<'a> =
    dyn FnMut(&Current) -> Result<(Value, Vec<String>), StatusError> + Send + 'a;

/// How a write says what it wants.
pub(super) enum Change<'a> {
    Made(&'a mut Make<'a>),
    /// The configuration of a server-side apply.
    Applied(&'a Value),
}

impl Pipeline {
    pub(super) async fn update(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let kind = request.kind.clone();
        let (object, warnings) = self.decode_object(request)?;
        check_name(&object, &request.name)?;
        let is_unconditional = meta::resource_version(&object).is_empty();
        let may_create = request.subresource.is_empty() && kind.strategy.allow_create_on_update();
        let may_be_unconditional = kind.strategy.allow_unconditional_update();
        if is_unconditional && (may_create || !may_be_unconditional) {
            let is_there = self
                .current(&request.user, &kind, &request.namespace, &request.name)
                .await?
                .is_some();
            if !is_there && may_create {
                return self.create_object(request, object, warnings).await;
            }
            if is_there && !may_be_unconditional {
                let path = keelson_objects::field::Path::new("metadata").child("resourceVersion");
                let error = keelson_objects::field::FieldError::invalid(
                    &path,
                    0,
                    "must be specified for an update",
                );
                return Err(StatusError::invalid(
                    &kind.group,
                    &kind.kind,
                    &request.name,
                    &[error],
                ));
            }
        }
        let mut make = |_: &Current| Ok((object.clone(), warnings.clone()));
        let (json, warnings) = self
            .rewrite(
                request,
                style_of(&kind, &request.subresource)?,
                Change::Made(&mut make),
            )
            .await?;
        Ok(Reply {
            warnings,
            ..Reply::bytes(200, json)
        })
    }

    /// The change is applied to the newest known state, and again after each lost race.
    pub(super) async fn rewrite(
        self: &Arc<Pipeline>,
        request: &Request,
        style: Style<'_>,
        mut change: Change<'_>,
    ) -> Result<(Bytes, Vec<String>), StatusError> {
        let kind = &request.kind;
        let (namespace, name) = (request.namespace.as_str(), request.name.as_str());
        let missing = || StatusError::not_found(&kind.as_group_resource(), name);
        let cluster = self.cluster();
        let now = time::now_seconds();
        let mut current = self
            .current(&request.user, kind, namespace, name)
            .await?
            .ok_or_else(missing)?;
        for _ in 0..ATTEMPTS {
            let wanted = match &mut change {
                Change::Made(make) => make(&current),
                Change::Applied(config) => {
                    Box::pin(self.merge(request, &current.value, config, &now))
                        .await
                        .map(|object| (object, Vec::new()))
                }
            };
            let (mut object, mut warnings) = match wanted {
                // What looks wrong on a cached object may be right on the newest.
                Err(_) if !current.exact => {
                    current = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?;
                    continue;
                }
                made => made?,
            };
            let asked = meta::resource_version(&object);
            if !matches!(asked, "" | "0") && asked != current.revision.to_string() {
                if current.exact {
                    return Err(StatusError::stale(&kind.as_group_resource(), name));
                }
                current = self
                    .exact(&request.user, kind, namespace, name)
                    .await?
                    .ok_or_else(missing)?;
                continue;
            }
            let uid = meta::uid(&object);
            let uid = (!uid.is_empty()).then_some(uid);
            let same = metadata::check_preconditions(
                &current.value,
                uid,
                None,
                &kind.as_group_resource(),
                name,
            );
            let validated = match same {
                Ok(()) => {
                    self.validate(
                        request,
                        style,
                        &cluster,
                        &now,
                        &current,
                        &mut object,
                        &mut warnings,
                    )
                    .await
                }
                differs => differs,
            };
            // A verdict, and that nothing changes, holds for the object as it was seen. Webhooks
            // are not asked twice about it.
            if validated.is_err()
                || (codec::is_unchanged(kind, &object, &current.value) && !current.is_outdated)
            {
                let newest = match current.exact {
                    true => None,
                    false => Some(
                        self.exact(&request.user, kind, namespace, name)
                            .await?
                            .ok_or_else(missing)?,
                    ),
                };
                match newest
                    .filter(|newest| newest.revision != current.revision || newest.is_outdated)
                {
                    Some(newest) => current = newest,
                    None if validated.is_ok() => return Ok((current.json, warnings)),
                    None => {
                        refused::leave(warnings);
                        return validated.map(|()| Default::default());
                    }
                }
                continue;
            }
            let context = self.context(request, &cluster, &now);
            let subject = Subject::updated(name, &mut object, &current.value);
            let extras = match self
                .admission_extras(request, subject, &cluster, &now)
                .await
            {
                Err(error) if !current.exact => {
                    let newest = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?;
                    if newest.revision == current.revision {
                        return Err(error);
                    }
                    current = newest;
                    continue;
                }
                extras => extras?,
            };
            if request.options.dry_run {
                return Ok((with_old_version(&object, current.revision), warnings));
            }
            match self
                .store_changed(
                    request,
                    &context,
                    style,
                    &current,
                    &mut object,
                    extras.extra_operations,
                )
                .await?
            {
                Written::Done { json } if json.is_empty() => {
                    // The last finalizer went, and the object with it.
                    return Ok((with_old_version(&object, current.revision), warnings));
                }
                Written::Done { json } => return Ok((json, warnings)),
                Written::Changed(Some(newer)) => current = newer,
                Written::Changed(None) => return Err(missing()),
                Written::ExtraOperation => {
                    self.cache.caught_up(&self.store).await?;
                    current = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?;
                }
            }
        }
        Err(StatusError::stale(&kind.as_group_resource(), name))
    }

    /// Makes the wanted object what may be stored, or refuses it.
    #[allow(clippy::too_many_arguments)]
    async fn validate(
        &self,
        request: &Request,
        style: Style<'_>,
        cluster: &Cluster,
        now: &str,
        current: &Current,
        object: &mut Value,
        warnings: &mut Vec<String>,
    ) -> Result<(), StatusError> {
        current.require_whole(request)?;
        let kind = &request.kind;
        let old = &current.value;
        metadata::fill_namespace(object, request)?;
        warnings.extend(metadata::tidy(object, request));
        let owners = ownership::take(object);
        metadata::keep_from_old(object, old);
        meta::set_resource_version(object, meta::resource_version(old));
        let context = self.context(request, cluster, now);
        match style {
            Style::Main | Style::Scale(_) if kind.has_status() => {
                keep_member(object, old, "status")
            }
            Style::Main | Style::Scale(_) => {}
            // A status update of a custom resource changes no metadata, not even labels.
            Style::Status if kind.form.is_some() => {
                keep_all_but_status(object, old);
                keep_member(object, old, "metadata");
                ownership::take(object);
            }
            Style::Status => keep_all_but_status(object, old),
            Style::Variant(variant) => variant.prepare(&context, object, old),
        }
        match style {
            Style::Status => codec::default_status(kind, object),
            _ => codec::default(kind, object),
        }
        ownership::record(&self.registry, request, Some(old), owners, object, now).await;
        let name = request.name.as_str();
        if let Style::Scale(paths) = style {
            let (mut shown, before) = (view(object, paths), view(old, paths));
            self.admit(
                request,
                Subject::updated(name, &mut shown, &before),
                cluster,
                warnings,
                now,
            )
            .await?;
            *object = scaled(object, &shown, paths)?;
        } else {
            self.admit(
                request,
                Subject::updated(name, object, old),
                cluster,
                warnings,
                now,
            )
            .await?;
        }
        warnings.extend(metadata::tidy(object, request));
        // Webhooks cannot change it either.
        metadata::fill_namespace(object, request)?;
        metadata::keep_from_old(object, old);
        warnings.extend(codec::drop_disabled(kind, object, Some(old)));
        let is_status = matches!(style, Style::Status);
        let before = &*if is_status {
            Cow::Borrowed(old)
        } else {
            codec::comparable(kind, object, old)
        };
        match style {
            Style::Main | Style::Scale(_) => {
                kind.strategy.prepare_for_update(&context, object, before)
            }
            Style::Status => kind
                .strategy
                .prepare_for_status_update(&context, object, before),
            Style::Variant(_) => {}
        }
        if kind.generation && !is_status {
            metadata::count_generation(object, before, kind.has_status());
        }
        match style {
            Style::Main | Style::Scale(_) => validation::of_update(&context, object, before)?,
            Style::Status => validation::of_status(&context, object, before)?,
            Style::Variant(variant) => validation::of_variant(&context, variant, object, before)?,
        }
        if matches!(style, Style::Main | Style::Scale(_)) {
            warnings.extend(kind.strategy.warnings(&context, object, Some(before)));
        }
        if let Style::Scale(paths) = style {
            let (mut shown, before) = (view(object, paths), view(old, paths));
            self.admit_final(
                request,
                Subject::updated(name, &mut shown, &before),
                cluster,
                warnings,
                now,
            )
            .await?;
        } else {
            self.admit_final(
                request,
                Subject::updated(name, object, old),
                cluster,
                warnings,
                now,
            )
            .await?;
        }
        if request.is_apply() {
            ownership::settle(kind, object, old);
        }
        Ok(())
    }

    async fn store_changed(
        &self,
        request: &Request,
        context: &Context<'_>,
        style: Style<'_>,
        current: &Current,
        object: &mut Value,
        mut extra_operations: Vec<ExtraOperation>,
    ) -> Result<Written, StatusError> {
        let kind = &request.kind;
        let key = (request.namespace.as_str(), request.name.as_str());
        if is_released(kind, object, &current.value) {
            extra_operations.extend(kind.strategy.extra_operations_of_delete(&current.value));
            return self
                .commit(request, kind, key, Some(current), None, extra_operations)
                .await;
        }
        if matches!(style, Style::Main | Style::Scale(_)) {
            extra_operations.extend(self.allocate(context, object, Some(&current.value)).await?);
        }
        keelson_host_claims::record::stamp(object, Some(&current.value), time::now());
        self.commit(
            request,
            kind,
            key,
            Some(current),
            Some(object),
            extra_operations,
        )
        .await
    }
}

/// The style of a write to the main resource or one of its update-like subresources.
pub(super) fn style_of<'a>(kind: &'a Kind, subresource: &str) -> Result<Style<'a>, StatusError> {
    if subresource.is_empty() {
        return Ok(Style::Main);
    }
    match kind
        .find_subresource(subresource)
        .map(|subresource| &subresource.action)
    {
        Some(Action::Status) => Ok(Style::Status),
        Some(Action::Variant(variant)) => Ok(Style::Variant(variant.as_ref())),
        _ => Err(StatusError::no_such_resource()),
    }
}

/// A deleted object whose last finalizer this update removes (upstream's ShouldDeleteDuringUpdate).
pub(super) fn is_released(kind: &Kind, object: &Value, old: &Value) -> bool {
    meta::deletion_timestamp(old).is_some()
        && meta::finalizers(object).next().is_none()
        && !kind.strategy.held_by_own_finalizers(object)
        && meta::deletion_grace_period_seconds(old).unwrap_or_default() == 0
}

pub(super) fn check_name(object: &Value, name: &str) -> Result<(), StatusError> {
    match meta::name(object) {
        "" => Err(StatusError::bad_request("name must be provided")),
        given if given != name => Err(StatusError::bad_request(format!(
            "the name of the object ({given}) does not match the name on the URL ({name})"
        ))),
        _ => Ok(()),
    }
}

fn keep_member(object: &mut Value, old: &Value, member: &str) {
    let Some(members) = object.as_object_mut() else {
        return;
    };
    match old.get(member) {
        Some(value) if members.get(member).is_some_and(|sent| equal(sent, value)) => {}
        Some(value) => drop(members.insert(member.to_owned(), value.clone())),
        None => drop(members.shift_remove(member)),
    }
}

fn keep_all_but_status(object: &mut Value, old: &Value) {
    let (Some(members), Some(old)) = (object.as_object_mut(), old.as_object()) else {
        return;
    };
    let is_written = |name: &str| matches!(name, "metadata" | "status");
    let mut sent = std::mem::take(members);
    for (name, kept) in old {
        let value = match sent.swap_remove(name) {
            sent if is_written(name) => sent,
            sent => sent
                .filter(|sent| equal(sent, kept))
                .or_else(|| Some(kept.clone())),
        };
        members.extend(value.map(|value| (name.clone(), value)));
    }
    members.extend(sent.into_iter().filter(|(name, _)| is_written(name)));
}
