//! Keelson's own API below `/keelson/v1/`. Its requests have passed the gate like any other, which
//! lets every authenticated user in: the handlers authorize each object that they read, through
//! [`Caller`].

mod control_plane;
mod history;
mod machines;
pub(crate) mod past;

use std::sync::Arc;

use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_handlers::images::{self, Operation};
use apiserver_registry::user::User;
use hyper::body::Incoming;
use keelson_objects::status::StatusError;

use super::gate::Gate;
use super::table::Keelson;
use crate::messages::body;
use crate::messages::message::{Build as _, Head, Response, json, ok};

pub(super) async fn respond(
    route: Keelson,
    gate: &Gate,
    user: &Arc<User>,
    head: &Head,
    payload: Option<&mut Incoming>,
) -> Result<Response, StatusError> {
    let caller = Caller {
        cluster: gate.pipeline.cluster(),
        user: user.clone(),
    };
    // Wait for the cache, because a client that has just changed an object or a role expects to see
    // the result.
    caller.cluster.caught_up().await?;
    let parameters = Parameters::parse(head.query());
    match route {
        Keelson::Trace => {
            json(&apiserver_explain::trace(&caller, &gate.explain, &parameters).await?)
        }
        Keelson::Spans => {
            json(&apiserver_explain::spans(&caller, &gate.explain, &parameters).await?)
        }
        Keelson::Why => {
            json(&apiserver_explain::why(caller, &gate.explain, &gate.runtime, parameters).await?)
        }
        Keelson::Flows => {
            json(&apiserver_explain::flows(caller, &gate.explain, &gate.runtime, parameters).await?)
        }
        Keelson::Backups => json(
            &apiserver_explain::backups(caller, &gate.explain, &gate.runtime, parameters).await?,
        ),
        Keelson::Observed => json(&apiserver_explain::observed(&caller)?),
        Keelson::Plan => {
            let payload = payload
                .ok_or_else(|| StatusError::internal("the route has no budget for a body"))?;
            let body = body::read(head, payload).await?;
            json(&apiserver_explain::plan(caller, &gate.explain, &gate.runtime, body).await?)
        }
        Keelson::History(route) => {
            crate::keelson::history::respond(route, gate, &caller, head, &parameters).await
        }
        Keelson::Images(operation) => {
            let body = match payload {
                Some(payload) => body::read(head, payload).await?,
                None => bytes::Bytes::new(),
            };
            let media_type = if operation == Operation::Read {
                "application/octet-stream"
            } else {
                "application/json"
            };
            Ok(ok()
                .content_type(media_type)
                .bytes(images::respond(operation, &caller, &parameters, body).await?))
        }
        Keelson::Machines => json(&machines::query(&caller, &parameters).await?),
        Keelson::Servers => json(&crate::keelson::control_plane::describe(&caller).await?),
    }
}
