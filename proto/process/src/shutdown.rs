//! The signal by which a process ends: asked for once, seen by all.

use std::future::Future;
use std::sync::Arc;
use std::sync::OnceLock;

use tokio_util::sync::CancellationToken;

/// The signal that tells all tasks of a process to end. It is cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    token: CancellationToken,
    failure: Arc<OnceLock<String>>,
}

impl Shutdown {
    pub fn new() -> Self {
        Self::default()
    }

    /// Asks everything to end. Safe to call more than once.
    pub fn begin(&self) {
        self.token.cancel();
    }

    /// Begins the shutdown because of a fatal error. The process logs the first such cause, and
    /// exits with a non-zero code.
    pub fn fail(&self, cause: impl Into<String>) {
        let _ = self.failure.set(cause.into());
        self.token.cancel();
    }

    /// Returns the cause that was given to [`Shutdown::fail`], if any.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub fn has_begun(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Resolves when the shutdown begins; at once if it has begun.
    pub async fn begun(&self) {
        self.token.cancelled().await;
    }

    /// Like [`begun`](Self::begun), for what must own its future (`serve_with_shutdown` and the
    /// like).
    pub fn begun_owned(&self) -> impl Future<Output = ()> + Send + 'static {
        self.token.clone().cancelled_owned()
    }

    /// Returns a signal that fires with this one, and can also be fired without affecting this one.
    pub fn child(&self) -> Self {
        Self {
            token: self.token.child_token(),
            failure: self.failure.clone(),
        }
    }

    /// Returns the underlying cancellation token.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }
}
