//! pods/eviction: a delete that respects the budget of the pod's application.
//!
//! It is a delete in the API server's own name: who may evict need not be allowed to delete.

pub mod budget;
pub mod surge;
mod volumes;

use std::sync::Arc;

use apiserver_cluster::Cluster;
use apiserver_cluster::handler::Exchange;
use apiserver_cluster::request::{Body, Reply, Request};
use apiserver_registry::Verb;
use apiserver_registry::user::User;
use apiserver_validation::conditions;
use apiserver_validation::conditions::is_ready;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::{GroupResource, Reason, StatusError};
use keelson_objects::{meta, time};
use keelson_volumes::moves::ON_DRAIN;
use serde_json::{Value, json};
use surge::Surge;

/// How often a pod may change between being read and being deleted.
const ATTEMPTS: usize = 20;
const GROUP: &str = "policy";
const BUDGETS: &str = "poddisruptionbudgets";

pub struct Evict;

#[async_trait]
impl Exchange for Evict {
    async fn exchange(
        &self,
        cluster: &Cluster,
        request: &Request,
        mut body: Value,
    ) -> Result<Reply, StatusError> {
        if body.sub("metadata").text("name") != request.name {
            return Err(StatusError::bad_request(
                "name in URL does not match name in Eviction object",
            ));
        }
        let mut warnings = cluster.admit(request, &mut body).await?;
        let eviction = Eviction::new(cluster, request, body.sub("deleteOptions"));
        let mut pod = eviction.pod().await?;
        // `keelson node drain` says `false`, because it sees to the volumes itself.
        if !eviction.request.options.dry_run && meta::annotation(&body, ON_DRAIN) != Some("false") {
            volumes::move_first(cluster, &eviction.request, &pod).await?;
        }
        let note = eviction.surge(&pod, surge::is_requested_by(&body)).await?;
        warnings.extend(note.clone());
        let mut attempts = 0;
        loop {
            attempts += 1;
            match eviction.attempt(&pod).await {
                Err(Held::Changed(_)) if attempts < ATTEMPTS => pod = eviction.pod().await?,
                Err(Held::Changed(error) | Held::Refused(error)) => return Err(error),
                Ok(()) => {
                    return Ok(Reply {
                        warnings,
                        ..super::created_with(note)
                    });
                }
            }
        }
    }
}

/// Why a pod is still there.
enum Held {
    /// It has changed since it was checked, so it is checked again.
    Changed(StatusError),
    Refused(StatusError),
}

impl From<StatusError> for Held {
    fn from(error: StatusError) -> Held {
        Held::Refused(error)
    }
}

struct Eviction<'a> {
    cluster: &'a Cluster,
    /// The request, sent under the API server's own identity.
    request: Request,
    options: Value,
}

