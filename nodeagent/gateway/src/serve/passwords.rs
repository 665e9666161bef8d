//! HTTP basic authentication against a file that `htpasswd` has written.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use keelson_routing::htpasswd::{self, Hash};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::turns::Turns;

const MAX_CREDENTIALS_LENGTH: usize = 512;
const REMEMBERED: usize = 1024;

pub struct Users {
    hashes: HashMap<String, Hash>,
    /// Digests of the credentials that were right.
    admitted: Mutex<HashSet<Vec<u8>>>,
    /// Guesses at one file wait here, so that they do not fill the queue that it shares with the
    /// other files of its namespace.
    turn: Semaphore,
}

impl Users {
    pub fn new(file: &[u8]) -> Users {
        Users {
            hashes: htpasswd::read(file).0,
            admitted: Mutex::default(),
            turn: Semaphore::new(1),
        }
    }

    /// Returns the user, if the password is right. The outer None says that too many checks of the
    /// namespace wait.
    pub async fn admit(
        &self,
        authorization: Option<&HeaderValue>,
        turns: &Turns,
        namespace: &Arc<str>,
    ) -> Option<Option<String>> {
        let Some((user, password)) = authorization.and_then(credentials) else {
            return Some(None);
        };
        let Some(hash) = self.hashes.get(&user).cloned() else {
            return Some(None);
        };
        let key = digest(&SHA256, &[user.as_bytes(), b":", &password].concat())
            .as_ref()
            .to_vec();
        if self.admitted.lock().contains(&key) {
            return Some(Some(user));
        }
        let _turn = self.turn.acquire().await;
        let is_right = turns
            .run(namespace, move || verify(&hash, &password))
            .await?;
        if is_right {
            let mut admitted = self.admitted.lock();
            if admitted.len() >= REMEMBERED {
                admitted.clear();
            }
            admitted.insert(key);
        }
        Some(is_right.then_some(user))
    }
}

fn credentials(authorization: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    let decoded = STANDARD
        .decode(encoded.trim())
        .ok()
        .filter(|decoded| decoded.len() <= MAX_CREDENTIALS_LENGTH)?;
    let colon = decoded
        .iter()
        .position(|byte| *byte == b':')
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some((
        String::from_utf8_lossy(&decoded[..colon]).into_owned(),
        decoded[colon + 1..].to_vec(),
    ))
}

fn verify(hash: &Hash, password: &[u8]) -> bool {
    let (stored, computed) = match hash {
        Hash::Bcrypt(stored) => return bcrypt::verify(password, stored).unwrap_or(false),
        Hash::Apr1 { salt, digest } => (digest, apr1(password, salt.as_bytes())),
        Hash::Sha1(stored) => (
            stored,
            STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)),
        ),
    };
    verify_slices_are_equal(stored.as_bytes(), computed.as_bytes()).is_ok()
}

/// Apache's variant of md5crypt, which is what `htpasswd` writes by default.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let md5 = |parts: &[&[u8]]| -> [u8; 16] { Md5::digest(parts.concat()).into() };
    let mut tail: Vec<u8> = md5(&[password, salt, password])
        .into_iter()
        .cycle()
        .take(password.len())
        .collect();
    let bits = std::iter::successors(Some(password.len()), |length| Some(length >> 1))
        .take_while(|length| *length > 0);
    tail.extend(bits.map(|length| if length & 1 == 1 { 0 } else { password[0] }));
    let mut sum = md5(&[password, b"$apr1$", salt, &tail]);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        sum = md5(&[
            first,
            if round % 3 == 0 { &[] } else { salt },
            if round % 7 == 0 { &[] } else { password },
            last,
        ]);
    }
    let mut text = String::new();
    for group in [
        &[0, 6, 12][..],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ] {
        let value = group.iter().fold(0, |value, index: &usize| {
            value << 8 | usize::from(sum[*index])
        });
        text.extend((0..=group.len()).map(|digit| char::from(ALPHABET[value >> (6 * digit) & 63])));
    }
    text
}
