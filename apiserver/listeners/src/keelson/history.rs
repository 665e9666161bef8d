//! The routes below `/keelson/v1/history`.

use std::sync::Arc;

use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_history::{History, changes, deleted, forget, past, peers};
use keelson_objects::status::StatusError;

use crate::gate::Gate;
use crate::messages::message;
use crate::messages::message::{Build, Head, Response, json};
use crate::table::{HISTORY_FILE, History as Route};

pub(crate) fn of(gate: &Gate) -> Result<&Arc<History>, StatusError> {
    let advice = "it needs --history-dir, and a --history-max-age above 0";
    gate.history.as_ref().ok_or_else(|| {
        StatusError::bad_request(format!("this API server keeps no history: {advice}"))
    })
}

pub(crate) async fn respond(
    route: Route,
    gate: &Gate,
    caller: &Caller,
    head: &Head,
    parameters: &Parameters,
) -> Result<Response, StatusError> {
    let (history, cluster) = (of(gate)?, &caller.cluster);
    match route {
        Route::Changes => json(&changes::list(history, caller, parameters).await?),
        Route::Moment => json(
            &past::Past::at(history, cluster, parameters.get("at"))
                .await?
                .describe(),
        ),
        Route::Object => json(&deleted::revision(history, caller, parameters).await?),
        Route::Deleted => {
            let chunks = deleted::last(history, caller, parameters).await?;
            Ok(message::ok()
                .content_type("application/json")
                .streaming(chunks))
        }
        Route::Forget => json(&forget::request(history, caller, parameters).await?),
        Route::Files => json(&peers::list(history, cluster, &caller.user).await?),
        Route::File => {
            let start = head.path().strip_prefix(HISTORY_FILE).unwrap_or_default();
            Ok(message::ok().streaming(peers::file(history, &caller.user, start)?))
        }
    }
}
