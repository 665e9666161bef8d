//! Watches of single ConfigMaps, Secrets and claims. Each object is watched once, for as long as a pod needs it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Secret};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, Object, ObjectKey};
use keelson_process::Shutdown;
use parking_lot::Mutex;

/// The watches of the whole node. Cheap to clone.
#[derive(Clone)]
pub struct References {
    client: Client,
    shutdown: Shutdown,
    pub(crate) config_maps: Watches<ConfigMap>,
    pub(crate) secrets: Watches<Secret>,
    pub(crate) claims: Watches<PersistentVolumeClaim>,
}

/// By the names of their objects.
pub(crate) type Informers<K> = BTreeMap<String, Arc<Informer<K>>>;
type Watches<K> = Arc<Mutex<HashMap<ObjectKey, Weak<Informer<K>>>>>;

impl References {
    pub fn new(client: Client, shutdown: Shutdown) -> References {
        References { client, shutdown, config_maps: Arc::default(), secrets: Arc::default(), claims: Arc::default() }
    }

    pub(crate) fn informers<K: Object>(
        &self,
        all: &Watches<K>,
        namespace: &str,
        names: BTreeSet<String>,
    ) -> Informers<K> {
        names.into_iter().map(|name| (name.clone(), self.informer(all, namespace, &name))).collect()
    }

    fn informer<K: Object>(&self, watches: &Watches<K>, namespace: &str, name: &str) -> Arc<Informer<K>> {
        let mut watches = watches.lock();
        watches.retain(|_, informer| informer.strong_count() > 0);
        let key = ObjectKey::new(namespace, name);
        if let Some(informer) = watches.get(&key).and_then(Weak::upgrade) {
            return informer;
        }
        let options = InformerOptions::default().namespace(namespace).fields(format!("metadata.name={name}"));
        let informer = Arc::new(Informer::start(&self.client, options, &self.shutdown));
        watches.insert(key, Arc::downgrade(&informer));
        informer
    }
}
