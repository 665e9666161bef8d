//! Carries the revocations of the stores that a restore replaces into the restored one, before any
//! API server reads that.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::pki::Certificate;
use keelson_machine::{files, pki};
use keelson_membership::certs::{revoked, surviving};
use keelson_membership::incarnation;
use keelson_membership::incarnation::Serving;
use keelson_process::identity::revocation::Entry;
use keelson_terminal::{Result, say};

use crate::archive;

/// Collects the revocations of this machine and of those that still run, for the supervisor to add
/// to the restored store. `neighbour` is the same cluster below another root of this machine.
pub async fn gather(
    layout: &Layout,
    draft: &Layout,
    backed_up: &Cluster,
    serving: &[Serving],
    neighbour: Option<&Layout>,
) -> Result<()> {
    let (cluster_id, snapshot) = (
        incarnation::cluster_id(draft)?,
        draft.root().join(archive::SNAPSHOT),
    );
    let mut later = surviving::on_this_machine(layout, &cluster_id)?;
    surviving::merge(
        &mut later,
        &surviving::on_other_machines(draft, backed_up, serving, Some(&snapshot)).await?,
    );
    if let Some(neighbour) = neighbour {
        match revoked::read(neighbour).await {
            Ok((list, _)) => drop(surviving::merge(&mut later, &list)),
            Err(error) => {
                surviving::warn_of_silence(&neighbour.root().display().to_string(), &error)
            }
        }
    }
    if later.is_empty() {
        return Ok(());
    }
    surviving::set_pending(layout, &cluster_id, &later)?;
    // A damaged list is reported when the cluster starts.
    let added = surviving::merge(
        &mut surviving::in_snapshot(&snapshot).unwrap_or_default(),
        &later,
    );
    if !added.is_empty() {
        say!(
            "The revocations that came after the backup stay: {}.",
            added.join(", ")
        );
    }
    discard_revoked_identities(draft, backed_up, &later)
}

/// Has the server sign those of the backup's certificates anew that the list revokes, such as an
/// administrator's that has leaked.
fn discard_revoked_identities(draft: &Layout, backed_up: &Cluster, list: &[Entry]) -> Result<()> {
    for name in pki::file_names(backed_up) {
        if Certificate::read(draft, &name)
            .is_ok_and(|own| list.iter().any(|entry| own.is_revoked_by(entry)))
        {
            files::remove(&draft.pki_file(&name, "subject"))?;
        }
    }
    Ok(())
}
