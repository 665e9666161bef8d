//! The list of revoked certificates, which `keelson` writes and API servers read, and the serial
//! numbers that it relies on.
//!
//! The list is one key of the store and no object, so no role can change it, and backups have it.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The key of the store that holds the entries as a JSON array. It lies outside of what the API
/// serves.
pub const STORE_KEY: &str = "/keelson/revoked-certificates";

/// Certificates are backdated, so their validity does not say when they were issued, which a
/// revocation by name needs to know. The cluster's signers put it into the serial number: this
/// mark, the milliseconds since the epoch in 8 bytes, and 8 random bytes.
const SERIAL_MARK: &[u8] = b"KLS";

/// One revocation, which covers certificates of one common name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// The certificate's common name.
    pub name: String,
    /// The time of the revocation, in milliseconds since the epoch.
    pub revoked_at: i64,
    /// If set, the name's certificates for this key are revoked. Otherwise all that were issued
    /// until `revoked_at` are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_sha256: Option<String>,
}

impl Entry {
    /// Returns true if this entry revokes the certificate. `issued_at` is in milliseconds since the
    /// epoch, and the key's hash in hex.
    pub fn covers(&self, name: &str, key_sha256: &str, issued_at: i64) -> bool {
        self.name == name
            && self
                .key_sha256
                .as_ref()
                .map_or(issued_at <= self.revoked_at, |key| key == key_sha256)
    }
}

/// Builds the serial number for a new certificate from a marker, the current time and the random
/// bytes.
pub fn serial_number(random: [u8; 8]) -> Vec<u8> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_millis() as i64);
    [SERIAL_MARK, &now.to_be_bytes(), &random].concat()
}

/// Reads the time of issue from a serial number, in milliseconds since the epoch. Returns `None` if
/// the number holds no time, as with other signers and earlier releases.
pub fn issued_at(serial_number: &[u8]) -> Option<i64> {
    let (time, random) = serial_number
        .strip_prefix(SERIAL_MARK)?
        .split_first_chunk()?;
    (random.len() == 8).then(|| i64::from_be_bytes(*time))
}
