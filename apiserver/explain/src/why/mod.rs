//! `GET /keelson/v1/why`: follows an object's trouble to its cause.
//!
//! A check is a function from typed objects to [`causes`], which have all the wording. It hands on
//! to the objects behind its own through [`Inquiry::follow`]. It does no I/O: what no object says,
//! it gets from [`Components`]. A state that passes by itself, such as an image that is being
//! pulled or a server that has not opened its port yet, is not a cause.
//!
//! What no check explains is reported as a [symptom](symptoms), with what was ruled out. The
//! [`timeline`] adds what changed before it.

mod admission;
mod backups;
mod between_nodes;
mod causes;
mod changes;
mod dependencies;
mod finding;
mod generic;
mod inquiry;
mod network;
mod nodes;
mod overview;
mod pods;
mod prelude;
mod pressure;
mod recorded;
mod routes;
mod snapshots;
mod sources;
mod storage;
mod symptoms;
mod terminating;
#[cfg(test)]
#[path = "../../tests/causes/mod.rs"]
mod tests;
mod timeline;
mod triage;
mod workloads;

use admission::{denials, webhooks};
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_cluster::turns::Turns;
use finding::{Finding, Problem};
use inquiry::Inquiry;
use keelson_objects::status::StatusError;
use serde::Serialize;
use sources::Sources;
use tokio::runtime::Handle;

use crate::Explain;
use crate::model::{Any, Meta, Object};
use crate::objects::{GATEWAY_API, RBAC, Ref, WEBHOOKS, counted};
use crate::view::components::{Components, Live};
use crate::view::{self, Visible};

const MAX_CAUSES: usize = 200;
/// Other components are asked about the first so many causes.
const WITH_EVIDENCE: usize = 3;
/// The history is searched for the first so many.
const WITH_CHANGES: usize = 10;

#[derive(Serialize)]
pub struct Report {
    /// What was asked about, unless that is everything.
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<Ref>,
    state: String,
    /// There is no cause.
    healthy: bool,
    /// Whether the NetworkPolicies let the connection pass that was asked about.
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed: Option<bool>,
    causes: Vec<Problem>,
    warnings: Vec<backups::Warning>,
    notes: Vec<String>,
}

#[keelson_process::boxed]
pub async fn why(
    caller: Caller,
    explain: &Explain,
    runtime: &Handle,
    parameters: Parameters,
) -> Result<Report, StatusError> {
    static TURNS: Turns = Turns::new(4);
    let turn = TURNS.take(&caller.user).await;
    let json = match parameters.get("resource") {
        "" => None,
        _ => Some(parameters.object(&caller).await?.1.to_json()),
    };
    let history = explain.history.clone();
    view::run(
        turn,
        (caller, explain.advisers.clone(), runtime.clone()),
        move |view| {
            let object = json.map(|json| {
                Any::parse(json).ok_or_else(|| StatusError::internal("the metadata is invalid"))
            });
            report(
                view,
                &Live::new(view, history),
                object.transpose()?.as_deref(),
                &parameters,
            )
        },
    )
    .await
}

