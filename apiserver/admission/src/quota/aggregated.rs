//! How many objects extension API servers have of the resources that quotas count.
//!
//! As upstream, this server only counts: refusing one too many is the business of the server that
//! stores it.

use std::collections::HashMap;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_handlers::aggregation::{Question, Remotes};
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::Fields;
use keelson_formats::quantity::{Format, Quantity};
use parking_lot::Mutex;

use super::RESOURCE;

const COUNT_EVERY: Duration = Duration::from_secs(5);

/// The object counts, keyed by namespace.
#[derive(Default)]
pub struct Counts(Mutex<HashMap<String, Amounts>>);

impl Counts {
    pub fn of(&self, namespace: &str) -> Amounts {
        self.0.lock().get(namespace).cloned().unwrap_or_default()
    }

    /// Counts until the future is dropped, and tells of namespaces in which a number has changed.
    pub async fn keep(&self, cluster: &Cluster, changed: impl Fn(&str)) {
        let remotes = Remotes::default();
        loop {
            tokio::time::sleep(COUNT_EVERY).await;
            let mut counts: HashMap<String, Amounts> = HashMap::new();
            for (namespace, name) in wanted(cluster) {
                // While a server is away, what it said last holds.
                let counted = count(cluster, &remotes, &namespace, &name).await;
                if let Some(number) = counted.or_else(|| self.of(&namespace).remove(&name)) {
                    counts.entry(namespace).or_default().insert(name, number);
                }
            }
            let before = std::mem::replace(&mut *self.0.lock(), counts.clone());
            for namespace in before
                .keys()
                .chain(counts.keys())
                .filter(|name| before.get(*name) != counts.get(*name))
            {
                changed(namespace);
            }
        }
    }
}

/// Namespaces, each with a name in a quota that may be about an extension server's group.
fn wanted(cluster: &Cluster) -> Vec<(String, String)> {
    let kinds = cluster.registry().present();
    let quotas = cluster
        .snapshot("", RESOURCE)
        .filter(|_| !kinds.extensions.is_empty());
    let mut wanted = Vec::new();
    for entry in quotas.iter().flat_map(|quotas| quotas.iter()) {
        let quota = entry.value().unwrap_or_default();
        for (name, _) in quota.sub("spec").entries("hard") {
            if kinds
                .extensions
                .iter()
                .any(|extension| name.ends_with(&extension.group))
            {
                wanted.push((entry.namespace().to_owned(), name.to_owned()));
            }
        }
    }
    wanted
}

async fn count(
    cluster: &Cluster,
    remotes: &Remotes,
    namespace: &str,
    name: &str,
) -> Option<Quantity> {
    let (resource, group) = name.strip_prefix("count/")?.split_once('.')?;
    let kinds = cluster.registry().present();
    let extension = kinds.extensions.iter().find(|extension| {
        extension.group == group
            && extension
                .resources
                .iter()
                .any(|served| served.text("resource") == resource)
    })?;
    let remote = remotes.find(cluster, group, &extension.version)?;
    let list = Question::new(&format!(
        "{}/namespaces/{namespace}/{resource}",
        remote.root()
    ))
    .read(cluster, &remote)
    .await;
    let list = list
        .inspect_err(
            |error| tracing::warn!(namespace, name, %error, "objects could not be counted"),
        )
        .ok()?;
    Some(Quantity::units(
        i64::try_from(list.items("items").len()).ok()?,
        Format::DecimalSi,
    ))
}
