//! delete: preconditions, grace, finalizers, and the removal itself.

use std::borrow::Cow;
use std::sync::Arc;

use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::{DeleteOptions, Kind, Termination};
use keelson_objects::status::{Status, StatusError};
use keelson_objects::{meta, time};
use serde_json::{Value, json};

use super::admission::Subject;
use super::create::with_old_version;
use super::delete_options::{delete_options, ignores_read_errors};
use super::update::ATTEMPTS;
use super::write::{Current, Written};
use super::{Pipeline, metadata};

/// Upstream returns a delete of these with their last state, and of the rest with a Status.
const SHOWN_WHEN_GONE: &[&str] = &[
    "CSIDriver",
    "CSINode",
    "DeviceClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "PodTemplate",
    "ResourceClaim",
    "ResourceClaimTemplate",
    "ResourceQuota",
    "ResourceSlice",
    "Service",
    "ServiceAccount",
    "StorageClass",
    "VolumeAttachment",
    "VolumeAttributesClass",
];

/// What a delete comes to.
#[derive(Debug, PartialEq)]
enum Plan {
    /// Take it out of the store.
    Remove,
    /// Store this: it is terminating, and goes when its grace or its finalizers are over.
    Mark(Value),
    /// It is terminating already and nothing changes.
    Leave,
}

/// It holds for one revision of the object, so that a policy which protects the object sees what is
/// really deleted.
struct Admission<'a> {
    pipeline: &'a Arc<Pipeline>,
    revision: Option<i64>,
    warnings: Vec<String>,
}

impl Admission<'_> {
    /// Asks the plugins, unless they have admitted this revision.
    async fn renew(
        &mut self,
        request: &Request,
        (name, options): (&str, &DeleteOptions),
        current: &Current,
    ) -> Result<(), StatusError> {
        if self.revision == Some(current.revision) {
            return Ok(());
        }
        current.require_whole(request)?;
        let (pipeline, now, mut nothing, old) = (
            self.pipeline,
            time::now_seconds(),
            Value::Null,
            &current.value,
        );
        let (cluster, mut warnings) = (
            pipeline.cluster(),
            request.kind.strategy.warnings_of_delete(options),
        );
        pipeline
            .admit(
                request,
                Subject::deleted(name, &mut nothing, old),
                &cluster,
                &mut warnings,
                &now,
            )
            .await?;
        pipeline
            .admit_final(
                request,
                Subject::deleted(name, &mut nothing, old),
                &cluster,
                &mut warnings,
                &now,
            )
            .await?;
        (self.revision, self.warnings) = (Some(current.revision), warnings);
        Ok(())
    }
}

impl Pipeline {
    pub(super) async fn delete(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let options = delete_options(request)?;
        if ignores_read_errors(request) {
            return Box::pin(self.delete_unreadable(request, &options)).await;
        }
        self.delete_one(request, &request.name, &options).await
    }

