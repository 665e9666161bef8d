//! What a restore makes sure of before it changes anything: that the source can be read, and that
//! the copy has room and quota.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use keelson_client::storage::class_of_claim;
use keelson_client::{Client, ListOptions};
use keelson_formats::quantity::Quantity;
use keelson_machine::cluster::Layout;
use keelson_machine::requests::retried;
use keelson_terminal::output::size;
use keelson_terminal::{Error, Result};
use keelson_volumes::copier::Size;
use reqwest::Method;
use serde_json::{Value, json};

use super::options::Options;
use super::plan;
use crate::objects::Objects;
use crate::volumes::{Record, pushed};

/// Reads all of `path` in a copy, and returns the room that it takes.
pub async fn read_source(
    objects: &Objects<'_>,
    record: &Record,
    path: &str,
    options: &Options,
) -> Result<Size> {
    let survey = record
        .survey(objects, path)
        .await
        .map_err(|error| Error::tried(format!("read {}", record.title()), error))?;
    if survey.damage.count == 0 || options.allow_partial {
        return Ok(survey.size);
    }
    Err(Error::new(format!(
        "{} path(s) of {} are damaged in the backup",
        survey.damage.count,
        record.title()
    ))
    .listing(survey.damage.lines())
    .hint("restore it from another backup, or add --allow-partial to get all other files"))
}

/// `room` is `None` if the node does not tell.
pub fn require_room(node: &str, needed: Size, room: Option<Size>) -> Result<()> {
    let Some(room) = room.filter(|room| !needed.fits(*room)) else {
        return Ok(());
    };
    let (has, needs) = match needed.bytes > room.bytes {
        true => (size(room.bytes), size(needed.bytes)),
        false => (format!("{} files", room.inodes), needed.inodes.to_string()),
    };
    Err(Error::new(format!(
        "the node {node} has room for {has} beside its reserve, and the restore needs {needs}"
    )))
}

/// Fails if a quota or a policy would reject the claim. With `replaces`, an equal claim is deleted
/// first.
pub async fn require_admission(
    layout: &Layout,
    client: &Client,
    claim: &PersistentVolumeClaim,
    replaces: bool,
) -> Result<()> {
    let (namespace, remote) = (
        claim.metadata.namespace.as_deref().unwrap_or_default(),
        pushed::connect(layout).await?,
    );
    let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims?dryRun=All");
    let Err(error) = remote
        .call::<Value>(Method::POST, &path, Some(&json!(claim)))
        .await
    else {
        return Ok(());
    };
    // These are upstream's texts. A quota's rejection has no reason of its own, and comes after all
    // other checks but that of the name.
    let is_own_doing = ["already exists", "exceeded quota"]
        .iter()
        .any(|text| error.to_string().contains(text));
    if replaces && is_own_doing {
        let (quotas, all) = (
            client.namespaced::<ResourceQuota>(namespace),
            ListOptions::default(),
        );
        let quotas = retried("list the quotas", async || quotas.list(&all).await)
            .await?
            .items;
        if !quotas
            .iter()
            .any(|quota| is_exceeded(quota, class_of_claim(claim).unwrap_or_default()))
        {
            return Ok(());
        }
    }
    Err(Error::tried(
        format!(
            "create the claim {namespace}/{}",
            plan::name(&claim.metadata)
        ),
        error,
    )
    .hint("nothing was changed: remove the cause, and type the command again"))
}

/// Returns true if the claims that exist are beyond the quota already, so that one of this class
/// could not be created again.
fn is_exceeded(quota: &ResourceQuota, class: &str) -> bool {
    let status = json!(quota.status);
    let amount = |list: &str, resource: &str| {
        Some(Quantity::from_value(&status[list][resource]).ok()?.value())
    };
    let resources = ["requests.storage", "persistentvolumeclaims"];
    let prefixes = [
        "",
        "count/",
        &format!("{class}.storageclass.storage.k8s.io/"),
    ];
    let mut names = prefixes
        .iter()
        .flat_map(|prefix| resources.map(|resource| format!("{prefix}{resource}")));
    names.any(|name| {
        amount("used", &name)
            .zip(amount("hard", &name))
            .is_some_and(|(used, hard)| used > hard)
    })
}
