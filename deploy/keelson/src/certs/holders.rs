//! Whether a name can have a certificate at all. A revocation of a mistyped name would succeed and
//! shut nobody out.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding};
use keelson_client::ListOptions;
use keelson_machine::cluster::Layout;
use keelson_machine::{api, files};
use keelson_membership::certs::revoked;
use keelson_terminal::{Error, Result, in_time};

pub(super) const NODE: &str = "system:node:";
const TIMEOUT: Duration = Duration::from_secs(5);

/// The users for whom `keelson kubeconfig` has signed a certificate on this server.
fn file(layout: &Layout) -> PathBuf {
    layout.state().join("issued-users.json")
}

fn issued(layout: &Layout) -> BTreeSet<String> {
    files::json(&file(layout)).unwrap_or_default()
}

/// Notes that this server has signed a certificate for the user.
pub fn note_issue(layout: &Layout, user: &str) -> Result<()> {
    let mut users = issued(layout);
    users.insert(user.to_owned());
    files::write(
        &file(layout),
        &serde_json::to_vec(&users).expect("names are always JSON"),
        0o600,
    )
}

/// Fails unless the name was issued here, is a node's, is bound to a role, or is revoked already.
pub(super) async fn require_known(layout: &Layout, name: &str) -> Result<()> {
    let mut known = issued(layout);
    if known.contains(name) {
        return Ok(());
    }
    // A revocation cannot wait for the API. Without that it is stored, and fails as unconfirmed.
    let Ok(of_cluster) = in_time(
        "list the cluster's users",
        TIMEOUT,
        names_in_cluster(layout),
    )
    .await
    else {
        return Ok(());
    };
    known.extend(of_cluster);
    if known.contains(name) {
        return Ok(());
    }
    let advice = match known.iter().find(|other| other.eq_ignore_ascii_case(name)) {
        Some(similar) => format!("did you mean {similar:?}? Otherwise add --force"),
        None => {
            "check the spelling. For a deleted node, or a user whom another server has issued, add --force".to_owned()
        }
    };
    Err(Error::new(format!(
        "nothing was revoked: {name:?} has no role and no Node, and was not issued here"
    ))
    .hint(advice))
}

async fn names_in_cluster(layout: &Layout) -> Result<Vec<String>> {
    let (client, all) = (api::client(layout)?, ListOptions::default());
    let failed = |error| Error::tried("list them", error);
    let of_namespaces = client
        .all::<RoleBinding>()
        .list(&all)
        .await
        .map_err(failed)?
        .items;
    let of_cluster = client
        .all::<ClusterRoleBinding>()
        .list(&all)
        .await
        .map_err(failed)?
        .items;
    let subjects = of_namespaces
        .into_iter()
        .map(|it| it.subjects)
        .chain(of_cluster.into_iter().map(|it| it.subjects));
    let mut names = Vec::from_iter(
        subjects
            .flatten()
            .flatten()
            .filter(|it| it.kind == "User")
            .map(|it| it.name),
    );
    let nodes = client.all::<Node>().list(&all).await.map_err(failed)?.items;
    names.extend(
        nodes
            .into_iter()
            .filter_map(|node| node.metadata.name)
            .map(|node| format!("{NODE}{node}")),
    );
    names.extend(
        revoked::read(layout)
            .await?
            .0
            .into_iter()
            .map(|entry| entry.name),
    );
    Ok(names)
}
