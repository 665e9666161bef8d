//! `GET /keelson/v1/why`: follows an object's trouble to its cause.
//!
//! Each file reads what the components have recorded about some kinds: status, conditions and events. It hands on to the objects
//! behind them through [`Inquiry::follow`]. A state that passes by itself, such as an image being pulled, is not a cause.
//! What no status says comes from the [`sources`], and is read in [`observed`], [`changes`] and [`stale`].

mod backups;
mod balance;
mod batch;
mod certificates;
mod changes;
mod claims;
mod commands;
mod configuration;
mod connection;
mod containers;
mod environment;
mod finding;
mod inquiry;
mod logs;
mod mounts;
mod network;
mod node;
mod observed;
mod other;
mod overview;
mod pod;
mod policies;
mod ports;
mod processes;
mod pulls;
mod references;
mod rejection;
mod routes;
mod sources;
mod stale;
mod standbys;
mod storage;
mod store;
mod terminating;
mod unknown;
mod uses;
mod values;
mod warnings;
mod workloads;

use std::time::Duration;

use apiserver_core::turns::Turns;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_questions::PodKey;
use keelson_questions::scheduler::{Question, Verdicts};
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Handle;

use super::Explain;
use super::advisers::Adviser;
use super::objects::{NODES, PODS, Ref, counted, group_and_kind, is_leaving, node_of};
use super::view::{self, View, agent};
use crate::caller::{Caller, Parameters};
use finding::{Cause, Evidence, Finding, merged};
use inquiry::Inquiry;
use observed::{denials, responses, webhooks};
use sources::Sources;

const MAX_CAUSES: usize = 200;
const MAX_AFFECTED: usize = 100;
/// Other components are asked about the first so many causes.
const WITH_EVIDENCE: usize = 3;
/// The history is searched for the first so many.
const WITH_CHANGES: usize = 10;
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);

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
    causes: Vec<Cause>,
    notes: Vec<String>,
}

pub async fn why(
    caller: Caller,
    explain: &Explain,
    runtime: &Handle,
    parameters: Parameters,
) -> Result<Report, StatusError> {
    static TURNS: Turns = Turns::new(4);
    let turn = TURNS.take(&caller.user).await;
    let object = match parameters.get("resource") {
        "" => None,
        _ => Some(parameters.object(&caller).await?.1.value()?),
    };
    let history = explain.history.clone();
    view::run(turn, (caller, explain.advisers.clone(), runtime.clone()), move |view| {
        let (namespace, is_direct) = match &object {
            None => (overview::scope(view, &parameters)?, false),
            Some(object) if group_and_kind(object) == ("", "Namespace") => (meta::name(object), false),
            Some(object) => (meta::namespace(object), true),
        };
        let inquiry = Inquiry::new(view, Sources::new(view, history, namespace), is_direct, diagnose);
        let (finding, allowed) = match (&object, parameters.get("to")) {
            (None, _) => (overview::within(&inquiry, namespace), None),
            (Some(object), "") => {
                let mut finding = inquiry.follow(object);
                finding.causes.extend(webhooks::of_object(&inquiry, object));
                (finding, None)
            }
            (Some(object), _) => connection::between(&inquiry, object, &parameters)?,
        };
        let of_store = store::causes(view, object.is_none());
        let mut causes =
            merged(of_store.into_iter().chain(of_paths(view, object.as_ref())).chain(finding.causes).collect());
        if causes.len() > MAX_CAUSES {
            view.note(format!("{} more are not shown.", counted(causes.len() - MAX_CAUSES, "cause")));
            causes.truncate(MAX_CAUSES);
        }
        for (index, cause) in causes.iter_mut().enumerate() {
            cause.affected = std::mem::take(&mut cause.affected).into_iter().take(MAX_AFFECTED).collect();
            if object.is_some() && index < WITH_EVIDENCE {
                gather(view, cause);
            }
        }
        changes::add_to(&inquiry, causes.iter_mut().take(WITH_CHANGES));
        let (object, healthy) = (object.as_ref().map(Ref::of), causes.is_empty());
        Ok(Report { object, state: finding.state, healthy, allowed, causes, notes: view.notes() })
    })
    .await
}

fn of_paths(view: &View, object: Option<&Value>) -> Vec<Cause> {
    let (nodes, is_pod) = match object.map(|object| (group_and_kind(object), object)) {
        None => (Vec::new(), false),
        Some((("", "Node"), node)) => (vec![meta::name(node)], false),
        Some((("", "Pod"), pod)) if !node_of(pod).is_empty() => (vec![node_of(pod)], true),
        Some(_) => return Vec::new(),
    };
    let faults = view::paths::faults(view, &nodes).into_iter().filter(|fault| !is_pod || fault.is_pod_network());
    let causes = faults.map(|fault| {
        let cause = Cause::new(fault.reason(), Ref::new("Node", "", fault.node()), fault.message(), fault.next());
        fault.details().into_iter().fold(cause.keyed(fault.message()), Cause::detail)
    });
    causes.collect()
}

