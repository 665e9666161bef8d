//! The Secrets as they lie in the store: under which key each one is, and rewriting those that are
//! under another.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Secret;
use keelson_client::Patch;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_grpc::paging::prefix_end;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_machine::store::{Access, each_pair};
use keelson_membership::keys::{EncryptionKey, SECRETS, prefix_of};
use keelson_terminal::{Error, Result, in_time};

const TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_WRITES: usize = 8;
/// One pass rewrites them all, and one finds nothing left.
const PASSES: usize = 3;

/// `namespace/name` of every Secret, by the prefix of its stored value. That of plain ones is
/// empty.
pub async fn by_prefix(layout: &Layout) -> Result<BTreeMap<String, Vec<String>>> {
    let channel = Access::own(layout)?.any().await?;
    let secrets = RangeRequest {
        key: SECRETS.into(),
        range_end: prefix_end(SECRETS.as_bytes()),
        ..Default::default()
    };
    let mut found = BTreeMap::<String, Vec<String>>::new();
    each_pair(channel, secrets, "read the Secrets in the store", |pair| {
        let name = String::from_utf8_lossy(&pair.key[SECRETS.len()..]).into_owned();
        found.entry(prefix_of(&pair.value)).or_default().push(name);
    })
    .await?;
    Ok(found)
}

/// Returns when the store shows every Secret under this key. Every API server must write with it
/// already.
pub async fn rewrite(layout: &Layout, key: &EncryptionKey) -> Result<()> {
    let client = &api::client(layout)?;
    for _ in 0..PASSES {
        let mut stale = by_prefix(layout).await?;
        stale.remove(&key.prefix());
        if stale.is_empty() {
            return Ok(());
        }
        let rewrite = |secret: String| async move {
            let (namespace, name) = secret.split_once('/').unwrap_or_default();
            // The API server writes an object that is under an old key even if nothing changes.
            let patched = async {
                match client
                    .namespaced::<Secret>(namespace)
                    .patch(name, &Patch::Merge(serde_json::json!({})))
                    .await
                {
                    Err(error) if !error.is_not_found() => Err(error),
                    _ => Ok(()),
                }
            };
            let rewritten =
                in_time(&format!("rewrite the Secret {secret}"), TIMEOUT, patched).await;
            rewritten.map_err(|error| {
                error.hint("remove the cause and run this command again; no key was dropped")
            })
        };
        let writes = futures::stream::iter(stale.into_values().flatten()).map(rewrite);
        writes
            .buffer_unordered(CONCURRENT_WRITES)
            .try_collect::<()>()
            .await?;
    }
    Err(Error::new("Secrets are still being written with another key")
        .hint("stop API servers that use this store and do not belong to the cluster, and run this command again"))
}
