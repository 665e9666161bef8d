//! get, list and watch: everything from the watch cache.

use std::sync::Arc;

use apiserver_auth::authorization;
use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::{Listing, Selection, converted, node_view};
use apiserver_cluster::request::{Content, Reply, Request};
use keelson_objects::status::StatusError;

use super::Pipeline;

impl Pipeline {
    pub(super) async fn get(&self, request: &Request) -> Result<Reply, StatusError> {
        match request.options.resource_version.as_str() {
            "" => self.cache.caught_up(&self.store).await?,
            "0" => {}
            text => {
                let revision = text.parse().map_err(|_| {
                    StatusError::bad_request(format!("invalid resource version: {text:?}"))
                })?;
                self.cache.reached(revision).await?;
            }
        }
        let snapshot = self.cache.snapshot(&request.kind);
        snapshot.require_object(&request.kind, &request.namespace, &request.name)?;
        let mut entry = snapshot.get(&request.kind.relative_key(&request.namespace, &request.name));
        if let (Some(entry), Some(node)) =
            (&mut entry, node_view::viewer(&request.user, &request.kind))
        {
            *entry = node_view::of_entry(&request.kind, entry, node)?;
        }
        match entry {
            Some(entry) if request.kind.traced && request.options.with_trace => {
                Ok(Reply::bytes(200, entry.traced_json()))
            }
            Some(entry) => Ok(Reply::bytes(
                200,
                converted::one(&request.kind, entry).await?.to_json(),
            )),
            None => Err(StatusError::not_found(
                &request.kind.as_group_resource(),
                &request.name,
            )),
        }
    }

    #[keelson_process::boxed]
    pub(super) async fn list(&self, request: &Request) -> Result<Reply, StatusError> {
        validate_versions(&request.options, false)?;
        Ok(Reply {
            code: 200,
            content: Content::List(self.listing(request).await?),
            warnings: Vec::new(),
        })
    }

    /// What the request selects, as its user sees it.
    pub(super) async fn listing(&self, request: &Request) -> Result<Listing, StatusError> {
        let mut listing = self
            .cache
            .list(
                &self.store,
                &request.kind,
                &selection(request)?,
                &request.options,
            )
            .await?;
        if !request.options.resource_version.is_empty()
            || !request.options.continue_token.is_empty()
        {
            self.require_same_namespace(request, listing.revision)
                .await?;
        }
        if let Some(node) = node_view::viewer(&request.user, &request.kind) {
            for entry in &mut listing.entries {
                *entry = node_view::of_entry(&request.kind, entry, node)?;
            }
        }
        Ok(listing)
    }

    #[keelson_process::boxed]
    pub(super) async fn watch(
        self: &Arc<Pipeline>,
        request: &Request,
    ) -> Result<Reply, StatusError> {
        let options = &request.options;
        validate_versions(options, true)?;
        let after = options
            .resource_version
            .parse()
            .ok()
            .filter(|revision| *revision > 0);
        if let Some(revision) = after.filter(|_| options.send_initial_events != Some(true)) {
            self.require_same_namespace(request, revision).await?;
        }
        let mut stream = self
            .cache
            .watch(&self.store, &request.kind, selection(request)?, options)
            .await?;
        if let Some(node) = node_view::viewer(&request.user, &request.kind) {
            stream.show_as_to_node(node);
        }
        Ok(Reply {
            code: 200,
            content: Content::Watch(Box::new(stream)),
            warnings: Vec::new(),
        })
    }

    /// An earlier namespace of the same name may have been another tenant's, so rights in this one
    /// do not reach back to it. The error makes a client list again.
    #[keelson_process::boxed]
    async fn require_same_namespace(
        &self,
        request: &Request,
        revision: i64,
    ) -> Result<(), StatusError> {
        let Some(namespaces) = self.registry.served_resource("", "namespaces") else {
            return Ok(());
        };
        if self
            .cache
            .get(&namespaces, "", &request.namespace)
            .is_none_or(|it| it.revision() <= revision)
        {
            return Ok(());
        }
        let everywhere = RequestInfo {
            namespace: "",
            ..request.info()
        };
        if authorization::evaluate(self.authorizer.as_ref(), &request.user, &everywhere)
            .await
            .is_allowed()
        {
            return Ok(());
        }
        let (stored, _) = self
            .store
            .get(&namespaces.storage_key("", &request.namespace))
            .await?;
        match stored
            .map(|stored| stored.create_revision)
            .filter(|created| *created > revision)
        {
            Some(created) => Err(StatusError::expired(format!(
                "too old resource version: {revision} ({created})"
            ))),
            None => Ok(()),
        }
    }
}

/// The objects that a list, a watch or a deletecollection is about. One that carries a name was
/// authorized for that name, and is about no other object.
fn selection(request: &Request) -> Result<Selection, StatusError> {
    let Request {
        kind,
        namespace,
        name,
        options,
        ..
    } = request;
    let selection = Selection::parse(
        kind,
        namespace,
        &options.label_selector,
        &options.field_selector,
    )?;
    if let Some(node) = node_view::viewer(&request.user, kind) {
        node_view::check_selector(kind, &options.field_selector, node)?;
    }
    Ok(if name.is_empty() {
        selection
    } else {
        selection.named(name)
    })
}

/// Upstream's ValidateListOptions, for what both ports can ask.
fn validate_versions(
    options: &apiserver_cache::query::Options,
    watch: bool,
) -> Result<(), StatusError> {
    let refuse = |field: &str, kind: &str, detail: &str| {
        let message = format!("{field}: {kind}: {detail}");
        let error = StatusError::invalid("meta.k8s.io", "ListOptions", "", &[]);
        let mut status = error.into_status();
        status.message = format!("ListOptions.meta.k8s.io \"\" is invalid: {message}");
        Err(StatusError::from(status))
    };
    let matching = options.resource_version_match.as_str();
    if watch && options.send_initial_events.is_some() {
        if matching.is_empty() {
            let detail = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            return refuse("resourceVersionMatch", "Forbidden", detail);
        }
        if matching != "NotOlderThan" {
            let detail = format!("{matching:?}: supported values: \"NotOlderThan\"");
            return refuse("resourceVersionMatch", "Unsupported value", &detail);
        }
        return Ok(());
    }
    if options.send_initial_events.is_some() {
        return refuse(
            "sendInitialEvents",
            "Forbidden",
            "sendInitialEvents is forbidden for list",
        );
    }
    if matching.is_empty() {
        return Ok(());
    }
    if watch {
        let detail =
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
        return refuse("resourceVersionMatch", "Forbidden", detail);
    }
    if options.resource_version.is_empty() {
        let detail = "resourceVersionMatch is forbidden unless resourceVersion is provided";
        return refuse("resourceVersionMatch", "Forbidden", detail);
    }
    if !options.continue_token.is_empty() {
        return refuse(
            "resourceVersionMatch",
            "Forbidden",
            "resourceVersionMatch is forbidden when continue is provided",
        );
    }
    if !matches!(matching, "Exact" | "NotOlderThan") {
        let detail = format!("{matching:?}: supported values: \"Exact\", \"NotOlderThan\"");
        return refuse("resourceVersionMatch", "Unsupported value", &detail);
    }
    if matching == "Exact" && options.resource_version == "0" {
        let detail = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
        return refuse("resourceVersionMatch", "Forbidden", detail);
    }
    Ok(())
}
