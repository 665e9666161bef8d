//! A server's X25519 key, for what only servers may read in the store. Encrypted backups hold it,
//! and unencrypted ones do not.

use std::path::PathBuf;

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::files::seal;
use keelson_terminal::{Error, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::workspace;

/// The key of the agreement is random, so deriving from it need not be slow.
const ROUNDS: u32 = 1;

/// A text that one server has sealed for another. Public keys and the sealed text are in hex.
#[derive(Clone, Serialize, Deserialize)]
pub struct Envelope {
    sender: String,
    sealed: String,
}

pub struct ServerKey {
    private: PrivateKey,
    pub public: String,
}

/// Returns the file with this server's key, which outlives a restore on this machine.
pub fn file(layout: &Layout) -> PathBuf {
    workspace::state(layout).join("server.key")
}

/// Returns the file in which an encrypted backup has the key of its server, and where a restore
/// puts it.
pub fn restored_file(layout: &Layout) -> PathBuf {
    layout.configuration().join("backups.key")
}

impl ServerKey {
    pub fn new(bytes: &[u8]) -> Option<ServerKey> {
        let private = PrivateKey::from_private_key(&X25519, bytes).ok()?;
        Some(ServerKey {
            public: hex::encode(private.compute_public_key().ok()?),
            private,
        })
    }

    /// Returns this server's key, and after it the one that a restore has brought. A missing or
    /// damaged key is made anew.
    pub fn load(layout: &Layout) -> Result<Vec<ServerKey>> {
        let (file, _alone) = (
            file(layout),
            files::lock(&workspace::state(layout).join("secret"))?,
        );
        if files::if_intact(&file, keelson_files::read)?
            .and_then(|bytes| ServerKey::new(&bytes))
            .is_none()
        {
            files::write(&file, &rand::random::<[u8; 32]>(), 0o600)?;
        }
        let own = ServerKey::new(&files::read(&file)?)
            .ok_or_else(|| Error::new("cannot make an X25519 key"))?;
        let restored = files::read(&restored_file(layout))
            .ok()
            .and_then(|bytes| ServerKey::new(&bytes));
        Ok([own].into_iter().chain(restored).collect())
    }

    fn shared_with(&self, public: &str) -> Option<String> {
        let other = UnparsedPublicKey::new(&X25519, hex::decode(public).ok()?);
        agreement::agree(&self.private, other, (), |shared| Ok(hex::encode(shared))).ok()
    }

    pub fn seal(&self, recipient: &str, secrets: &impl Serialize) -> Option<Envelope> {
        let (text, mut sealed) = (serde_json::to_vec(secrets).ok()?, Vec::new());
        seal::seal(
            &text[..],
            &mut sealed,
            &self.shared_with(recipient)?,
            ROUNDS,
        )
        .ok()?;
        Some(Envelope {
            sender: self.public.clone(),
            sealed: hex::encode(sealed),
        })
    }

    pub fn open<T: DeserializeOwned>(&self, envelope: &Envelope) -> Option<T> {
        let mut text = Vec::new();
        seal::open(
            &hex::decode(&envelope.sealed).ok()?[..],
            &mut text,
            &self.shared_with(&envelope.sender)?,
        )
        .ok()?;
        serde_json::from_slice(&text).ok()
    }
}
