//! Watches of single ConfigMaps, Secrets and claims, and of the kinds for certificates. Each is
//! watched once, for as long as a pod needs it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use k8s_openapi::api::certificates::v1::{ClusterTrustBundle, PodCertificateRequest};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Secret};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, Object};
use keelson_process::Shutdown;
use parking_lot::Mutex;

/// The watches of the whole node. Cheap to clone.
#[derive(Clone)]
pub struct References {
    pub(crate) client: Client,
    shutdown: Shutdown,
    pub(crate) config_maps: Watches<ConfigMap>,
    pub secrets: Watches<Secret>,
    pub(crate) claims: Watches<PersistentVolumeClaim>,
    trust_bundles: Watches<ClusterTrustBundle>,
    certificate_requests: Watches<PodCertificateRequest>,
}

/// Informers, keyed by the name of the object that each one watches.
pub(crate) type Informers<K> = BTreeMap<String, Arc<Informer<K>>>;
/// The shared watches, keyed by namespace and field selector.
type Watches<K> = Arc<Mutex<HashMap<(String, String), Weak<Informer<K>>>>>;

impl References {
    pub fn new(client: Client, shutdown: Shutdown) -> References {
        References {
            client,
            shutdown,
            config_maps: Arc::default(),
            secrets: Arc::default(),
            claims: Arc::default(),
            trust_bundles: Arc::default(),
            certificate_requests: Arc::default(),
        }
    }

    pub(crate) fn trust_bundles(&self) -> Arc<Informer<ClusterTrustBundle>> {
        self.informer(&self.trust_bundles, "", "")
    }

    pub(crate) fn certificate_requests(&self, node: &str) -> Arc<Informer<PodCertificateRequest>> {
        self.informer(
            &self.certificate_requests,
            "",
            &format!("spec.nodeName={node}"),
        )
    }

    pub fn informers<K: Object>(
        &self,
        all: &Watches<K>,
        namespace: &str,
        names: BTreeSet<String>,
    ) -> Informers<K> {
        names
            .into_iter()
            .map(|name| {
                (
                    name.clone(),
                    self.informer(all, namespace, &format!("metadata.name={name}")),
                )
            })
            .collect()
    }

    fn informer<K: Object>(
        &self,
        watches: &Watches<K>,
        namespace: &str,
        fields: &str,
    ) -> Arc<Informer<K>> {
        let mut watches = watches.lock();
        watches.retain(|_, informer| informer.strong_count() > 0);
        let key = (namespace.to_owned(), fields.to_owned());
        if let Some(informer) = watches.get(&key).and_then(Weak::upgrade) {
            return informer;
        }
        let options = InformerOptions::default()
            .namespace(namespace)
            .fields(fields);
        let informer = Arc::new(Informer::start(&self.client, options, &self.shutdown));
        watches.insert(key, Arc::downgrade(&informer));
        informer
    }
}