impl Eviction<'_> {
    fn new<'a>(cluster: &'a Cluster, request: &Request, options: &Value) -> Eviction<'a> {
        let mut request = request.clone();
        request.user = Arc::new(User::api_server());
        request.options.dry_run |= !options.items("dryRun").is_empty();
        let mut options = if options.is_object() {
            options.clone()
        } else {
            json!({})
        };
        options.put("kind", "DeleteOptions");
        options.put("apiVersion", "v1");
        Eviction {
            cluster,
            request,
            options,
        }
    }

    /// The version on which the client insists.
    fn version(&self) -> &str {
        self.options.sub("preconditions").text("resourceVersion")
    }

    async fn pod(&self) -> Result<Value, StatusError> {
        let Request {
            namespace, name, ..
        } = &self.request;
        let missing = || StatusError::not_found(&GroupResource::new("", "pods"), name);
        self.cluster
            .current("", "pods", namespace, name)
            .await?
            .ok_or_else(missing)?
            .value()
    }

    /// Fails while the pod has to wait for its replacement. Returns why it cannot have one, if that
    /// is so.
    async fn surge(&self, pod: &Value, is_requested: bool) -> Result<Option<String>, StatusError> {
        let Request {
            namespace,
            name,
            kind,
            ..
        } = &self.request;
        let uid = self.options.sub("preconditions").text("uid");
        // A dry run would wait for ever. A precondition that fails is reported by the attempt.
        let applies = !self.request.options.dry_run
            && self.version().is_empty()
            && check(pod, uid, "").is_ok();
        if !applies || !is_ready(pod) || pod.sub("metadata").present("deletionTimestamp") {
            return Ok(None);
        }
        match surge::decide(self.cluster, pod, is_requested) {
            Surge::Proceed => Ok(None),
            Surge::Impossible(why) => Ok(Some(format!(
                "pod {name} is evicted before it is replaced, because {why}"
            ))),
            Surge::Wait(state) => {
                if surge::needs_mark(pod) {
                    let mark = |present: &mut Value| {
                        check(present, meta::uid(pod), "").map(|()| surge::mark(present))
                    };
                    self.cluster
                        .modify(&self.request, kind, namespace, name, mark)
                        .await?;
                }
                Err(surge::too_early(&state))
            }
        }
    }

    async fn attempt(&self, pod: &Value) -> Result<(), Held> {
        let Request {
            namespace, name, ..
        } = &self.request;
        let version = self
            .version()
            .is_empty()
            .then_some(meta::resource_version(pod));
        let is_leaving = pod.sub("metadata").present("deletionTimestamp");
        match pod.sub("status").text("phase") {
            // No loss to anybody.
            "Succeeded" | "Failed" => return Ok(self.delete(None).await?),
            _ if is_leaving => return Ok(self.delete(None).await?),
            "Pending" => {
                return self
                    .delete(version)
                    .await
                    .map_err(|error| self.changed(error));
            }
            _ => {}
        }
        let budgets = self.cluster.snapshot(GROUP, BUDGETS);
        let budgets = budgets
            .iter()
            .flat_map(|all| all.in_namespace(namespace))
            .filter_map(|entry| entry.value().ok());
        let covering: Vec<Value> = budgets
            .filter(|budget| budget::covers(budget, pod))
            .take(2)
            .collect();
        let budget = match covering.as_slice() {
            [] => return Ok(self.delete(None).await?),
            [budget] => budget,
            _ => return Err(ambiguous().into()),
        };
        let budget_name = meta::name(budget);
        if !is_ready(pod) && budget::gives_up_unready(budget) {
            // It may have become ready meanwhile.
            return self
                .delete(version)
                .await
                .map_err(|error| match self.changed(error) {
                    Held::Changed(_) => budget::unsettled(budget_name).into(),
                    refused => refused,
                });
        }
        let Some(kind) = self.cluster.registry().served_resource(GROUP, BUDGETS) else {
            return Err(StatusError::no_such_resource().into());
        };
        let now = time::now_seconds();
        let spend = |budget: &mut Value| budget::spend(budget, name, &now);
        self.cluster
            .modify(&self.request, &kind, namespace, budget_name, spend)
            .await?;
        Ok(self.delete(None).await?)
    }

    /// A conflict with a condition that is not the client's own is a reason to read it again.
    fn changed(&self, error: StatusError) -> Held {
        match error.reason() == Reason::Conflict && self.version().is_empty() {
            true => Held::Changed(error),
            false => Held::Refused(error),
        }
    }

    /// Marks the pod as one that was evicted, and deletes it; with a version, only while it is at
    /// this one.
    async fn delete(&self, version: Option<&str>) -> Result<(), StatusError> {
        let Request {
            namespace,
            name,
            kind,
            ..
        } = &self.request;
        let mut options = self.options.clone();
        let version = version.unwrap_or(self.version()).to_owned();
        let uid = options.sub("preconditions").text("uid").to_owned();
        let now = time::now_seconds();
        if !self.request.options.dry_run {
            let mark = |pod: &mut Value| {
                check(pod, &uid, &version)?;
                conditions::set(pod.object("status"), evicted(), &now);
                Ok(())
            };
            let marked = self
                .cluster
                .modify(&self.request, kind, namespace, name, mark)
                .await?;
            if !version.is_empty() {
                let marked: Value =
                    serde_json::from_slice(&marked).map_err(StatusError::internal)?;
                options
                    .object("preconditions")
                    .put("resourceVersion", meta::resource_version(&marked));
            }
        }
        let mut delete = self.request.clone();
        delete.verb = Verb::Delete;
        delete.subresource.clear();
        delete.body = Body {
            bytes: options.to_string().into(),
            content_type: String::new(),
        };
        // Admission has seen the eviction. A rule against deleting pods is none against draining a
        // node.
        self.cluster.remove(&delete).await
    }
}

fn evicted() -> Value {
    json!({
        "type": "DisruptionTarget", "status": "True",
        "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
    })
}

fn check(pod: &Value, uid: &str, version: &str) -> Result<(), StatusError> {
    let differs = |what: &str, asked: &str, present: &str, meaning: &str| {
        let why = format!(
            "the {what} in the precondition ({asked}) does not match the {what} in record ({present}). {meaning}"
        );
        Err(StatusError::conflict(
            &GroupResource::new("", "Pod"),
            meta::name(pod),
            why,
        ))
    };
    let (present, own) = (meta::uid(pod), meta::resource_version(pod));
    if !uid.is_empty() && uid != present {
        return differs(
            "UID",
            uid,
            present,
            "The object might have been deleted and then recreated",
        );
    }
    if !version.is_empty() && version != own {
        return differs(
            "ResourceVersion",
            version,
            own,
            "The object might have been modified",
        );
    }
    Ok(())
}

fn ambiguous() -> StatusError {
    let mut status = StatusError::internal("").into_status();
    status.reason = Reason::Unknown;
    status.details = None;
    status.message =
        "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.".to_owned();
    status.into()
}
