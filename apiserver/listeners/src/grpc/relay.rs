//! Calls of the gRPC port that an extension API server serves: they go on as HTTP, in the caller's
//! name.
//!
//! A leader's guard does not reach there, since it is a condition on this cluster's store.
//!
//! With this, controllers reach every kind by one client.

use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::request_info::Target;
use apiserver_cache::query::Options;
use apiserver_cluster::Cluster;
use apiserver_cluster::request::{Body, Reply};
use apiserver_handlers::aggregation;
use apiserver_handlers::aggregation::{Question, Remote};
use apiserver_registry::Verb;
use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::Method;
use keelson_grpc::api::watch_event::Type;
use keelson_grpc::api::{Target as WireTarget, WatchEvent, WatchResponse};
use keelson_objects::status::StatusError;
use serde_json::json;

use crate::messages::path;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Relay<'a> {
    pub cluster: Cluster,
    pub remote: &'a Arc<Remote>,
    pub user: Arc<User>,
    pub target: Target<'a>,
    pub options: &'a Options,
}

/// The target that the other server will read from the path, and that is therefore the one to
/// authorize. A caller may put several segments into one field, as those of custom metrics do.
pub(crate) fn target_over_http(
    remote: &Remote,
    target: &WireTarget,
) -> Result<WireTarget, StatusError> {
    let WireTarget {
        group,
        version,
        resource,
        subresource,
        namespace,
        name,
    } = target;
    let question = question(
        remote,
        Target {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        },
    );
    let read = path::parse(question.path()).filter(|read| !read.watch && read.rest.is_empty());
    let read = read
        .filter(|_| path::is_unambiguous(question.path()))
        .ok_or_else(StatusError::no_such_resource)?;
    Ok(WireTarget {
        group: read.group.into_owned(),
        version: read.version.into_owned(),
        resource: read.resource.into_owned(),
        subresource: read.subresource.into_owned(),
        namespace: read.namespace.into_owned(),
        name: read.name.into_owned(),
    })
}

fn question(
    remote: &Remote,
    Target {
        namespace,
        resource,
        name,
        subresource,
        ..
    }: Target<'_>,
) -> Question {
    let within = if namespace.is_empty() {
        ""
    } else {
        "namespaces"
    };
    Question::new(
        &[
            &*remote.root(),
            within,
            namespace,
            resource,
            name,
            subresource,
        ]
        .join("/"),
    )
}

/// The same for the verb, which it reads from method and path.
pub(crate) fn verb_over_http(verb: Verb, target: Target<'_>) -> Result<Verb, StatusError> {
    match (verb, target.name.is_empty()) {
        (Verb::Get | Verb::List, true) => Ok(Verb::List),
        (Verb::Get | Verb::List, false) => Ok(Verb::Get),
        (Verb::Create, _) | (Verb::Update | Verb::Patch | Verb::Delete, false) => Ok(verb),
        (Verb::Watch | Verb::DeleteCollection, true) => Ok(verb),
        _ => Err(StatusError::method_not_allowed()),
    }
}

impl Relay<'_> {
    pub async fn call(self, verb: Verb, body: Body) -> Result<Reply, StatusError> {
        let options = self.options;
        let mut question = self
            .question()?
            .with("resourceVersion", &options.resource_version)
            .with("resourceVersionMatch", &options.resource_version_match)
            .with(
                "limit",
                &if options.limit > 0 {
                    options.limit.to_string()
                } else {
                    String::new()
                },
            )
            .with("continue", &options.continue_token)
            .with("dryRun", if options.dry_run { "All" } else { "" })
            .with("force", if options.force { "true" } else { "" })
            .with("fieldManager", &options.field_manager)
            .with("fieldValidation", &options.field_validation);
        question.body = body;
        question.method = match verb {
            Verb::Get | Verb::List | Verb::Watch => Method::GET,
            Verb::Create => Method::POST,
            Verb::Update => Method::PUT,
            Verb::Patch => Method::PATCH,
            Verb::Delete | Verb::DeleteCollection => Method::DELETE,
        };
        let (code, body) = question.ask(&self.cluster, self.remote).await?;
        Ok(Reply::bytes(code, body))
    }

    pub async fn watch(self) -> Result<BoxStream<'static, WatchResponse>, StatusError> {
        let after = self
            .options
            .send_initial_events
            .is_none()
            .then(|| self.options.resource_version.clone());
        let events =
            aggregation::watch(&self.cluster, self.remote, self.question()?, after).await?;
        let responses = events.map(|event| {
            let event = event.unwrap_or_else(
                |error| json!({ "type": "ERROR", "object": error.status().to_value() }),
            );
            let kind = Type::from_str_name(event.text("type")).unwrap_or(Type::Error);
            WatchResponse {
                events: vec![WatchEvent {
                    r#type: kind.into(),
                    object: event["object"].to_string().into(),
                }],
            }
        });
        Ok(responses.boxed())
    }

    fn question(&self) -> Result<Question, StatusError> {
        // Custom metrics have no fields, but a second selector of their own.
        let second = if self.target.group == "custom.metrics.k8s.io" {
            "metricLabelSelector"
        } else {
            "fieldSelector"
        };
        let mut question = question(self.remote, self.target)
            .with("labelSelector", &self.options.label_selector)
            .with(second, &self.options.field_selector);
        if !self.remote.is_available {
            return Err(StatusError::service_unavailable(
                "the server is currently unable to handle the request",
            ));
        }
        (question.user, question.timeout) = (self.user.clone(), TIMEOUT);
        Ok(question)
    }
}
