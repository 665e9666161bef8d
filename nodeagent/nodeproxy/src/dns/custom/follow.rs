//! Keeps the rules equal to the ConfigMap, and a copy of its data on disk for a start without an
//! API server.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_corefile::{NAME, NAMESPACE, Rules};
use keelson_files::Durable;
use parking_lot::RwLock;

use crate::context::Context;
use crate::options::Options;

const FILE: &str = "coredns-custom.json";
const RETRY: Duration = Duration::from_secs(60);

type Data = BTreeMap<String, String>;

/// Returns the rules of the last run.
pub fn load(options: &Options) -> Rules {
    let path = options.state_dir.join(FILE);
    let saved =
        keelson_files::read(&path).and_then(|bytes| Ok(serde_json::from_slice::<Data>(&bytes)?));
    if let Some(error) = saved
        .as_ref()
        .err()
        .filter(|error| error.kind() != io::ErrorKind::NotFound)
    {
        tracing::warn!(path = %path.display(), %error, "the custom DNS rules of the last run are not used");
    }
    keelson_corefile::read(&saved.unwrap_or_default(), &options.cluster_dns).0
}

/// Follows the ConfigMap until the process stops. Nothing waits for this, because an older API
/// server lets no node read it.
pub async fn run(context: &Context, rules: &RwLock<Rules>) {
    let options = InformerOptions::default()
        .namespace(NAMESPACE)
        .fields(format!("metadata.name={NAME}"));
    let informer =
        Informer::<ConfigMap>::start(&context.client, options, &context.process.shutdown);
    if !informer.synced().await {
        return;
    }
    let mut changes = informer.subscribe();
    loop {
        changes.take_ready();
        let data = informer
            .get(NAMESPACE, NAME)
            .and_then(|map| map.data.clone())
            .unwrap_or_default();
        let updated = update(context.clone(), data, rules).await;
        if let Err(error) = &updated {
            tracing::warn!(%error, "the custom DNS rules cannot be kept for the next start");
        }
        tokio::select! {
            batch = changes.batch() => if batch.is_none() { return },
            () = tokio::time::sleep(RETRY), if updated.is_err() => {}
            () = context.process.shutdown.begun() => return,
        }
    }
}

async fn update(context: Context, data: Data, rules: &RwLock<Rules>) -> io::Result<()> {
    let own = context.options.cluster_dns.clone();
    // A controller reports the problems, once for all nodes.
    let (new, data) =
        keelson_process::spawn_blocking(move || (keelson_corefile::read(&data, &own).0, data))
            .await?;
    // The old rules are freed after the lock is released.
    let _old = std::mem::replace(&mut *rules.write(), new);
    keelson_process::spawn_blocking(move || save(&context.options, &data)).await?
}

fn save(options: &Options, data: &Data) -> io::Result<()> {
    let path = options.state_dir.join(FILE);
    if data.is_empty() && !path.exists() {
        return Ok(());
    }
    Durable.create_directory(&options.state_dir, 0o700)?;
    Durable.write(&path, &serde_json::to_vec(data)?, 0o600)
}
