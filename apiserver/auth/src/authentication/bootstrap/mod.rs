//! Bootstrap tokens (`abcdef.0123456789abcdef`), which live in Secrets of kube-system.
//!
//! The tokens of `keelson token create` are something else: they are files on a server, and the API
//! does not accept them.

pub mod token;

use std::sync::Arc;

use apiserver_cache::Cache;
use apiserver_registry::Registry;
use apiserver_registry::user::User;
use apiserver_storage::Store;
use token::{NAMESPACE, SECRET_PREFIX, Token};

/// Returns the user of a bootstrap token, or `None` unless it matches a valid Secret that allows
/// authentication.
#[keelson_process::boxed]
pub(super) async fn authenticate(
    bearer: &str,
    registry: &Registry,
    cache: &Cache,
    store: &Store,
) -> Option<Arc<User>> {
    let (id, secret) = token::split(bearer)?;
    let (kind, name) = (
        registry.served_resource("", "secrets")?,
        format!("{SECRET_PREFIX}{id}"),
    );
    // The Secret may have been made a moment ago.
    if cache.get(&kind, NAMESPACE, &name).is_none() {
        cache.caught_up(store).await.ok()?;
    }
    let stored = cache.get(&kind, NAMESPACE, &name)?.value().ok()?;
    Token::valid(&stored, jiff::Timestamp::now())?.user(secret)
}
