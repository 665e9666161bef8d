//! create: decode, fill in, admit, default, validate, store if absent.

use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::{encode, with_version};
use apiserver_cluster::Cluster;
use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::{Context, Verb};
use apiserver_storage::ExtraOperation;
use apiserver_validation::fields::FieldsMut;
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use serde_json::Value;

use super::admission::{Extras, Subject, Warnings};
use super::write::Written;
use super::{Attributes, Pipeline, codec, metadata, ownership, refused, validation};

/// How many names generateName tries before it gives up (upstream's number).
const NAME_ATTEMPTS: usize = 8;
/// How many times a create is tried when a concurrent request takes what it had allocated, such as
/// a cluster IP.
const EXTRA_OPERATION_ATTEMPTS: usize = 8;

impl Pipeline {
    /// Handles a create request: decodes the body and creates the object.
    pub(super) async fn create(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let (object, warnings) = self.decode_object(request)?;
        self.create_object(request, object, warnings).await
    }

    /// Creates a decoded object and replies with 201. An update of an object that does not exist
    /// may also end up here.
    pub(super) async fn create_object(
        self: &Arc<Pipeline>,
        request: &Request,
        object: Value,
        mut warnings: Vec<String>,
    ) -> Result<Reply, StatusError> {
        match self.try_create(request, object, &mut warnings).await {
            Ok(json) => Ok(Reply {
                warnings,
                ..Reply::bytes(201, json)
            }),
            Err(rejection) => {
                refused::leave(warnings);
                Err(rejection)
            }
        }
    }

    /// Defaults, admits, validates and stores a new object, and returns its JSON. Adds to
    /// `warnings` even if it fails.
    async fn try_create(
        self: &Arc<Pipeline>,
        request: &Request,
        mut object: Value,
        warnings: &mut Vec<String>,
    ) -> Result<bytes::Bytes, StatusError> {
        if request.verb != Verb::Create {
            self.authorize_request(
                &request.user,
                &RequestInfo {
                    verb: "create",
                    ..request.info()
                },
            )
            .await?;
        }
        let kind = &request.kind;
        if kind.is_closing() {
            let why = "create not allowed while custom resource definition is terminating";
            return Err(StatusError::forbidden(
                &kind.as_group_resource(),
                meta::name(&object),
                why,
            ));
        }
        let now = time::now_seconds();
        let cluster = self.cluster();
        let owners = ownership::take(&mut object);
        metadata::clear_new(&mut object, request)?;
        let name = meta::name(&object).to_owned();
        if !request.name.is_empty() && name != request.name {
            return Err(StatusError::bad_request(format!(
                "the name of the object ({name}) does not match the name on the URL ({})",
                request.name
            )));
        }
        codec::default(kind, &mut object);
        warnings.extend(metadata::tidy(&mut object, request));
        // Admission sees a status that will not be stored, but no field manager gets to own it.
        let drops_status = kind.has_status() && !kind.strategy.keeps_status_on_create();
        let status = drops_status
            .then(|| object.remove_field("status"))
            .flatten();
        ownership::record(&self.registry, request, None, owners, &mut object, &now).await;
        if let Some(status) = status {
            object.put("status", status);
        }
        self.admit(
            request,
            Subject::created(&name, &mut object),
            &cluster,
            warnings,
            &now,
        )
        .await?;
        // A mutating webhook must not move the object to another namespace.
        metadata::fill_namespace(&mut object, request)?;
        warnings.extend(metadata::tidy(&mut object, request));
        let generated = metadata::generate_name(&mut object);
        if generated {
            // Some defaults follow from the name.
            kind.strategy.default(&mut object);
        }
        let has_version = meta::resource_version(&object)
            .parse::<u64>()
            .is_ok_and(|version| version > 0);
        metadata::fill_new(&mut object, request, &now);
        if drops_status {
            object.remove_field("status");
        }
        warnings.extend(codec::drop_disabled(kind, &mut object, None));
        let context = self.context(request, &cluster, &now);
        kind.strategy.prepare_for_create(&context, &mut object);
        validation::of_new(&context, &object)?;
        warnings.extend(kind.strategy.warnings(&context, &object, None));
        let name = meta::name(&object).to_owned();
        self.admit_final(
            request,
            Subject::created(&name, &mut object),
            &cluster,
            warnings,
            &now,
        )
        .await?;
        // Upstream rejects a resourceVersion in its storage layer, which a dry run does not reach.
        if has_version && !request.options.dry_run {
            return Err(StatusError::bad_request(
                "resourceVersion should not be set on objects to be created",
            ));
        }
        self.store_new(request, &cluster, &context, object, generated)
            .await
    }

