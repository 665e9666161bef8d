//! A key of the store by which the servers agree on something secret.
//!
//! It lies outside of what the API serves. It is sealed with a secret that all servers share, so
//! that a snapshot of the store gives nothing away.

use keelson_terminal::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::key;
use crate::cluster::Layout;
use crate::files::seal;

pub struct SealedKey<'a> {
    pub key: &'a str,
    /// For error messages.
    pub what: &'static str,
}

impl SealedKey<'_> {
    /// With the revision at which it was stored, or 0.
    pub async fn read<Value: DeserializeOwned>(
        &self,
        layout: &Layout,
        secret: &str,
    ) -> Result<(Option<Value>, i64)> {
        let what = &format!("read {} from the store", self.what);
        let Some((sealed, revision)) = key::get(layout, self.key, what).await? else {
            return Ok((None, 0));
        };
        let mut text = Vec::new();
        seal::open(&sealed[..], &mut text, secret).map_err(|error| Error::tried(what, error))?;
        Ok((
            Some(serde_json::from_slice(&text).map_err(|error| Error::tried(what, error))?),
            revision,
        ))
    }

    /// Returns the new revision. None: somebody else has written it since `revision`.
    pub async fn write(
        &self,
        layout: &Layout,
        secret: &str,
        value: &impl Serialize,
        revision: i64,
    ) -> Result<Option<i64>> {
        let what = &format!("write {} to the store", self.what);
        let (text, mut sealed) = (
            serde_json::to_vec(value).map_err(|error| Error::tried(what, error))?,
            Vec::new(),
        );
        seal::seal(&text[..], &mut sealed, secret, 1).map_err(|error| Error::tried(what, error))?;
        key::swap(layout, self.key, what, sealed, revision).await
    }
}
