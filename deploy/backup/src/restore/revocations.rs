//! Carries the revocations of the stores that a restore replaces into the restored one, before any API server reads that.

use std::path::PathBuf;

use futures::future::join_all;
use keelson_cli::{Result, output, say};
use keelson_process::identity::revocation::Entry;
use keelson_supervisor::certs::{remembered_revocations, revoked, surviving};
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::files;
use keelson_supervisor::incarnation::{self, Serving, Signed};
use keelson_supervisor::pki::{self, Certificate};

use crate::archive;

/// Merges the backup's list with those of this machine and of the servers that still run. `neighbour` is the same cluster below
/// another root of this machine.
///
/// Returns the file with the merged list, or `None` if the backup's list stays as it is.
pub async fn gather(
    layout: &Layout,
    draft: &Layout,
    backed_up: &Cluster,
    serving: &[Serving],
    neighbour: Option<&Layout>,
) -> Result<Option<PathBuf>> {
    let cluster_id = incarnation::cluster_id(draft)?;
    let mut later = surviving::on_this_machine(layout, &cluster_id)?;
    surviving::merge(&mut later, &of_running_servers(draft, backed_up, serving, neighbour).await?);
    if later.is_empty() {
        return Ok(None);
    }
    // A restore that is cut short after it has set the store aside finds them there.
    remembered_revocations::save(layout, &cluster_id, &later)?;
    let mut list = match surviving::in_snapshot(&draft.root().join(archive::SNAPSHOT)) {
        Ok(list) => list,
        Err(error) => {
            // With a damaged list, the API server accepts no certificate at all.
            output::warn(format_args!("Warning: {error}. Mend the backup's list, and repeat the revocations."));
            return Ok(None);
        }
    };
    let added = surviving::merge(&mut list, &later);
    if added.is_empty() {
        return Ok(None);
    }
    say!("The revocations that came after the backup stay: {}.", added.join(", "));
    discard_revoked_identities(draft, backed_up, &list)?;
    let file = draft.root().join("revoked-certificates.json");
    files::write(&file, &serde_json::to_vec(&list).expect("entries are always JSON"), 0o600)?;
    Ok(Some(file))
}

/// A server that does not tell its list only gets a warning, since it may be the reason for the restore.
async fn of_running_servers(
    draft: &Layout,
    backed_up: &Cluster,
    serving: &[Serving],
    neighbour: Option<&Layout>,
) -> Result<Vec<Entry>> {
    let latest = incarnation::statements(draft)?.last().map_or(0, Signed::incarnation).max(backed_up.incarnation);
    let responses = join_all(serving.iter().map(|it| incarnation::revocations_of(it.server, draft, latest))).await;
    let mut lists = Vec::from_iter(serving.iter().map(|it| it.address.ip().to_string()).zip(responses));
    if let Some(neighbour) = neighbour {
        lists.push((neighbour.root().display().to_string(), revoked::read(neighbour).await.map(|(list, _)| list)));
    }
    let mut entries = Vec::new();
    for (server, list) in lists {
        match list {
            Ok(list) => drop(surviving::merge(&mut entries, &list)),
            Err(error) => output::warn(format_args!(
                "Warning: the server at {server} does not tell its revocations: {error}. They come back when it joins again; \
                 until then, check `keelson certs revoke --list`."
            )),
        }
    }
    Ok(entries)
}

/// Has the server sign those of the backup's certificates anew that the list revokes, such as an administrator's that has leaked.
fn discard_revoked_identities(draft: &Layout, backed_up: &Cluster, list: &[Entry]) -> Result<()> {
    for name in pki::file_names(backed_up) {
        if Certificate::read(draft, &name).is_ok_and(|own| list.iter().any(|entry| own.is_revoked_by(entry))) {
            files::remove(&draft.pki_file(&name, "subject"))?;
        }
    }
    Ok(())
}