fn report(
    view: &Visible,
    components: &dyn Components,
    object: Option<&Meta>,
    parameters: &Parameters,
) -> Result<Report, StatusError> {
    let (namespace, is_direct) = match object {
        None => (overview::scope(view, parameters)?, false),
        Some(object) if object.group_and_kind() == ("", "Namespace") => (&*object.name, false),
        Some(object) => (&*object.namespace, true),
    };
    let inquiry = Inquiry::new(
        Sources::new(view, components, namespace),
        is_direct,
        diagnose,
    );
    let (mut finding, allowed) = match (object, parameters.get("to")) {
        (None, _) => (overview::within(&inquiry, namespace), None),
        (Some(object), "") => {
            let own = inquiry
                .follow(object)
                .and(webhooks::of_object(&inquiry, object));
            (own.and(overview::touching(&inquiry, object)), None)
        }
        (Some(object), _) => network::connection::between(&inquiry, object, parameters)?,
    };
    between_nodes::add_to(&inquiry, object, &mut finding.problems);
    let backups = if allowed.is_none() {
        backups::check(&inquiry, object, namespace)
    } else {
        Default::default()
    };
    finding.problems.extend(backups.problems);
    let mut causes = finding::merged(
        view,
        nodes::store(&inquiry, object.is_none())
            .into_iter()
            .chain(finding.problems),
    );
    if object.is_none() {
        // A workload's symptom may follow from any cause in the list. That of a node or of the
        // store does not.
        causes.sort_by_key(|problem| problem.is_symptom() && !problem.object.namespace.is_empty());
        causes = finding::grouped(view, causes);
    }
    if causes.len() > MAX_CAUSES {
        view.note(format!(
            "{} more are not shown.",
            counted(causes.len() - MAX_CAUSES, "cause")
        ));
        causes.truncate(MAX_CAUSES);
    }
    if let Some(object) = object {
        causes
            .iter_mut()
            .take(WITH_EVIDENCE)
            .for_each(|problem| pods::add_evidence(&inquiry, problem));
        symptoms::ask_machines(&inquiry, object, &mut causes);
    }
    let told = changes::add_to(&inquiry, causes.iter_mut().take(WITH_CHANGES));
    for problem in causes.iter_mut().take(WITH_CHANGES) {
        symptoms::rule_out_nodes(&inquiry, problem);
        // An overview has room for one change, which would pass for the cause in the place of the
        // object's own.
        if object.is_some() || !problem.details.iter().any(causes::Detail::is_change) {
            timeline::add_to(&inquiry, problem, &told);
        }
    }
    let (object, healthy) = (object.map(Meta::to_ref), causes.is_empty());
    Ok(Report {
        object,
        state: finding.state,
        healthy,
        allowed,
        causes,
        warnings: backups.warnings,
        notes: view.notes(),
    })
}

/// Returns `None` if the object does not have the form of its kind.
fn diagnose(inquiry: &Inquiry, object: &Meta) -> Option<Finding> {
    if object.is_leaving() {
        return terminating::object(inquiry, object);
    }
    let mut finding = match object.group_and_kind() {
        ("", "Pod") => pods::pod(inquiry, &object.read()?),
        ("apps", "Deployment") => workloads::deployment(inquiry, &object.read()?),
        ("apps", "ReplicaSet" | "StatefulSet" | "DaemonSet") => {
            workloads::set(inquiry, &object.read()?)
        }
        ("", "ReplicationController") => workloads::set(inquiry, &object.read()?),
        ("batch", "Job") => workloads::batch::job(inquiry, &object.read()?),
        ("batch", "CronJob") => workloads::batch::cron_job(inquiry, &object.read()?),
        ("autoscaling", "HorizontalPodAutoscaler") => {
            workloads::autoscalers::autoscaler(inquiry, &object.read()?)
        }
        ("", "Service") => network::service(inquiry, &object.read()?),
        ("networking.k8s.io", "NetworkPolicy") => {
            network::policies::network_policy(inquiry, &object.read()?)
        }
        ("networking.k8s.io", "Ingress") => routes::ingress(inquiry, &object.read()?),
        (GATEWAY_API, _) => routes::gateway_api(
            inquiry,
            &object.read()?,
            generic::custom(inquiry, &object.read()?),
        ),
        (RBAC, "RoleBinding" | "ClusterRoleBinding") => denials::binding(inquiry, &object.read()?),
        ("", "ServiceAccount") => Finding::new(
            "exists",
            denials::of_account(inquiry, object.to_ref(), |_| true),
        ),
        (group, kind) if group == WEBHOOKS[0].0 && kind.ends_with("WebhookConfiguration") => {
            webhooks::configuration(inquiry, &object.read()?)
        }
        ("", "ConfigMap" | "Secret") => Finding::fine("exists"),
        ("", "PersistentVolumeClaim") => storage::claim(inquiry, &object.read()?),
        ("", "PersistentVolume") => storage::volume(inquiry, &object.read()?),
        (keelson_volumes::storage::snapshots::GROUP, "VolumeSnapshot") => {
            snapshots::snapshot(&object.read()?)
        }
        ("", "Node") => nodes::node(inquiry, &object.read()?),
        ("policy", "PodDisruptionBudget") => nodes::budget(inquiry, &object.read()?),
        ("", "Namespace") => Finding::new(
            "is active",
            overview::within(inquiry, &object.name).problems,
        ),
        _ => generic::custom(inquiry, &object.read()?),
    };
    if inquiry.is_direct() && !inquiry.has_crossed() {
        finding
            .problems
            .splice(..0, changes::conflicts(inquiry, Some(object)));
        finding
            .problems
            .extend(generic::unknown_fields(inquiry, object));
        finding
            .problems
            .extend(generic::warnings(inquiry, object, &finding.problems));
    }
    Some(finding)
}
