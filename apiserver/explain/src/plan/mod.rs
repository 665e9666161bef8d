//! `POST /keelson/v1/plan`: what would follow from a drain, the loss of a node, a deletion or an
//! apply. Nothing is written.
//!
//! Each action makes its first changes in a [`World`], which then goes round as the cluster would:
//! the controllers' planners say which pods they create and delete, admission and quotas let those
//! in or not, and the scheduler places them on its snapshot.

mod admission;
mod apply;
mod configuration;
mod delete;
mod effects;
mod losses;
mod nodes;
mod pods;
mod quorum;
mod references;
mod standbys;
mod webhooks;
mod workloads;
mod world;

use apiserver_cluster::caller::Caller;
use apiserver_cluster::turns::Turns;
use bytes::Bytes;
use effects::Effect;
use keelson_formats::json::{Limits, parse_json};
use keelson_objects::status::StatusError;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use world::World;

use super::Explain;
use super::view::{self, View};

const MAX_OBJECTS: usize = 1000;

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase", deny_unknown_fields)]
enum Action {
    Drain(nodes::Drain),
    Lose { node: String },
    Delete(delete::Delete),
    Apply(apply::Apply),
}

#[derive(Serialize)]
pub struct Report {
    /// One of the effects is.
    stuck: bool,
    effects: Vec<Effect>,
    notes: Vec<String>,
}

#[keelson_process::boxed]
pub async fn plan(
    caller: Caller,
    explain: &Explain,
    runtime: &Handle,
    body: Bytes,
) -> Result<Report, StatusError> {
    /// The scheduler keeps one simulation.
    static TURNS: Turns = Turns::new(1);
    let turn = TURNS.take(&caller.user).await;
    view::run(
        turn,
        (caller, explain.advisers.clone(), runtime.clone()),
        move |view| {
            let mut world = World::new(view);
            match read(view, &body)? {
                Action::Drain(options) => nodes::drain(&mut world, options)?,
                Action::Lose { node } => nodes::lose(&mut world, &node)?,
                Action::Delete(options) if options.others.len() < MAX_OBJECTS => {
                    delete::delete(&mut world, options)?
                }
                Action::Apply(options) if options.objects.len() <= MAX_OBJECTS => {
                    apply::apply(&mut world, options)?
                }
                _ => {
                    return Err(StatusError::bad_request(format!(
                        "a plan takes at most {MAX_OBJECTS} objects"
                    )));
                }
            }
            world.settle()?;
            world.report_waiting_rollouts()?;
            let effects = world.finish();
            Ok(Report {
                stuck: effects.iter().any(|effect| effect.stuck),
                effects,
                notes: view.notes(),
            })
        },
    )
    .await
}

fn read(view: &View, body: &[u8]) -> Result<Action, StatusError> {
    let no_plan = |error: &dyn std::fmt::Display| {
        StatusError::bad_request(format!("this is no plan: {error}"))
    };
    // Two levels lie above each object.
    let limits = Limits {
        depth: Limits::default().depth + 2,
        ..Limits::default()
    };
    let parsed = parse_json(body, &limits)
        .map_err(|error| no_plan(&error))?
        .value;
    view.memory.take(&parsed, 1)?;
    serde_json::from_value(parsed).map_err(|error| no_plan(&error))
}
