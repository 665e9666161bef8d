//! The list of revoked certificates: one key of the store, outside of what the API serves.
//!
//! API servers read it every second (apiserver/core/src/authentication/revocation.rs).

use keelson_cli::{Error, Result};
use keelson_process::identity::revocation::{Entry, STORE_KEY};

use crate::cluster::Layout;
use crate::pki::Certificate;
use crate::store::key;

/// With names of a usual length, this many fit into one value of the store.
const MAX_ENTRIES: usize = 5000;
const ATTEMPTS: usize = 5;

/// With the revision at which the list was stored.
pub async fn read(layout: &Layout) -> Result<(Vec<Entry>, i64)> {
    let what = "read the list of revoked certificates";
    let Some((json, revision)) = key::get(layout, STORE_KEY, what).await? else { return Ok((Vec::new(), 0)) };
    Ok((serde_json::from_slice(&json).map_err(|error| Error::tried(what, error))?, revision))
}

/// Whether a certificate, in DER form, is revoked.
pub async fn covers(layout: &Layout, der: &[u8]) -> Result<bool> {
    let certificate = Certificate::of_der(der).ok_or_else(|| Error::new("the certificate cannot be read"))?;
    Ok(read(layout).await?.0.iter().any(|entry| certificate.is_revoked_by(entry)))
}

/// Fails if a certificate, in DER form, is revoked.
pub async fn refuse(layout: &Layout, der: &[u8]) -> Result<()> {
    if !covers(layout, der).await? {
        return Ok(());
    }
    let name = Certificate::of_der(der).unwrap_or_default().name;
    Err(Error::new(format!("the certificate of {name} has been revoked")).hint("join again with a new token"))
}

/// Whether an API server has rejected a call because the caller's certificate is revoked. All releases use these words.
pub fn is_rejection(error: &keelson_client::Error) -> bool {
    error.to_string().contains("has been revoked")
}

/// Edits the list by compare-and-swap. No API server may have read it yet when this returns.
pub async fn change(layout: &Layout, edit: impl Fn(&mut Vec<Entry>) -> Result<()>) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let (mut entries, revision) = read(layout).await?;
        let before = entries.len();
        edit(&mut entries)?;
        if entries.len() > MAX_ENTRIES.max(before) {
            return Err(Error::new(format!("the list of revoked certificates is full: it has {MAX_ENTRIES} entries"))
                .hint("see `keelson certs revoke --list`, and --undo those whose certificates have expired"));
        }
        if write(layout, &entries, revision).await? {
            return Ok(());
        }
    }
    Err(Error::new("another command is changing the list of revoked certificates").hint("type the command again"))
}

/// False: the list has changed since `revision`.
async fn write(layout: &Layout, entries: &[Entry], revision: i64) -> Result<bool> {
    let value = serde_json::to_vec(entries).expect("entries are always JSON");
    Ok(key::swap(layout, STORE_KEY, "write the list of revoked certificates", value, revision).await?.is_some())
}
