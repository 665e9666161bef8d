//! `keelson revert`: an ordinary update by the caller, with an earlier revision from the history.

use clap::Args;
use keelson_formats::terminal::quoted;
use keelson_objects::meta;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::named::Named;
use super::revive;
use super::tenancy::{self, Tenancy};
use super::undelete::{Outcome, Restorer, report};
use crate::error::{Error, Result};
use crate::remote::{self, Remote};

const MANAGER: &str = "keelson-revert";
/// Controllers may write the object's status between the read and the update.
const ATTEMPTS: usize = 10;

/// Set an object back to one of its earlier revisions
#[derive(Args)]
#[group(id = "revert")]
pub struct RevertOptions {
    /// KIND/NAME, such as deployment/web
    object: String,

    /// One of the revisions that `keelson history KIND/NAME` lists
    #[arg(long, value_name = "REVISION")]
    to: u64,

    #[command(flatten)]
    tenancy: tenancy::Options,
}

pub async fn revert(common: &remote::Options, options: &RevertOptions) -> Result<()> {
    remote::split_object(&options.object)?;
    let remote = Remote::connect(common).await?;
    let named = Named::resolve(&remote, &options.object).await?;
    let earlier = remote.get::<Value>(&named.route("history/object", &[("revision", &options.to.to_string())])).await;
    let earlier = earlier
        .map_err(|error| error.hint(format!("`keelson history {}` lists its revisions", quoted(&options.object))))?;
    let namespace = if named.is("", "namespaces") { &named.name } else { &named.namespace };
    Tenancy::new(&remote, &options.tenancy, &earlier, options.to.to_string()).require(namespace).await?;
    let outcome = match update(&remote, &named, &earlier).await? {
        Some(outcome) => outcome,
        None => Restorer::new(&remote, false).restore(&named, earlier).await?,
    };
    report(&[outcome], common.output)
}

/// None: the object does not exist.
async fn update(remote: &Remote, named: &Named, earlier: &Value) -> Result<Option<Outcome>> {
    for _ in 0..ATTEMPTS {
        let present = match named.send(remote, Method::GET, earlier, MANAGER).await? {
            Ok(present) => present,
            Err((StatusCode::NOT_FOUND, _)) => return Ok(None),
            Err((_, error)) => return Err(error),
        };
        let written = match named
            .send(remote, Method::PUT, &revive::as_update(named, earlier.clone(), &present), MANAGER)
            .await?
        {
            Ok(written) => written,
            Err((StatusCode::CONFLICT, _)) => continue,
            Err((StatusCode::UNPROCESSABLE_ENTITY, error)) => {
                return Err(error.hint("if the field cannot be changed, delete the object and run this command again"));
            }
            Err((_, error)) => return Err(error),
        };
        let is_unchanged = meta::resource_version(&written) == meta::resource_version(&present);
        let owner = meta::controller(&written).and_then(|owner| owner["kind"].as_str().zip(owner["name"].as_str()));
        let notes = owner
            .map(|(kind, name)| format!("{kind} {name} controls it, and may change it back"))
            .into_iter()
            .collect();
        let (kind, result) = (meta::kind(&written).to_owned(), if is_unchanged { "unchanged" } else { "reverted" });
        return Ok(Some(Outcome { named: named.clone(), kind, result, notes }));
    }
    Err(Error::new(format!("{} keeps changing", named.shown(meta::kind(earlier)))).hint("run the command again"))
}