    /// Stores a validated object unless its name is taken, and returns its JSON. Retries if a
    /// `generated` name or an allocation collides. A dry run only checks the name.
    async fn store_new(
        &self,
        request: &Request,
        cluster: &Cluster,
        context: &Context<'_>,
        mut object: Value,
        generated: bool,
    ) -> Result<bytes::Bytes, StatusError> {
        let kind = &request.kind;
        let resource = kind.as_group_resource();
        let mut names_left = if generated { NAME_ATTEMPTS } else { 1 };
        let mut validated = kind.strategy.allocates().then(|| object.clone());
        for _ in 0..EXTRA_OPERATION_ATTEMPTS {
            if let Some(validated) = &validated {
                object = validated.clone();
            }
            let mut operations = self.allocate(context, &mut object, None).await?;
            let name = meta::name(&object).to_owned();
            let extras = self
                .admission_extras(
                    request,
                    Subject::created(&name, &mut object),
                    cluster,
                    context.now,
                )
                .await?;
            operations.extend(extras.extra_operations);
            if request.options.dry_run {
                if self
                    .current(&request.user, kind, &request.namespace, &name)
                    .await?
                    .is_some()
                {
                    return Err(StatusError::already_exists(&resource, &name));
                }
                return Ok(encode(&object));
            }
            keelson_host_claims::record::stamp(&mut object, None, time::now());
            let key = (request.namespace.as_str(), name.as_str());
            match self
                .commit(request, kind, key, None, Some(&object), operations)
                .await?
            {
                Written::Done { json } => {
                    // A generated name is known only now.
                    apiserver_auth::audit::identify(&object);
                    return Ok(json);
                }
                Written::Changed(Some(_)) => {
                    names_left -= 1;
                    if names_left == 0 {
                        return Err(match generated {
                            true => StatusError::generate_name_conflict(&resource, &name, 1),
                            false => StatusError::already_exists(&resource, &name),
                        });
                    }
                    meta::set_text(&mut object, "name", "");
                    metadata::generate_name(&mut object);
                    kind.strategy.renamed(&mut object, &name);
                    if let Some(validated) = &mut validated {
                        meta::set_text(validated, "name", meta::name(&object));
                    }
                }
                // The allocator's cache had missed a concurrent allocation, so wait for it to catch
                // up.
                Written::Changed(None) | Written::ExtraOperation => {
                    self.cache.caught_up(&self.store).await?
                }
            }
        }
        Err(StatusError::server_timeout(&resource, "create", 1))
    }

    /// Lets the kind allocate what the object needs, such as a cluster IP, and returns the
    /// operations to commit with it. A failure is retried once after the cache has caught up,
    /// because the cache may not show a recent release yet.
    pub(super) async fn allocate(
        &self,
        context: &Context<'_>,
        object: &mut Value,
        old: Option<&Value>,
    ) -> Result<Vec<ExtraOperation>, StatusError> {
        if !context.kind.strategy.allocates() {
            return Ok(Vec::new());
        }
        let original = object.clone();
        match context.kind.strategy.extra_operations(context, object, old) {
            Ok(operations) => Ok(operations),
            Err(_) => {
                self.cache.caught_up(&self.store).await?;
                *object = original;
                context.kind.strategy.extra_operations(context, object, old)
            }
        }
    }

    /// Builds the context that the kind's strategy gets for this request.
    pub(super) fn context<'a>(
        &self,
        request: &'a Request,
        cluster: &'a Cluster,
        now: &'a str,
    ) -> Context<'a> {
        Context {
            kind: &request.kind,
            subresource: &request.subresource,
            namespace: &request.namespace,
            user: &request.user,
            dry_run: request.options.dry_run,
            cluster,
            now,
            remarks: Default::default(),
        }
    }

    /// Runs the mutating admission plugins, and applies the defaults again if they changed the
    /// object.
    pub(super) async fn admit(
        &self,
        request: &Request,
        subject: Subject<'_>,
        cluster: &Cluster,
        warnings: &mut Vec<String>,
        now: &str,
    ) -> Result<(), StatusError> {
        let plugin_warnings = Warnings::default();
        let mut attributes = Attributes::new(request, subject, cluster, &plugin_warnings, now);
        let mutated = self.admission.admit(&mut attributes).await;
        if matches!(mutated, Ok(true)) && !attributes.object.is_null() {
            codec::default_shown(&request.kind, &request.subresource, attributes.object);
        }
        warnings.extend(plugin_warnings.into_vec());
        mutated.map(drop)
    }

    /// Runs the validating admission plugins.
    pub(super) async fn admit_final(
        &self,
        request: &Request,
        subject: Subject<'_>,
        cluster: &Cluster,
        warnings: &mut Vec<String>,
        now: &str,
    ) -> Result<(), StatusError> {
        let plugin_warnings = Warnings::default();
        let verdict = self
            .admission
            .validate(&Attributes::new(
                request,
                subject,
                cluster,
                &plugin_warnings,
                now,
            ))
            .await;
        warnings.extend(plugin_warnings.into_vec());
        verdict
    }

    /// Collects the operations that admission plugins want committed in the same transaction as the
    /// object.
    pub(super) async fn admission_extras(
        &self,
        request: &Request,
        subject: Subject<'_>,
        cluster: &Cluster,
        now: &str,
    ) -> Result<Extras, StatusError> {
        let ignored_warnings = Warnings::default();
        self.admission
            .extras(&Attributes::new(
                request,
                subject,
                cluster,
                &ignored_warnings,
                now,
            ))
            .await
    }
}

/// Encodes the response to a dry-run update: the object with the resourceVersion that it would
/// replace.
pub(super) fn with_old_version(object: &Value, revision: i64) -> bytes::Bytes {
    let stored = encode(object);
    with_version(&stored, revision).unwrap_or(stored)
}
