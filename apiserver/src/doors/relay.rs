//! Calls at the gRPC door that an extension API server answers: they go on as HTTP, in the caller's name.
//!
//! A leader's guard does not reach there, since it is a condition on this cluster's store.

use std::{sync::Arc, time::Duration};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::Method;
use keelson_objects::status::StatusError;
use keelson_wire::api::{CallRequest, Options, Target, WatchEvent, WatchRequest, WatchResponse, watch_event::Type};
use serde_json::json;

use super::{aggregated, path};
use crate::aggregation::{self, Question, Remote};
use crate::fields::Fields;
use crate::pipeline::{Answer, Body, Pipeline};
use crate::registry::Verb;
use crate::user::User;

const PATIENCE: Duration = Duration::from_secs(30);

pub(super) struct Relay<'a> {
    pub pipeline: &'a Arc<Pipeline>,
    pub remote: Arc<Remote>,
    pub user: Arc<User>,
}

impl Relay<'_> {
    pub async fn call(&self, verb: Verb, call: CallRequest) -> Result<Answer, StatusError> {
        let options = call.options.unwrap_or_default();
        let mut question = self
            .question(verb, &call.target.unwrap_or_default(), &options)?
            .with("resourceVersion", &options.resource_version)
            .with("resourceVersionMatch", &options.resource_version_match)
            .with("limit", &if options.limit > 0 { options.limit.to_string() } else { String::new() })
            .with("continue", &options.continue_token)
            .with("dryRun", if options.dry_run { "All" } else { "" })
            .with("force", if options.force { "true" } else { "" })
            .with("fieldManager", &options.field_manager)
            .with("fieldValidation", &options.field_validation);
        question.body = Body { bytes: call.body, content_type: call.content_type };
        let (code, body) = question.ask(&self.pipeline.cluster(), &self.remote).await?;
        Ok(Answer::bytes(code, body))
    }

    pub async fn watch(&self, watch: WatchRequest) -> BoxStream<'static, WatchResponse> {
        let opened = async {
            let options = watch.options.unwrap_or_default();
            let list = self.question(Verb::Watch, &watch.target.unwrap_or_default(), &options)?;
            let after = (!watch.send_initial_events).then_some(options.resource_version);
            aggregation::watch(&self.pipeline.cluster(), &self.remote, list, after).await
        };
        let events = opened.await.unwrap_or_else(|error| stream::iter([Err(error)]).boxed());
        let responses = events.map(|event| {
            let event = event.unwrap_or_else(|error| json!({ "type": "ERROR", "object": error.status().to_value() }));
            let kind = Type::from_str_name(event.text("type")).unwrap_or(Type::Error);
            WatchResponse {
                events: vec![WatchEvent { r#type: kind.into(), object: event["object"].to_string().into() }],
            }
        });
        responses.boxed()
    }

    fn question(&self, verb: Verb, target: &Target, options: &Options) -> Result<Question, StatusError> {
        let Target { namespace, resource, name, subresource, .. } = target;
        let within = if namespace.is_empty() { "" } else { "namespaces" };
        // Custom metrics have no fields, but a second selector of their own.
        let second = if target.group == "custom.metrics.k8s.io" { "metricLabelSelector" } else { "fieldSelector" };
        let mut question =
            Question::new(&[&*self.remote.root(), within, namespace, resource, name, subresource].join("/"))
                .with("labelSelector", &options.label_selector)
                .with(second, &options.field_selector);
        // What is judged is the path as the other server will read it.
        let asked = path::parse(question.path()).ok_or_else(StatusError::no_such_resource)?;
        let (method, verb) = match (verb, asked.name.is_empty()) {
            (Verb::Watch, _) => (Method::GET, verb),
            (Verb::Get | Verb::List, true) => (Method::GET, Verb::List),
            (Verb::Get | Verb::List, false) => (Method::GET, Verb::Get),
            (Verb::Create, _) => (Method::POST, verb),
            (Verb::Update, false) => (Method::PUT, verb),
            (Verb::Patch, false) => (Method::PATCH, verb),
            (Verb::Delete, false) | (Verb::DeleteCollection, true) => (Method::DELETE, verb),
            _ => return Err(StatusError::method_not_allowed()),
        };
        aggregated::permit(self.pipeline, &self.user, verb.name(), &asked)?;
        if !self.remote.is_available {
            return Err(StatusError::service_unavailable("the server is currently unable to handle the request"));
        }
        (question.user, question.method, question.patience) = (self.user.clone(), method, PATIENCE);
        Ok(question)
    }
}
