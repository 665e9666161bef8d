//! `GET /keelson/v1/backups`: the state of each PersistentVolumeClaim's backups, for whoever may
//! list the claims.

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_cluster::turns::Turns;
use keelson_objects::status::StatusError;
use keelson_volumes::backups::ClaimReport;
use serde::Serialize;
use tokio::runtime::Handle;

use crate::objects::CLAIMS;
use crate::{Explain, view};

#[derive(Serialize)]
pub struct Report {
    claims: Vec<ClaimReport>,
}

#[keelson_process::boxed]
pub async fn backups(
    caller: Caller,
    explain: &Explain,
    runtime: &Handle,
    parameters: Parameters,
) -> Result<Report, StatusError> {
    static TURNS: Turns = Turns::new(2);
    let turn = TURNS.take(&caller.user).await;
    view::run(
        turn,
        (caller, explain.advisers.clone(), runtime.clone()),
        move |view| {
            let namespace = parameters.get("namespace");
            view.require(RequestInfo::list(CLAIMS.0, CLAIMS.1, namespace))?;
            let claims = view.entries(CLAIMS, namespace);
            Ok(Report {
                claims: claims
                    .iter()
                    .filter_map(|claim| view.backup_of(claim))
                    .collect(),
            })
        },
    )
    .await
}
