//! The list of revoked certificates: one key of the store, outside of what the API serves.
//!
//! API servers read it every second (apiserver/auth/src/authentication/revocation.rs).

use keelson_machine::cluster::Layout;
use keelson_machine::pki::Certificate;
use keelson_machine::store::{Access, key};
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use keelson_terminal::{Error, Result};

use super::revocation_files::RevocationFile;
use crate::incarnation;

/// The common name of the certificates by which a command checks that the API servers have read its
/// change.
pub const CANARY: &str = "keelson:revocation-canary";
/// With names of a usual length, this many fit into one value of the store.
const MAX_ENTRIES: usize = 5000;
const ATTEMPTS: usize = 5;

/// With the revision at which the list was stored.
pub async fn read(layout: &Layout) -> Result<(Vec<Entry>, i64)> {
    read_from(&Access::own(layout)?).await
}

/// Does what [`read`] does, in any store.
pub(super) async fn read_from(access: &Access) -> Result<(Vec<Entry>, i64)> {
    let what = "read the list of revoked certificates";
    let Some((json, revision)) = key::get_from(access, STORE_KEY, what, false).await? else {
        return Ok((Vec::new(), 0));
    };
    Ok((
        serde_json::from_slice(&json).map_err(|error| Error::tried(what, error))?,
        revision,
    ))
}

/// Whether a certificate, in DER form, is revoked.
pub async fn covers(layout: &Layout, der: &[u8]) -> Result<bool> {
    let certificate =
        Certificate::of_der(der).ok_or_else(|| Error::new("the certificate cannot be read"))?;
    Ok(read(layout)
        .await?
        .0
        .iter()
        .any(|entry| certificate.is_revoked_by(entry)))
}

/// Fails if a certificate, in DER form, is revoked.
pub async fn refuse(layout: &Layout, der: &[u8]) -> Result<()> {
    if !covers(layout, der).await? {
        return Ok(());
    }
    let name = Certificate::of_der(der).unwrap_or_default().name;
    Err(
        Error::new(format!("the certificate of {name} has been revoked"))
            .hint("join again with a new token"),
    )
}

/// Edits the list by compare-and-swap. No API server may have read it yet when this returns.
pub async fn change(layout: &Layout, edit: impl Fn(&mut Vec<Entry>) -> Result<()>) -> Result<()> {
    keep_copy(layout, &change_in(&Access::own(layout)?, edit).await?);
    Ok(())
}

/// Saves the list on this machine. A failure is only logged, since a full disk must not keep a
/// revocation from being confirmed.
pub(super) fn keep_copy(layout: &Layout, entries: &[Entry]) {
    let saved = incarnation::cluster_id(layout)
        .and_then(|id| RevocationFile::LastSeen.save(layout, &id, entries));
    if let Err(error) = saved {
        tracing::warn!(%error, "cannot keep a copy of the list of revoked certificates");
    }
}

/// Edits the list of any store, and returns it as it was written.
pub(super) async fn change_in(
    access: &Access,
    edit: impl Fn(&mut Vec<Entry>) -> Result<()>,
) -> Result<Vec<Entry>> {
    for _ in 0..ATTEMPTS {
        let (mut entries, revision) = read_from(access).await?;
        let before = entries.len();
        edit(&mut entries)?;
        if entries.len() > MAX_ENTRIES.max(before) {
            return Err(Error::new(format!("the list of revoked certificates is full: it has {MAX_ENTRIES} entries"))
                .hint("see `keelson certs revoke --list`, and --undo those whose certificates have expired"));
        }
        if write(access, &entries, revision).await? {
            return Ok(entries);
        }
    }
    Err(
        Error::new("another command is changing the list of revoked certificates")
            .hint("type the command again"),
    )
}

/// False: the list has changed since `revision`.
async fn write(access: &Access, entries: &[Entry], revision: i64) -> Result<bool> {
    let value = serde_json::to_vec(entries).expect("entries are always JSON");
    Ok(key::swap_in(
        access,
        STORE_KEY,
        "write the list of revoked certificates",
        value,
        revision,
    )
    .await?
    .is_some())
}
