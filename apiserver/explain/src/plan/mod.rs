//! `POST /keelson/v1/plan`: what would follow from a drain, the loss of a node, a deletion or an apply. Nothing is written.
//!
//! Each action makes its first changes in a [`World`], which then goes round as the cluster would: the controllers' planners say
//! which pods they create and delete, admission and quotas let those in or not, and the scheduler places them on its snapshot.

mod admission;
mod apply;
mod configuration;
mod delete;
mod effects;
mod nodes;
mod pods;
mod quorum;
mod references;
mod standbys;
mod webhooks;
mod workloads;
mod world;

use apiserver_core::turns::Turns;
use bytes::Bytes;
use keelson_objects::schema::{Limits, parse_json};
use keelson_objects::status::StatusError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::runtime::Handle;

use super::Explain;
use super::view::{self, View};
use crate::caller::Caller;
use effects::Effect;
use world::World;

const MAX_APPLIED: usize = 1000;

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase", deny_unknown_fields)]
enum Action {
    Drain {
        node: String,
        #[serde(default)]
        surge: bool,
    },
    Lose {
        node: String,
    },
    Delete {
        #[serde(default)]
        group: String,
        resource: String,
        #[serde(default)]
        namespace: String,
        name: String,
    },
    Apply {
        /// For objects that name none.
        namespace: String,
        objects: Vec<Value>,
    },
}

#[derive(Serialize)]
pub struct Report {
    /// One of the effects is.
    stuck: bool,
    effects: Vec<Effect>,
    notes: Vec<String>,
}

pub async fn plan(caller: Caller, explain: &Explain, runtime: &Handle, body: Bytes) -> Result<Report, StatusError> {
    /// The scheduler keeps one simulation.
    static TURNS: Turns = Turns::new(1);
    let turn = TURNS.take(&caller.user).await;
    view::run(turn, (caller, explain.advisers.clone(), runtime.clone()), move |view| {
        let action = read(view, &body)?;
        let subject = subject(view, &action)?;
        let mut world = World::new(view);
        match action {
            Action::Drain { surge, .. } => nodes::drain(&mut world, subject, surge)?,
            Action::Lose { .. } => nodes::lose(&mut world, subject)?,
            Action::Delete { .. } => delete::delete(&mut world, subject)?,
            Action::Apply { namespace, objects } => apply::apply(&mut world, &namespace, objects)?,
        }
        world.settle()?;
        world.report_waiting_rollouts()?;
        let effects = world.finish();
        Ok(Report { stuck: effects.iter().any(|effect| effect.stuck), effects, notes: view.notes() })
    })
    .await
}

fn read(view: &View, body: &[u8]) -> Result<Action, StatusError> {
    let no_plan = |error: &dyn std::fmt::Display| StatusError::bad_request(format!("this is no plan: {error}"));
    // Two levels lie above each object.
    let limits = Limits { depth: Limits::default().depth + 2, ..Limits::default() };
    let parsed = parse_json(body, &limits).map_err(|error| no_plan(&error))?.value;
    view.memory.take(&parsed, 1)?;
    serde_json::from_value(parsed).map_err(|error| no_plan(&error))
}

/// The object that the action names, if it names one.
fn subject(view: &View, action: &Action) -> Result<Value, StatusError> {
    let (group, resource, namespace, name) = match action {
        Action::Drain { node, .. } | Action::Lose { node } => ("", "nodes", "", node),
        Action::Delete { group, resource, namespace, name } => (&**group, &**resource, &**namespace, name),
        Action::Apply { objects, .. } if objects.len() > MAX_APPLIED => {
            return Err(StatusError::bad_request(format!("a plan takes at most {MAX_APPLIED} objects")));
        }
        Action::Apply { .. } => return Ok(Value::Null),
    };
    let kind = view.kind((group, resource))?;
    view.stored(&kind, namespace, name)?.ok_or_else(|| StatusError::not_found(&kind.as_group_resource(), name))
}
