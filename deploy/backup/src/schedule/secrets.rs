//! Keeps the schedules' passphrases and S3 keys out of unencrypted backups, which have the store
//! and all that opens its sealed keys.
//!
//! Each server has a [`ServerKey`]. In the store, a schedule's secrets are encrypted once for each
//! server. Whichever server can open them adds a copy for one that has joined.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Schedule;
use crate::s3;
use crate::server_key::{Envelope, ServerKey};
use crate::shelf::Shelf;

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Secrets {
    passphrase: Option<String>,
    s3_keys: s3::Keys,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vault {
    /// The public key of each server, by the server's name.
    servers: BTreeMap<String, String>,
    /// For each schedule that has secrets, its envelopes by their recipients' public keys.
    envelopes: BTreeMap<String, BTreeMap<String, Envelope>>,
}

/// Puts these secrets into a schedule, and returns those that it had.
fn exchange(schedule: &mut Schedule, mut secrets: Secrets) -> Secrets {
    std::mem::swap(&mut schedule.passphrase, &mut secrets.passphrase);
    if let Shelf::S3(bucket) = &mut schedule.shelf {
        std::mem::swap(bucket.keys_mut(), &mut secrets.s3_keys);
    }
    secrets
}

impl Vault {
    fn secrets_of(&self, schedule: &str, keys: &[ServerKey]) -> Option<Secrets> {
        keys.iter()
            .find_map(|key| key.open(self.envelopes.get(schedule)?.get(&key.public)?))
    }

    /// Gives the stored schedules their secrets, as far as these keys open them. The others stay
    /// [locked](Schedule::is_locked). `known` are the same schedules as this server has last read
    /// them, which outlast damage to its key.
    pub fn unlock(&self, schedules: &mut [Schedule], keys: &[ServerKey], known: &[Schedule]) {
        for schedule in schedules {
            let remembered = known
                .iter()
                .find(|it| it.name == schedule.name && schedule.is_locked && !it.is_locked);
            let remembered = remembered.map(|it| exchange(&mut it.clone(), Secrets::default()));
            if let Some(secrets) = self.secrets_of(&schedule.name, keys).or(remembered) {
                exchange(schedule, secrets);
                schedule.is_locked = false;
            }
        }
    }

    /// Takes the secrets out of schedules that are to be stored, and sees to it that each server
    /// has an envelope with them.
    pub fn lock(&mut self, schedules: &mut [Schedule], server: &str, keys: &[ServerKey]) {
        let own = &keys[0];
        self.servers.insert(server.to_owned(), own.public.clone());
        self.envelopes
            .retain(|name, _| schedules.iter().any(|schedule| schedule.name == *name));
        for schedule in schedules.iter_mut().filter(|schedule| !schedule.is_locked) {
            // An empty passphrase stays, which shows that the schedule has one.
            let passphrase = schedule.passphrase.as_ref().map(|_| String::new());
            let secrets = exchange(
                schedule,
                Secrets {
                    passphrase,
                    ..Secrets::default()
                },
            );
            if self.secrets_of(&schedule.name, keys).as_ref() != Some(&secrets) {
                self.envelopes.remove(&schedule.name);
            }
            if secrets == Secrets::default() {
                continue;
            }
            schedule.is_locked = true;
            let envelopes = self.envelopes.entry(schedule.name.clone()).or_default();
            envelopes
                .retain(|recipient, _| self.servers.values().any(|public| public == recipient));
            for recipient in self.servers.values() {
                if !envelopes.contains_key(recipient) {
                    envelopes.extend(
                        own.seal(recipient, &secrets)
                            .map(|envelope| (recipient.clone(), envelope)),
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_servers_open_a_stored_schedule() {
        let bucket = json!({"endpoint": "e", "region": "r", "key_id": "id", "secret": "hush", "name": "b", "prefix": ""});
        let settings = json!({"name": "a", "shelf": {"s3": bucket}, "every": "1h", "keep": 1, "passphrase": "sesame"});
        let original: Schedule = serde_json::from_value(settings).unwrap();
        let [first, second] = [1, 2].map(|byte| [ServerKey::new(&[byte; 32]).unwrap()]);
        let (mut vault, mut stored) = (Vault::default(), [original.clone()]);
        let mut visit = |server: &str, keys: &[ServerKey]| {
            vault.unlock(&mut stored, keys, &[]);
            let seen = stored[0].clone();
            vault.lock(&mut stored, server, keys);
            let text = json!([vault, stored]).to_string();
            assert!(!text.contains("sesame") && !text.contains("hush"), "{text}");
            seen
        };
        visit("a", &first);
        assert!(visit("b", &second).is_locked);
        visit("a", &first);
        assert_eq!(json!(visit("b", &second)), json!(original));
    }
}
