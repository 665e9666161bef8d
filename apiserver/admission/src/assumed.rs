//! The objects that plugins read: those of the cache, and during a dry run of `keelson plan` also
//! those that the plan's file has written before.
//!
//! They belong to the task of that dry run, so no other request sees them. Webhook configurations
//! are never assumed: a plan must not make the server call a URL that nobody has registered.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_cluster::Cluster;
use apiserver_registry::Kind;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

tokio::task_local! {
    static ASSUMED: Arc<Assumed>;
}

/// The objects that a dry run assumes to exist, keyed by group and resource, and then by the
/// cache's key.
#[derive(Clone, Default)]
pub struct Assumed(HashMap<(String, String), BTreeMap<String, Arc<Entry>>>);

impl Assumed {
    pub fn insert(&mut self, kind: &Kind, object: &Value) -> Result<(), StatusError> {
        let key = kind.relative_key(meta::namespace(object), meta::name(object));
        let entry = apiserver_cache::decode(kind, &key, &apiserver_cache::encode(object), 0)
            .map_err(StatusError::internal)?;
        let objects = self
            .0
            .entry((kind.group.to_string(), kind.resource.to_string()))
            .or_default();
        objects.insert(key, Arc::new(entry));
        Ok(())
    }

    /// Runs a dry run as if these objects were stored. ResourceQuotas are not charged in it: the
    /// plan has copies of its own.
    pub async fn during<Output>(self: Arc<Self>, dry_run: impl Future<Output = Output>) -> Output {
        ASSUMED.scope(self, dry_run).await
    }
}

pub(crate) fn is_planning() -> bool {
    ASSUMED.try_with(|_| ()).is_ok()
}

fn with<Found>(
    group: &str,
    resource: &str,
    read: impl FnOnce(&BTreeMap<String, Arc<Entry>>) -> Option<Found>,
) -> Option<Found> {
    ASSUMED
        .try_with(|assumed| read(assumed.0.get(&(group.to_owned(), resource.to_owned()))?))
        .ok()?
}

pub(crate) fn has_any(group: &str, resource: &str) -> bool {
    with(group, resource, |_| Some(())).is_some()
}

/// The assumed object alone.
pub(crate) fn get(group: &str, resource: &str, namespace: &str, name: &str) -> Option<Arc<Entry>> {
    with(group, resource, |objects| match namespace {
        "" => objects.get(name).cloned(),
        _ => objects.get(&format!("{namespace}/{name}")).cloned(),
    })
}

/// As [`Cluster::find`].
pub(crate) async fn find(
    cluster: &Cluster,
    (group, resource): (&str, &str),
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<Entry>>, StatusError> {
    match get(group, resource, namespace, name) {
        None => cluster.find(group, resource, namespace, name).await,
        assumed => Ok(assumed),
    }
}

/// As [`Cluster::current`].
pub(crate) async fn current(
    cluster: &Cluster,
    (group, resource): (&str, &str),
    namespace: &str,
    name: &str,
) -> Result<Option<Arc<Entry>>, StatusError> {
    match get(group, resource, namespace, name) {
        None => cluster.current(group, resource, namespace, name).await,
        assumed => Ok(assumed),
    }
}

/// Returns the objects of a namespace, sorted by key. The empty namespace selects all objects.
pub(crate) fn list(
    cluster: &Cluster,
    (group, resource): (&str, &str),
    namespace: &str,
) -> Vec<Arc<Entry>> {
    let snapshot = cluster.snapshot(group, resource);
    let mut entries: Vec<_> = snapshot
        .iter()
        .flat_map(|all| all.in_namespace(namespace))
        .cloned()
        .collect();
    lay_over(&mut entries, (group, resource), namespace);
    entries
}

/// Puts the assumed objects among the cached ones.
pub(crate) fn lay_over(
    entries: &mut Vec<Arc<Entry>>,
    (group, resource): (&str, &str),
    namespace: &str,
) {
    with(group, resource, |assumed| {
        entries.retain(|stored| !assumed.contains_key(stored.key()));
        entries.extend(
            assumed
                .values()
                .filter(|it| namespace.is_empty() || it.namespace() == namespace)
                .cloned(),
        );
        entries.sort_by(|left, right| left.key().cmp(right.key()));
        Some(())
    });
}
