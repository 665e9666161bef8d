//! The cluster's keys and the steps by which they change, without I/O.
//!
//! Every step is safe while some servers have taken it and others have not: a key is added for
//! reading before anybody writes with it, and is dropped only when nothing needs it any more.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Where the store keeps them.
pub const SECRETS: &str = "/registry/secrets/";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Keyring {
    /// Rises with every step. Of two keyrings, the higher one counts.
    pub generation: u64,
    pub encryption: Encryption,
    /// None: never rotated, so `sa.key` and `sa.pub` are as they were made.
    pub signing: Option<Signing>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "state")]
pub enum Encryption {
    #[default]
    Off,
    /// `next` decrypts and does not encrypt yet.
    Added {
        current: Option<EncryptionKey>,
        next: EncryptionKey,
    },
    /// `current` encrypts, and Secrets are still to be rewritten.
    Switched {
        current: EncryptionKey,
        former: Option<EncryptionKey>,
    },
    /// All Secrets are under `current`, and the store's files still hold earlier copies.
    Rewritten {
        current: EncryptionKey,
    },
    On {
        current: EncryptionKey,
    },
}

/// As an EncryptionConfiguration has it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionKey {
    pub name: String,
    secret: String,
}

/// All keys are in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Signing {
    /// The cluster's first signing key, which goes on sealing what the servers agree on in the
    /// store.
    pub sealing_secret: String,
    pub current: SigningKey,
    /// It verifies and does not sign yet.
    pub next: Option<SigningKey>,
    /// Public keys that still verify, the newest first.
    pub former: Vec<String>,
    /// When `current` began to sign, in Unix seconds.
    pub switched_at: i64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningKey {
    pub private: String,
    pub public: String,
}

impl Keyring {
    /// Whether releases from before `keelson keys` would misread the store or the key files.
    pub fn is_in_use(&self) -> bool {
        self.encryption != Encryption::Off || self.signing.is_some()
    }
}

impl EncryptionKey {
    pub fn generate() -> EncryptionKey {
        let name = format!(
            "{}-{:08x}",
            jiff::Timestamp::now().strftime("%F"),
            rand::random::<u32>()
        );
        EncryptionKey {
            name,
            secret: STANDARD.encode(rand::random::<[u8; 32]>()),
        }
    }

    /// How the values begin that it has encrypted.
    pub fn prefix(&self) -> String {
        format!("k8s:enc:secretbox:v1:{}:", self.name)
    }
}

impl Encryption {
    /// The key that encrypts, and another one that decrypts.
    pub fn keys(&self) -> (Option<&EncryptionKey>, Option<&EncryptionKey>) {
        match self {
            Encryption::Off => (None, None),
            Encryption::Added { current, next } => (current.as_ref(), Some(next)),
            Encryption::Switched { current, former } => (Some(current), former.as_ref()),
            Encryption::Rewritten { current } | Encryption::On { current } => (Some(current), None),
        }
    }

    pub fn is_changing(&self) -> bool {
        !matches!(self, Encryption::Off | Encryption::On { .. })
    }

    /// The next step. From `Off` and `On` it begins a change to a new key.
    pub fn advanced(self) -> Encryption {
        match self {
            Encryption::Off => Encryption::Added {
                current: None,
                next: EncryptionKey::generate(),
            },
            Encryption::On { current } => Encryption::Added {
                current: Some(current),
                next: EncryptionKey::generate(),
            },
            Encryption::Added { current, next } => Encryption::Switched {
                current: next,
                former: current,
            },
            Encryption::Switched { current, .. } => Encryption::Rewritten { current },
            Encryption::Rewritten { current } => Encryption::On { current },
        }
    }

