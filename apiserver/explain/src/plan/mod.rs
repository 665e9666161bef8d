//! `POST /keelson/v1/plan`: what would follow from a drain, the loss of a node, a deletion or an apply. Nothing is written.
//!
//! Each action makes its first changes in a [`World`], which then goes round as the cluster would: the controllers' planners say
//! which pods they create and delete, admission and quotas let those in or not, and the scheduler places them on its snapshot.

mod admission;
mod apply;
mod delete;
mod effects;
mod nodes;
mod pods;
mod workloads;
mod world;

use bytes::Bytes;
use keelson_objects::status::StatusError;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::{Explain, view};
use crate::caller::Caller;
use effects::Effect;
use world::World;

const MOST_APPLIED: usize = 1000;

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
    static TURNS: Semaphore = Semaphore::const_new(1);
    let action: Action =
        serde_json::from_slice(&body).map_err(|error| StatusError::bad_request(format!("this is no plan: {error}")))?;
    let subject = match &action {
        Action::Drain { node, .. } | Action::Lose { node } => {
            caller.get(&*caller.kind("", "nodes")?, "", node).await?.value()?
        }
        Action::Delete { group, resource, namespace, name } => {
            caller.get(&*caller.kind(group, resource)?, namespace, name).await?.value()?
        }
        Action::Apply { objects, .. } if objects.len() > MOST_APPLIED => {
            return Err(StatusError::bad_request(format!("a plan takes at most {MOST_APPLIED} objects")));
        }
        Action::Apply { .. } => Value::Null,
    };
    view::run(&TURNS, (caller, explain.advisers.clone(), runtime.clone()), move |view| {
        let mut world = World::new(view);
        match action {
            Action::Drain { surge, .. } => nodes::drain(&mut world, subject, surge)?,
            Action::Lose { .. } => nodes::lose(&mut world, subject)?,
            Action::Delete { .. } => delete::delete(&mut world, subject)?,
            Action::Apply { namespace, objects } => apply::apply(&mut world, &namespace, objects),
        }
        world.settle()?;
        let effects = world.finish();
        Ok(Report { stuck: effects.iter().any(|effect| effect.stuck), effects, notes: view.notes() })
    })
    .await
}
