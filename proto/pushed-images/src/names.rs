//! Digests, scopes and the names of images. The first two become parts of paths and URLs, so only
//! valid ones exist.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

const ALGORITHM: &str = "sha256:";
const CLUSTER: &str = "cluster";
const MAX_NAME_LENGTH: usize = 255;

/// `sha256:` and 64 hex digits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    pub fn of(content: &[u8]) -> Digest {
        let mut hasher = Hasher::default();
        hasher.update(content);
        hasher.finish()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn hex(&self) -> &str {
        &self.0[ALGORITHM.len()..]
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Digest, String> {
        let is_hex = |hex: &str| {
            hex.len() == 64
                && hex
                    .bytes()
                    .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        match text.strip_prefix(ALGORITHM).is_some_and(is_hex) {
            true => Ok(Digest(text)),
            false => Err(format!("\"{text:.80}\" is not a SHA-256 digest")),
        }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[derive(Clone)]
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Hasher {
        Hasher(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Digest {
        Digest(format!("{ALGORITHM}{}", hex::encode(self.0.finish())))
    }
}

impl std::io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// The owner of blobs: the whole cluster, or a namespace by its UID. A later namespace of the same
/// name inherits nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Scope(String);

impl Scope {
    pub fn cluster() -> Scope {
        Scope(CLUSTER.to_owned())
    }

    pub fn is_cluster(&self) -> bool {
        self.0 == CLUSTER
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Scope {
    type Error = String;

    fn try_from(text: String) -> Result<Scope, String> {
        match text.len() <= 64 && is_word(&text, "-") {
            true => Ok(Scope(text)),
            false => Err(format!("\"{text:.80}\" is not the UID of a namespace")),
        }
    }
}

/// Returns true for lower-case letters and digits that have only these separators between them.
fn is_word(text: &str, separators: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text
            .chars()
            .all(|letter| is_plain(letter) || separators.contains(letter))
}

/// Adds the registry and the tag that a short name implies.
pub fn whole_name(name: &str) -> String {
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", rest)) => ("docker.io", rest),
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        _ => ("docker.io", name),
    };
    let library = if registry == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    format!(
        "{registry}/{library}{path}{}",
        if path.contains(':') { "" } else { ":latest" }
    )
}

/// Returns the [`whole_name`] of what a user has typed, if Podman or Buildah have made this name of
/// it: they call `app:1` `localhost/app:1`.
pub fn typed_name(name: &str) -> Option<String> {
    let typed = name.strip_prefix("localhost/")?;
    let whole = whole_name(typed);
    (whole.starts_with("docker.io/") && !typed.contains("docker.io/")).then_some(whole)
}

/// Returns the [`whole_name`], if an image can be pushed under it.
pub fn pushed_name(name: &str) -> Result<String, String> {
    let whole = whole_name(name);
    let (registry, rest) = whole.split_once('/').unwrap_or_default();
    let (path, tag) = rest.split_once(':').unwrap_or_default();
    let is_tag = (1..=128).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
    let is_repository =
        is_word(registry, ".-:") && path.split('/').all(|part| is_word(part, "._-"));
    match is_tag && is_repository && whole.len() <= MAX_NAME_LENGTH {
        true => Ok(whole),
        false => Err(format!(
            "invalid image name \"{name:.300}\": expected a name and a tag, such as example.org/web:1"
        )),
    }
}