    /// The API server's EncryptionConfiguration. Secretbox, because unlike an AES-GCM key its key
    /// does not wear out with the number of writes. `identity` stays, so that a store snapshot from
    /// before the encryption can be restored.
    pub fn configuration(&self) -> String {
        let (writing, reading) = self.keys();
        let keys: Vec<&EncryptionKey> = writing.into_iter().chain(reading).collect();
        let mut providers = vec![json!({ "identity": {} })];
        if !keys.is_empty() {
            providers.insert(
                usize::from(writing.is_none()),
                json!({ "secretbox": { "keys": keys } }),
            );
        }
        let configuration = json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{ "resources": ["secrets"], "providers": providers }],
        });
        format!("{configuration:#}\n")
    }
}

impl SigningKey {
    pub fn generate() -> Result<SigningKey> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| Error::tried("make a signing key", error))?;
        Ok(SigningKey {
            private: key.serialize_pem(),
            public: key.public_key_pem(),
        })
    }
}

impl Signing {
    /// Returns the signing keys of a cluster that has had only this private key so far.
    pub fn first(private: String) -> Result<Signing> {
        let public = rcgen::KeyPair::from_pem(&private)
            .map_err(|error| Error::tried("use sa.key", error))?;
        let current = SigningKey {
            private: private.clone(),
            public: public.public_key_pem(),
        };
        Ok(Signing {
            sealing_secret: private,
            current,
            next: None,
            former: Vec::new(),
            switched_at: 0,
        })
    }

    /// `next` signs from `now` on.
    pub fn switch(&mut self, now: i64) {
        if let Some(next) = self.next.take() {
            self.former
                .insert(0, std::mem::replace(&mut self.current, next).public);
            self.switched_at = now;
        }
    }

    /// What `sa.pub` holds. The key that signs comes first.
    pub fn public_keys(&self) -> String {
        let own = [&self.current]
            .into_iter()
            .chain(&self.next)
            .map(|key| &key.public);
        own.chain(&self.former).map(String::as_str).collect()
    }
}

/// `k8s:enc:PROVIDER:VERSION:NAME:`
pub fn prefix_of(value: &[u8]) -> String {
    let parts = value
        .split_inclusive(|byte| *byte == b':')
        .take(if value.starts_with(b"k8s:enc:") { 5 } else { 0 });
    parts.map(|part| part.escape_ascii().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// The names of the providers' keys as the API server sees them; the first one writes.
    fn names(state: &Encryption) -> Vec<String> {
        let configuration: Value = serde_json::from_str(&state.configuration()).expect("JSON");
        let of = |provider: &Value| match provider["secretbox"]["keys"].as_array() {
            Some(keys) => keys.iter().map(|key| key["name"].to_string()).collect(),
            None => vec!["identity".to_owned()],
        };
        configuration["resources"][0]["providers"]
            .as_array()
            .expect("a list")
            .iter()
            .flat_map(of)
            .collect()
    }

    #[test]
    fn servers_that_are_one_step_apart_read_what_the_other_writes() {
        let (mut state, mut writers) = (Encryption::Off, Vec::new());
        for _ in 0..8 {
            let next = state.clone().advanced();
            let (behind, ahead) = (names(&state), names(&next));
            assert!(
                behind.contains(&ahead[0]) && ahead.contains(&behind[0]),
                "{behind:?} {ahead:?}"
            );
            writers.push(ahead[0].clone());
            state = next;
        }
        writers.dedup();
        assert_eq!(writers.len(), 3, "identity and two keys");
        assert_eq!(names(&state), [&*writers[2], "identity"]);
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let key = r#"{"name":"a","secret":"YQ=="}"#;
        let signing = r#"{"sealingSecret":"s","current":{"private":"k","public":"p"},"next":null,"former":["f"],"switchedAt":1}"#;
        let text = format!(
            r#"{{"generation":3,"encryption":{{"state":"on","current":{key}}},"signing":{signing}}}"#
        );
        let keyring: Keyring = serde_json::from_str(&text).expect("a keyring");
        assert_eq!(serde_json::to_string(&keyring).expect("JSON"), text);
    }
}
