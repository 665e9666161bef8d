//! The one request pipeline: authorize, limit, decode, admit, default, validate, store, answer.
//!
//! Authentication needs what only a door knows (certificates, headers), so a door asks the authenticator and puts the
//! user into the [`Request`]; everything after that happens in [`Pipeline::handle`], the same for REST and gRPC.

pub mod admission;
mod apply;
mod codec;
mod collection;
mod create;
mod delete;
mod delete_options;
mod guard;
mod limits;
mod metadata;
mod modify;
mod ownership;
mod patch;
mod read;
pub(crate) mod refused;
mod replicas;
mod requests;
mod rounds;
mod scale;
mod trace;
mod translated;
mod update;
mod validation;
mod versions;
mod write;

use std::{ops::Deref, sync::Arc, time::Instant};

use keelson_objects::{
    names, selector,
    status::{GroupResource, StatusError},
};

pub use admission::{Attributes, Chain, Company, Operation, Plugin};
pub use codec::{BODY_LIMIT, DEPTH_LIMIT, PATCH_TYPES, conform, place_of};
pub use limits::Limits;

use crate::{
    authorization::{self, Decision},
    cluster::{Cluster, Ground},
    metrics::Metrics,
    registry::{Action, Kind, Verb},
    user::User,
};
pub use crate::{
    query::Options,
    request::{Answer, Body, Content, LeaderGuard, Request},
};

pub struct Pipeline {
    pub ground: Ground,
    pub admission: Chain,
    pub limits: Limits,
    pub metrics: Metrics,
}

/// The registry, the cache and what else it stands on are the pipeline's own.
impl Deref for Pipeline {
    type Target = Ground;

    fn deref(&self) -> &Ground {
        &self.ground
    }
}

impl Pipeline {
    pub fn cluster(self: &Arc<Pipeline>) -> Cluster {
        Cluster(self.clone())
    }

    /// One request of a known user, from authorization to the answer.
    pub async fn handle(self: &Arc<Pipeline>, request: Request) -> Result<Answer, StatusError> {
        let since = Instant::now();
        let answer = self.try_handle(&request).await;
        let code = answer.as_ref().map_or_else(StatusError::code, |answer| answer.code);
        self.metrics.answered(request.verb, code, since.elapsed().as_secs_f64());
        answer
    }

    async fn try_handle(self: &Arc<Pipeline>, request: &Request) -> Result<Answer, StatusError> {
        self.authorize_verb(request, request.verb).await?;
        ownership::check_options(request)?;
        let _slot = self.limits.enter(request.verb).await?;
        let mut answer = match trace::span(request) {
            Some(span) => tracing::Instrument::instrument(self.dispatch(request), span).await,
            None => self.dispatch(request).await,
        }?;
        answer.warnings.extend(request.kind.deprecation.as_deref().map(str::to_owned));
        Ok(answer)
    }

    /// May the user do this, by the rights that the cache knows?
    pub fn authorize(&self, request: &Request) -> Result<(), StatusError> {
        self.permit_verb(request, request.verb)
    }

    /// Before a request is refused, the cache hears of the rights that were given a moment ago. `verb` is the request's own, unless
    /// it comes to more than it says.
    pub(crate) async fn authorize_verb(&self, request: &Request, verb: Verb) -> Result<(), StatusError> {
        match self.permit_verb(request, verb) {
            Err(_) if self.cache.caught_up(&self.store).await.is_ok() => self.permit_verb(request, verb),
            decided => decided,
        }
    }

    fn permit_verb(&self, request: &Request, verb: Verb) -> Result<(), StatusError> {
        // Who selects one object by its name asks for that object only.
        let selected = match verb {
            Verb::List | Verb::Watch | Verb::DeleteCollection if request.name.is_empty() => {
                selected_name(&request.options.field_selector)
            }
            _ => None,
        };
        // A namespace is in itself: a Role there may allow it.
        let is_namespace = request.kind.group.is_empty() && request.kind.resource == "namespaces";
        let attributes = authorization::Attributes {
            user: &request.user,
            verb: verb.name(),
            group: &request.kind.group,
            resource: &request.kind.resource,
            subresource: &request.subresource,
            namespace: if is_namespace && verb != Verb::Create { &request.name } else { &request.namespace },
            name: selected.as_deref().unwrap_or(&request.name),
            path: "",
        };
        self.permit(&attributes)
    }

