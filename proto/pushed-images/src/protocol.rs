//! The messages of a push, and the paths below [`PREFIX`] at which agents serve images.

use serde::{Deserialize, Serialize};

use crate::catalog::Content;
use crate::documents::Blob;
use crate::names::{Digest, Scope};

/// A blob passes the API server in requests of up to this size, so its ordinary limits, timeouts
/// and fairness apply.
pub const CHUNK_BYTES: u64 = 2 << 20;
pub const PREFIX: &str = "/images/v1/";
/// A Node annotation without which the servers of 0.7.0 warn that the node lacks pushed images.
pub const CAPABLE: &str = "keelson.dev/runs-pushed-images";

/// The API server's response to the blobs of an image: the node that takes them, and those that it
/// lacks.
#[derive(Serialize, Deserialize)]
pub struct Destination {
    pub node: String,
    pub missing: Vec<Blob>,
    /// This is always empty. The `keelson` of 0.7.0 fails if the field is missing.
    pub outdated: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Hold {
    pub content: Content,
    /// The nodes from which missing blobs are copied.
    pub sources: Vec<String>,
}

/// API servers POST to these, and agents GET the last two.
#[derive(Clone, Debug, PartialEq)]
pub enum Route {
    /// Takes blobs, and returns those that the node lacks. Fails if it has no room for them.
    Missing(Scope),
    /// Takes the chunk at this offset, and returns the offset from which to go on.
    Write(Scope, Blob, u64),
    /// Returns the chunk at this offset.
    Read(Scope, Digest, u64),
    /// Takes a [`Hold`], and returns the size of the image once the node has all of it.
    Hold,
    /// Takes a list of [`Content`], and returns those of which the node has all blobs.
    Survey,
    /// Returns a blob of a pushed image. With `Range: bytes=OFFSET-` it returns the rest, which an
    /// earlier release does not.
    Pushed(Scope, Digest),
    /// Returns a layer of the image `repository@digest`, which the node has pulled from a registry.
    Pulled(Digest, String),
}

impl Route {
    pub fn path(&self) -> String {
        match self {
            Route::Missing(scope) => format!("{PREFIX}missing/{}", scope.as_str()),
            Route::Write(scope, Blob { digest, size }, at) => {
                format!("{PREFIX}write/{}/{digest}/{size}/{at}", scope.as_str())
            }
            Route::Read(scope, digest, at) => {
                format!("{PREFIX}read/{}/{digest}/{at}", scope.as_str())
            }
            Route::Hold => format!("{PREFIX}hold"),
            Route::Survey => format!("{PREFIX}survey"),
            Route::Pushed(scope, digest) => format!("{PREFIX}pushed/{}/{digest}", scope.as_str()),
            Route::Pulled(layer, image) => format!("{PREFIX}pulled/{layer}/{image}"),
        }
    }

    pub fn parse(path: &str) -> Option<Route> {
        fn valid<T: TryFrom<String>>(text: &str) -> Option<T> {
            text.to_owned().try_into().ok()
        }
        Some(
            match Vec::from_iter(path.strip_prefix(PREFIX)?.split('/'))[..] {
                ["missing", scope] => Route::Missing(valid(scope)?),
                ["write", scope, digest, size, at] => Route::Write(
                    valid(scope)?,
                    Blob {
                        digest: valid(digest)?,
                        size: size.parse().ok()?,
                    },
                    at.parse().ok()?,
                ),
                ["read", scope, digest, at] => {
                    Route::Read(valid(scope)?, valid(digest)?, at.parse().ok()?)
                }
                ["hold"] => Route::Hold,
                ["survey"] => Route::Survey,
                ["pushed", scope, digest] => Route::Pushed(valid(scope)?, valid(digest)?),
                ["pulled", layer, ref image @ ..] => Route::Pulled(valid(layer)?, image.join("/")),
                _ => return None,
            },
        )
    }
}
