//! Responds to read-only queries about the cluster's machines, on a server.
//!
//! The API server authorizes a query, and has its supervisor run `keelson fleet query`. No query
//! can change a machine.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::machines;
use crate::overview::Overview;
use crate::protocol::{Connection, Inspection, Printed, Request, SMALL};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Query {
    Overview,
    Names,
    Inspect(String, Inspection),
}

pub async fn execute(layout: &Layout, query: Query) -> Result<Value> {
    let cluster = Cluster::demand(layout)?;
    match query {
        Query::Overview => Ok(json!(Overview::collect(layout, &cluster).await?)),
        Query::Names => Ok(machines::all(layout, &cluster)
            .await?
            .into_iter()
            .map(|machine| machine.name)
            .collect()),
        Query::Inspect(name, what) => {
            let machine = machines::named(layout, &cluster, &name).await?;
            Ok(json!(
                machine
                    .call::<Printed>(layout, &Request::Inspect(what))
                    .await?
            ))
        }
    }
}

/// Responds to one query that this machine's API server has passed on.
pub async fn respond(layout: &Layout) -> Result<()> {
    let mut caller = Connection::from_standard_input()?;
    let response = async { execute(layout, caller.receive(SMALL).await?).await }.await;
    caller.respond(response).await
}
