//! `GET /keelson/v1/why`: follows an object's trouble to its cause.
//!
//! Each file reads what the components have recorded about some kinds: status, conditions and events. It hands on to the objects
//! behind them through [`Inquiry::follow`]. A state that passes by itself, such as an image being pulled, is not a cause.

mod backups;
mod batch;
mod claims;
mod configuration;
mod connection;
mod containers;
mod finding;
mod inquiry;
mod network;
mod node;
mod other;
mod overview;
mod pod;
mod rejection;
mod storage;
mod store;
mod terminating;
mod workloads;

use std::time::Duration;

use apiserver_core::turns::Turns;
use keelson_objects::status::StatusError;
use keelson_questions::PodKey;
use keelson_questions::scheduler::{Question, Verdicts};
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Handle;

use super::Explain;
use super::advisers::Adviser;
use super::objects::{NODES, PODS, Ref, counted, group_and_kind, is_leaving};
use super::view::{self, View, agent};
use crate::caller::{Caller, Parameters};
use finding::{Cause, Evidence, Finding, merged};
use inquiry::Inquiry;

const MOST_CAUSES: usize = 200;
const MOST_AFFECTED: usize = 100;
/// Other components are asked about the first so many causes.
const WITH_EVIDENCE: usize = 3;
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
    view::run(turn, (caller, explain.advisers.clone(), runtime.clone()), move |view| {
        let inquiry = Inquiry::new(view, diagnose);
        let (finding, allowed) = match (&object, parameters.get("to")) {
            (None, _) => (overview::everything(&inquiry, &parameters)?, None),
            (Some(object), "") => (inquiry.follow(object), None),
            (Some(object), _) => connection::between(&inquiry, object, &parameters)?,
        };
        let of_store = store::causes(view, object.is_none());
        let mut causes = merged(of_store.into_iter().chain(finding.causes).collect());
        if causes.len() > MOST_CAUSES {
            view.note(format!("{} more are not shown.", counted(causes.len() - MOST_CAUSES, "cause")));
            causes.truncate(MOST_CAUSES);
        }
        for (index, cause) in causes.iter_mut().enumerate() {
            cause.affected = std::mem::take(&mut cause.affected).into_iter().take(MOST_AFFECTED).collect();
            if object.is_some() && index < WITH_EVIDENCE {
                gather(view, cause);
            }
        }
        let (object, healthy) = (object.as_ref().map(Ref::of), causes.is_empty());
        Ok(Report { object, state: finding.state, healthy, allowed, causes, notes: view.notes() })
    })
    .await
}

fn diagnose(inquiry: &Inquiry, object: &Value) -> Finding {
    if is_leaving(object) {
        return terminating::object(inquiry, object);
    }
    match group_and_kind(object) {
        ("", "Pod") => pod::pod(inquiry, object),
        ("apps", "Deployment") => workloads::deployment(inquiry, object),
        ("apps", "ReplicaSet" | "StatefulSet" | "DaemonSet") | ("", "ReplicationController") => {
            workloads::set(inquiry, object)
        }
        ("batch", "Job") => batch::job(inquiry, object),
        ("batch", "CronJob") => batch::cron_job(inquiry, object),
        ("", "Service") => claims::of_service(object, network::service(inquiry, object)),
        ("networking.k8s.io", "Ingress") => claims::of_ingress(inquiry, object, network::ingress(inquiry, object)),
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