    /// May the user do this with a path that is no resource?
    pub fn authorize_path(&self, user: &User, method: &str, path: &str) -> Result<(), StatusError> {
        let attributes = authorization::Attributes {
            user,
            verb: method,
            group: "",
            resource: "",
            subresource: "",
            namespace: "",
            name: "",
            path,
        };
        self.permit(&attributes)
    }

    /// Asks the authorizer; a denial is a Status in upstream's words.
    pub fn permit(&self, attributes: &authorization::Attributes<'_>) -> Result<(), StatusError> {
        match self.authorizer.authorize(attributes) {
            Decision::Allowed | Decision::AllowedBy(_) => Ok(()),
            Decision::Denied(reason) => {
                let why = authorization::denial(attributes, &reason);
                let resource = GroupResource::new(attributes.group, attributes.resource);
                Err(StatusError::forbidden(&resource, attributes.name, why))
            }
        }
    }

    /// Writes are boxed: a future is as large as its largest branch, and is copied at every level on its way to the door.
    async fn dispatch(self: &Arc<Pipeline>, request: &Request) -> Result<Answer, StatusError> {
        if let Some(translation) = &request.kind.translation {
            return Box::pin(self.translate(request, translation)).await;
        }
        if !request.subresource.is_empty() {
            return Box::pin(self.dispatch_subresource(request)).await;
        }
        if !request.kind.allows(request.verb) {
            return Err(not_supported(&request.kind, request.verb));
        }
        if let Some(exchange) = &request.kind.answered_by {
            let (object, warnings) = match request.verb {
                Verb::Create => self.decode_object(request)?,
                _ => Default::default(),
            };
            let answer = exchange.exchange(&self.cluster(), request, object).await?;
            return Ok(Answer { warnings, ..answer });
        }
        match request.verb {
            Verb::Get => self.get(request).await,
            Verb::List => self.list(request).await,
            Verb::Watch => self.watch(request).await,
            Verb::Create => Box::pin(self.create(request)).await,
            Verb::Update => Box::pin(self.update(request)).await,
            Verb::Patch => Box::pin(self.patch(request)).await,
            Verb::Delete => Box::pin(self.delete(request)).await,
            Verb::DeleteCollection => Box::pin(self.delete_collection(request)).await,
        }
    }

    async fn dispatch_subresource(self: &Arc<Pipeline>, request: &Request) -> Result<Answer, StatusError> {
        let kind = &request.kind;
        let Some(subresource) = kind.find_subresource(&request.subresource) else {
            return Err(StatusError::no_such_resource());
        };
        if !subresource.verbs.contains(&request.verb) {
            return Err(not_supported(kind, request.verb));
        }
        match (&subresource.action, request.verb) {
            (Action::Status | Action::Variant(_), Verb::Get) => self.get(request).await,
            (Action::Status | Action::Variant(_), Verb::Update) => self.update(request).await,
            (Action::Status | Action::Variant(_), Verb::Patch) => self.patch(request).await,
            (Action::Scale(paths), _) => self.scale(request, &paths.fields()).await,
            (Action::CustomScale(fields), _) => self.scale(request, fields).await,
            (Action::Exchange(exchange), _) => {
                let body = match request.verb {
                    Verb::Get => serde_json::Value::Null,
                    _ => self.decode_exchange(request, subresource)?,
                };
                exchange.exchange(&self.cluster(), request, body).await
            }
            (Action::Connect(_), _) => Err(StatusError::bad_request(format!(
                "{} of {} is served by the REST door only",
                subresource.name, kind.resource
            ))),
            (Action::Status | Action::Variant(_), _) => Err(not_supported(kind, request.verb)),
        }
    }
}

/// The name in `metadata.name=x`, if the selector insists on one.
fn selected_name(field_selector: &str) -> Option<String> {
    if !field_selector.contains("metadata.name") {
        return None;
    }
    let selector = selector::field::parse(field_selector).ok()?;
    let name = selector.required("metadata.name")?;
    names::path_segment(name).is_empty().then(|| name.to_owned())
}

fn not_supported(kind: &Kind, verb: Verb) -> StatusError {
    StatusError::method_not_supported(&kind.as_group_resource(), verb.name())
}