    pub(super) async fn delete_one(
        self: &Arc<Pipeline>,
        request: &Request,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<Reply, StatusError> {
        // Webhooks learn of a dry run that only the body asks for.
        let mut request = Cow::Borrowed(request);
        if options.dry_run {
            request.to_mut().options.dry_run = true;
        }
        let mut admission = Admission {
            pipeline: self,
            revision: None,
            warnings: Vec::new(),
        };
        let response = self
            .delete_if_admitted(&request, name, options, Some(&mut admission))
            .await?;
        Ok(Reply {
            warnings: admission.warnings,
            ..response
        })
    }

    /// Without `admission`, no plugin is asked.
    async fn delete_if_admitted(
        &self,
        request: &Request,
        name: &str,
        options: &DeleteOptions,
        mut admission: Option<&mut Admission<'_>>,
    ) -> Result<Reply, StatusError> {
        let kind = &request.kind;
        let namespace = request.namespace.as_str();
        let resource = kind.as_group_resource();
        let missing = || StatusError::not_found(&resource, name);
        let now = time::now_seconds();
        // No write would tell a dry run that the cache is behind.
        let mut current = match options.dry_run {
            true => self
                .exact(&request.user, kind, namespace, name)
                .await?
                .ok_or_else(missing)?,
            false => self
                .current(&request.user, kind, namespace, name)
                .await?
                .ok_or_else(missing)?,
        };
        let mut is_marked = false;
        for _ in 0..ATTEMPTS {
            if let Some(admission) = &mut admission
                && let Err(error) = admission.renew(request, (name, options), &current).await
            {
                let rejected = current.revision;
                if !current.exact {
                    current = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?;
                }
                if current.revision == rejected {
                    return Err(error);
                }
                continue;
            }
            let (uid, version) = (
                options.uid.as_deref(),
                options.resource_version.as_deref().filter(|_| !is_marked),
            );
            if let Err(error) =
                metadata::check_preconditions(&current.value, uid, version, &resource, name)
            {
                if current.exact {
                    return Err(error);
                }
                current = self
                    .exact(&request.user, kind, namespace, name)
                    .await?
                    .ok_or_else(missing)?;
                continue;
            }
            let planned = plan(kind, &current.value, options, &now);
            if options.dry_run {
                return Ok(match planned {
                    Plan::Remove => removed(kind, name, &current),
                    Plan::Mark(object) => Reply::value(200, &object),
                    Plan::Leave => Reply::bytes(200, current.json),
                });
            }
            if planned == Plan::Remove
                && let Some(marked) = marked_first(kind, &current.value, options, &now)
            {
                match self
                    .commit(
                        request,
                        kind,
                        (namespace, name),
                        Some(&current),
                        Some(&marked),
                        Vec::new(),
                    )
                    .await?
                {
                    Written::Done { json } => {
                        (current, is_marked) = (current.replaced_by(json)?, true)
                    }
                    Written::Changed(newer) => {
                        current = newer.ok_or_else(missing)?;
                        continue;
                    }
                    Written::ExtraOperation => continue,
                }
            }
            let (value, extra_operations) = match &planned {
                Plan::Leave if current.exact => return Ok(Reply::bytes(200, current.json)),
                Plan::Leave => {
                    current = self
                        .exact(&request.user, kind, namespace, name)
                        .await?
                        .ok_or_else(missing)?;
                    continue;
                }
                Plan::Mark(object) => (Some(object), Vec::new()),
                Plan::Remove => (
                    None,
                    kind.strategy.extra_operations_of_delete(&current.value),
                ),
            };
            match self
                .commit(
                    request,
                    kind,
                    (namespace, name),
                    Some(&current),
                    value,
                    extra_operations,
                )
                .await?
            {
                Written::Done { json } if value.is_some() => {
                    return Ok(Reply::bytes(200, json));
                }
                Written::Done { .. } => return Ok(removed(kind, name, &current)),
                // Somebody who saw the mark was faster, and the name may be another pod's by now.
                Written::Changed(newer)
                    if is_marked
                        && newer.as_ref().is_none_or(|newer| {
                            meta::uid(&newer.value) != meta::uid(&current.value)
                        }) =>
                {
                    return Ok(removed(kind, name, &current));
                }
                Written::Changed(Some(newer)) => current = newer,
                Written::Changed(None) => return Err(missing()),
                Written::ExtraOperation => {}
            }
        }
        Err(StatusError::stale(&resource, name))
    }

    /// What the server itself deletes, whatever admission plugins would say.
    pub(super) async fn remove(&self, request: &Request) -> Result<(), StatusError> {
        match self
            .delete_if_admitted(request, &request.name, &delete_options(request)?, None)
            .await
        {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

fn removed(kind: &Kind, name: &str, current: &Current) -> Reply {
    if kind.form.is_none() && SHOWN_WHEN_GONE.contains(&&*kind.kind) {
        return Reply::bytes(200, with_old_version(&current.value, current.revision));
    }
    let status = Status::deleted(&kind.as_group_resource(), name, meta::uid(&current.value));
    Reply::value(200, &status.to_value())
}

/// Decides what a delete does to the object. Pure.
fn plan(kind: &Kind, object: &Value, options: &DeleteOptions, now: &str) -> Plan {
    let terminating = meta::deletion_timestamp(object);
    let grace = meta::deletion_grace_period_seconds(object);
    let mut wanted = object.clone();
    apply_propagation(&mut wanted, options, kind.strategy.orphans_by_default());
    if let Termination::Graceful { seconds } = kind.strategy.termination(object, options) {
        match (terminating, grace) {
            (Some(since), Some(left)) if left > 0 => {
                let shorter = options
                    .grace_period_seconds
                    .map(|_| seconds)
                    .filter(|seconds| *seconds < left);
                match shorter {
                    None => return Plan::Leave,
                    // Zero falls through to the removal.
                    Some(0) => {}
                    Some(shorter) => {
                        let metadata = meta::metadata_mut(&mut wanted);
                        metadata.insert(
                            "deletionTimestamp".to_owned(),
                            moved(since, shorter - left).into(),
                        );
                        metadata.insert("deletionGracePeriodSeconds".to_owned(), json!(shorter));
                        return Plan::Mark(wanted);
                    }
                }
            }
            (None, _) if seconds > 0 => {
                metadata::mark_deleting(&mut wanted, &moved(now, seconds), seconds);
                kind.strategy.on_mark_deleting(&mut wanted);
                return Plan::Mark(wanted);
            }
            _ => {}
        }
    }
    if let Some(finalizer) = kind
        .strategy
        .finalizer_of_delete()
        .filter(|_| terminating.is_none())
    {
        meta::add_finalizer(&mut wanted, finalizer);
    }
    let held =
        meta::finalizers(&wanted).next().is_some() || kind.strategy.held_by_own_finalizers(&wanted);
    if !held {
        return Plan::Remove;
    }
    if terminating.is_none() {
        metadata::mark_deleting(&mut wanted, now, 0);
        kind.strategy.on_mark_deleting(&mut wanted);
    } else if grace != Some(0) {
        meta::metadata_mut(&mut wanted).insert("deletionGracePeriodSeconds".to_owned(), json!(0));
    }
    if wanted == *object {
        Plan::Leave
    } else {
        Plan::Mark(wanted)
    }
}

/// Upstream marks a pod also if it goes at once, and watchers such as Airflow's count on the
/// timestamp in its last state.
fn marked_first(kind: &Kind, object: &Value, options: &DeleteOptions, now: &str) -> Option<Value> {
    let is_graceful = matches!(
        kind.strategy.termination(object, options),
        Termination::Graceful { .. }
    );
    (is_graceful && meta::deletion_timestamp(object).is_none()).then(|| {
        let mut marked = object.clone();
        metadata::mark_deleting(&mut marked, now, 0);
        marked
    })
}

/// A time in whole seconds, moved. An unreadable one is left alone.
fn moved(time: &str, seconds: i64) -> String {
    match time::parse(time) {
        Some(parsed) => time::seconds(parsed + jiff::SignedDuration::from_secs(seconds)),
        None => time.to_owned(),
    }
}

/// propagationPolicy becomes the finalizer that the garbage collector acts on. Without a policy,
/// what the object has stays, or else what is usual for its kind.
fn apply_propagation(object: &mut Value, options: &DeleteOptions, orphans: bool) {
    let decides = [meta::ORPHAN_DEPENDENTS, meta::FOREGROUND_DELETION];
    let wanted = match (
        options.propagation_policy.as_deref(),
        options.orphan_dependents,
    ) {
        (Some("Orphan"), _) | (None, Some(true)) => Some(meta::ORPHAN_DEPENDENTS),
        (Some("Foreground"), _) => Some(meta::FOREGROUND_DELETION),
        (Some(_), _) | (None, Some(false)) => None,
        (None, None)
            if !orphans
                || meta::finalizers(object).any(|finalizer| decides.contains(&finalizer)) =>
        {
            return;
        }
        (None, None) => Some(meta::ORPHAN_DEPENDENTS),
    };
    let mut finalizers: Vec<&str> = meta::finalizers(object)
        .filter(|finalizer| !decides.contains(finalizer))
        .collect();
    finalizers.extend(wanted);
    let finalizers = json!(finalizers);
    let metadata = meta::metadata_mut(object);
    if finalizers == json!([]) {
        metadata.shift_remove("finalizers");
    } else {
        metadata.insert("finalizers".to_owned(), finalizers);
    }
}

#[cfg(test)]
mod tests {
    use apiserver_registry::Strategy;

    use super::*;

    struct Graceful;
    impl Strategy for Graceful {
        fn termination(&self, _object: &Value, options: &DeleteOptions) -> Termination {
            Termination::Graceful {
                seconds: options.grace_period_seconds.unwrap_or(30),
            }
        }
    }

    const NOW: &str = "2026-01-01T00:00:00Z";

    fn options(grace: Option<i64>, policy: Option<&str>) -> DeleteOptions {
        DeleteOptions {
            grace_period_seconds: grace,
            propagation_policy: policy.map(str::to_owned),
            ..Default::default()
        }
    }

    #[test]
    fn deletes_are_planned() {
        let plain = Kind::new("", "v1", "ConfigMap", "configmaps");
        let graceful = Kind::new("", "v1", "Pod", "pods").strategy(Graceful);
        let fresh = json!({"metadata": {"name": "x"}});
        let held = json!({"metadata": {"name": "x", "finalizers": ["f"]}});
        let going = json!({"metadata": {"name": "x", "deletionTimestamp": "2026-01-01T00:00:30Z", "deletionGracePeriodSeconds": 30}});
        let marked = |finalizers: Value, time: &str, grace: i64| {
            let mut object = json!({"metadata": {"name": "x"}});
            if finalizers != json!([]) {
                object["metadata"]["finalizers"] = finalizers;
            }
            object["metadata"]["deletionTimestamp"] = time.into();
            object["metadata"]["deletionGracePeriodSeconds"] = grace.into();
            Plan::Mark(object)
        };
        let table = [
            (&plain, &fresh, options(None, None), Plan::Remove),
            (
                &plain,
                &fresh,
                options(None, Some("Foreground")),
                marked(json!(["foregroundDeletion"]), NOW, 0),
            ),
            (
                &plain,
                &fresh,
                options(None, Some("Orphan")),
                marked(json!(["orphan"]), NOW, 0),
            ),
            (
                &plain,
                &held,
                options(None, Some("Background")),
                marked(json!(["f"]), NOW, 0),
            ),
            (
                &graceful,
                &fresh,
                options(None, None),
                marked(json!([]), "2026-01-01T00:00:30Z", 30),
            ),
            (&graceful, &fresh, options(Some(0), None), Plan::Remove),
            (&graceful, &going, options(None, None), Plan::Leave),
            (
                &graceful,
                &going,
                options(Some(10), None),
                marked(json!([]), "2026-01-01T00:00:10Z", 10),
            ),
            (&graceful, &going, options(Some(0), None), Plan::Remove),
        ];
        for (index, (kind, object, options, expected)) in table.into_iter().enumerate() {
            assert_eq!(plan(kind, object, &options, NOW), expected, "case {index}");
        }
    }
}