fn diagnose(inquiry: &Inquiry, object: &Value) -> Finding {
    if is_leaving(object) {
        return terminating::object(inquiry, object);
    }
    let mut finding = by_kind(inquiry, object);
    if inquiry.is_direct && !inquiry.has_crossed() {
        finding.causes.splice(..0, changes::conflicts(inquiry, Some(object)));
        finding.causes.extend(unknown::of(inquiry, object));
        finding.causes.extend(warnings::of(inquiry, object, &finding.causes));
    }
    finding
}

/// Adds what the gateway has responded for an Ingress or a route.
fn with_responses(inquiry: &Inquiry, route: &Value, mut finding: Finding) -> Finding {
    finding.causes.extend(responses::of_route(inquiry, route, !finding.causes.is_empty()));
    finding
}

fn by_kind(inquiry: &Inquiry, object: &Value) -> Finding {
    match group_and_kind(object) {
        ("", "Pod") => pod::pod(inquiry, object),
        ("apps", "Deployment") => workloads::deployment(inquiry, object),
        ("apps", "ReplicaSet" | "StatefulSet" | "DaemonSet") | ("", "ReplicationController") => {
            workloads::set(inquiry, object)
        }
        ("batch", "Job") => batch::job(inquiry, object),
        ("batch", "CronJob") => batch::cron_job(inquiry, object),
        ("", "Service") => {
            let mut finding = claims::of_service(object, network::service(inquiry, object));
            finding.causes.extend(observed::to_service(inquiry, object));
            finding
        }
        ("networking.k8s.io", "Ingress") => {
            with_responses(inquiry, object, claims::of_ingress(inquiry, object, routes::ingress(inquiry, object)))
        }
        (routes::GATEWAY_API, _) => {
            let mut finding = other::by_conditions(inquiry, object);
            for next in [routes::of_parents, routes::of_backend_references] {
                if finding.causes.is_empty() {
                    finding.causes = next(inquiry, object);
                }
            }
            if meta::kind(object).ends_with("Route") { with_responses(inquiry, object, finding) } else { finding }
        }
        ("networking.k8s.io", "NetworkPolicy") => policies::network_policy(inquiry, object),
        ("rbac.authorization.k8s.io", "RoleBinding" | "ClusterRoleBinding") => references::binding(inquiry, object),
        ("admissionregistration.k8s.io", kind) if kind.ends_with("WebhookConfiguration") => {
            references::webhook_configuration(inquiry, object)
        }
        ("", "ConfigMap" | "Secret") => references::configuration(inquiry, object),
        ("", "ServiceAccount") => Finding::new("exists", denials::of_account(inquiry, object)),
        ("", "PersistentVolumeClaim") => storage::claim(inquiry, object),
        ("", "PersistentVolume") => storage::volume(inquiry, object),
        ("", "Node") => node::node(inquiry, object),
        ("policy", "PodDisruptionBudget") => node::budget(inquiry, object),
        ("autoscaling", "HorizontalPodAutoscaler") => other::autoscaler(inquiry, object),
        ("", "Namespace") => overview::namespace(inquiry, object),
        _ => other::by_conditions(inquiry, object),
    }
}

fn gather(view: &View, cause: &mut Cause) {
    match cause.evidence.take() {
        Some(Evidence::Log { pod, container, previous }) => {
            cause.log = agent::last_lines(view, &pod, &container, previous).unwrap_or_default();
            if cause.reason == "Crashed" {
                logs::interpret(cause, &pod, &container);
            }
        }
        // What is free on a node tells of everybody's pods.
        Some(Evidence::Nodes(Ref { namespace, name, .. })) if view.may_list(NODES, "") && view.may_list(PODS, "") => {
            match view.ask::<Verdicts>(
                Adviser::Scheduler,
                &Question::Unfit(PodKey { namespace, name }),
                SCHEDULER_TIMEOUT,
            ) {
                Ok(Verdicts { nodes, omitted }) => {
                    cause.details.extend(nodes.iter().map(|verdict| format!("{}: {}", verdict.node, verdict.reason)));
                    cause.details.extend((omitted > 0).then(|| format!("and {}", counted(omitted, "more node"))));
                    if let Some(closest) = nodes.into_iter().find(|verdict| !verdict.change.is_empty()) {
                        cause.next = closest.change;
                    }
                }
                Err(error) => view.note(format!("No details for each node: {}.", error.status().message)),
            }
        }
        _ => {}
    }
}
