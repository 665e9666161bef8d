//! The ConfigMaps, Secrets, claims and ClusterTrustBundles that pods of this node use, and the
//! messages about their changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, ConfigMap, PersistentVolumeClaim, Pod, Secret,
};
use keelson_client::informer::Informer;
use keelson_client::offline::Folder;
use keelson_client::{Object, ObjectKey};
use nodeagent_host::redaction::Redaction;
use nodeagent_resources::environment::ConfigError;
use nodeagent_resources::environment::variables::Sources;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::{claimed, trust_bundles};
use tokio::task::JoinHandle;

use super::link::Link;
use super::message::Message;
use crate::object_watches::Informers;
pub use crate::object_watches::References;

/// What one pod reads; its watches end with the last pod that needs them.
pub struct PodReferences {
    namespace: String,
    config_maps: Informers<ConfigMap>,
    secrets: Informers<Secret>,
    claims: Informers<PersistentVolumeClaim>,
    trust_bundles: Option<Arc<Informer<ClusterTrustBundle>>>,
    listeners: Vec<JoinHandle<()>>,
    pub(super) link: Link,
    /// An autonomous node saves the pod's tokens and PersistentVolumes here.
    pub(super) saved: Option<Arc<Folder>>,
}

impl Drop for PodReferences {
    fn drop(&mut self) {
        for listener in &self.listeners {
            listener.abort();
        }
    }
}

impl References {
    /// Watches what `pod` names; `link` is told of changes.
    pub fn watch(&self, pod: &Pod, link: &Link) -> PodReferences {
        let named = Named::by(pod);
        let namespace = spec::namespace(pod).to_owned();
        let config_maps = self.informers(&self.config_maps, &namespace, named.config_maps);
        let secrets = self.informers(&self.secrets, &namespace, named.secrets);
        let claims = self.informers(&self.claims, &namespace, named.claims);
        let mut listeners =
            Vec::from_iter(config_maps.values().map(|informer| listen(informer, link)));
        listeners.extend(secrets.values().map(|informer| listen(informer, link)));
        listeners.extend(claims.values().map(|informer| listen(informer, link)));
        let trust_bundles = named.has_trust_bundles.then(|| self.trust_bundles());
        listeners.extend(trust_bundles.iter().map(|informer| listen(informer, link)));
        let saved = self.client.offline_folder("pod", &[spec::uid(pod)]);
        PodReferences {
            namespace,
            config_maps,
            secrets,
            claims,
            trust_bundles,
            listeners,
            link: link.clone(),
            saved,
        }
    }
}

/// Tells the pod's actor of each change after the first full state.
fn listen<K: Object>(informer: &Arc<Informer<K>>, link: &Link) -> JoinHandle<()> {
    let informer = informer.clone();
    let link = link.clone();
    keelson_process::spawn(async move {
        if !informer.synced().await {
            return;
        }
        let mut changes = informer.subscribe();
        changes.take_ready();
        keelson_process::supervised!("pod-references", async {
            while changes.batch().await.is_some() {
                link.send(Message::SourcesChanged).await;
            }
        })
        .await;
    })
}

impl PodReferences {
    /// Resolves when every watch has shown its object, or that there is none.
    pub async fn synced(&self) {
        let key = |name: &str| ObjectKey::new(&self.namespace, name);
        for (name, informer) in &self.config_maps {
            informer.known(&key(name)).await;
        }
        for (name, informer) in &self.secrets {
            informer.known(&key(name)).await;
        }
        for (name, informer) in &self.claims {
            informer.known(&key(name)).await;
        }
        if let Some(informer) = &self.trust_bundles {
            informer.synced().await;
        }
    }

    pub(super) fn trust_anchors(
        &self,
        source: &ClusterTrustBundleProjection,
    ) -> Result<String, ConfigError> {
        let informer = self
            .trust_bundles
            .as_ref()
            .filter(|informer| informer.has_synced());
        let informer = informer.ok_or_else(|| {
            ConfigError("ClusterTrustBundle informer has not yet synced".to_owned())
        })?;
        trust_bundles::anchors(source, informer.store().values())
    }

    pub fn claim(&self, name: &str) -> Option<Arc<PersistentVolumeClaim>> {
        self.claims.get(name)?.get(&self.namespace, name)
    }

    /// Returns a redaction of the current values of the Secrets that the pod names. Registry
    /// Secrets are left out: they would hide the names of images.
    pub(crate) fn redaction(&self) -> Redaction {
        let is_for_registry = |secret: &Arc<Secret>| {
            secret
                .type_
                .as_deref()
                .is_some_and(|it| it.starts_with("kubernetes.io/docker"))
        };
        let secrets: Vec<_> = self
            .secrets
            .keys()
            .filter_map(|name| self.secret(name))
            .filter(|it| !is_for_registry(it))
            .collect();
        Redaction::of(
            secrets
                .iter()
                .flat_map(|secret| secret.data.iter().flatten())
                .map(|(_, value)| &value.0[..]),
        )
    }

    /// The pull secrets that exist.
    pub fn pull_secrets(&self, pod: &Pod) -> Vec<Arc<Secret>> {
        let names = spec::spec(pod).image_pull_secrets.iter().flatten();
        names
            .filter_map(|reference| self.secret(&reference.name))
            .collect()
    }
}

impl Sources for PodReferences {
    fn config_map(&self, name: &str) -> Option<Arc<ConfigMap>> {
        self.config_maps.get(name)?.get(&self.namespace, name)
    }

    fn secret(&self, name: &str) -> Option<Arc<Secret>> {
        self.secrets.get(name)?.get(&self.namespace, name)
    }
}

/// Whether the pod needs any ConfigMap, Secret, claim or ClusterTrustBundle.
pub fn names_any(pod: &Pod) -> bool {
    Named::by(pod) != Named::default()
}

/// The names that a pod's spec mentions.
#[derive(Debug, Default, PartialEq)]
struct Named {
    config_maps: BTreeSet<String>,
    secrets: BTreeSet<String>,
    claims: BTreeSet<String>,
    has_trust_bundles: bool,
}

impl Named {
    fn by(pod: &Pod) -> Named {
        let mut named = Named::default();
        for (container, _) in spec::every_container(pod) {
            for source in container.env_from.iter().flatten() {
                named.config_maps.extend(
                    source
                        .config_map_ref
                        .iter()
                        .map(|reference| reference.name.clone()),
                );
                named.secrets.extend(
                    source
                        .secret_ref
                        .iter()
                        .map(|reference| reference.name.clone()),
                );
            }
            for source in container
                .env
                .iter()
                .flatten()
                .filter_map(|variable| variable.value_from.as_ref())
            {
                named.config_maps.extend(
                    source
                        .config_map_key_ref
                        .iter()
                        .map(|reference| reference.name.clone()),
                );
                named.secrets.extend(
                    source
                        .secret_key_ref
                        .iter()
                        .map(|reference| reference.name.clone()),
                );
            }
        }
        for volume in spec::spec(pod).volumes.iter().flatten() {
            named
                .config_maps
                .extend(volume.config_map.iter().map(|source| source.name.clone()));
            named.secrets.extend(
                volume
                    .secret
                    .iter()
                    .filter_map(|source| source.secret_name.clone()),
            );
            for source in spec::projections(volume) {
                named.has_trust_bundles |= source.cluster_trust_bundle.is_some();
                named
                    .config_maps
                    .extend(source.config_map.iter().map(|source| source.name.clone()));
                named
                    .secrets
                    .extend(source.secret.iter().map(|source| source.name.clone()));
            }
        }
        named.claims = claimed::claims(pod).map(|(_, claim)| claim).collect();
        let pull_secrets = spec::spec(pod).image_pull_secrets.iter().flatten();
        named
            .secrets
            .extend(pull_secrets.map(|reference| reference.name.clone()));
        named.config_maps.remove("");
        named.secrets.remove("");
        named
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_mention_counts() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": {
            "imagePullSecrets": [{"name": "s-pull"}],
            "initContainers": [{"name": "i", "envFrom": [{"configMapRef": {"name": "c-from"}}, {"secretRef": {"name": "s-from"}}]}],
            "containers": [{"name": "c", "env": [
                {"name": "A", "valueFrom": {"configMapKeyRef": {"name": "c-env", "key": "k"}}},
                {"name": "B", "valueFrom": {"secretKeyRef": {"name": "s-env", "key": "k"}}}]}],
            "volumes": [
                {"name": "0", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "scratch", "ephemeral": {}},
                {"name": "1", "configMap": {"name": "c-vol"}}, {"name": "2", "secret": {"secretName": "s-vol"}},
                {"name": "3", "projected": {"sources": [{"configMap": {"name": "c-proj"}}, {"secret": {"name": "s-proj"}}]}}]
        }}))
        .expect("a pod");
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<BTreeSet<_>>()
        };
        let want = Named {
            config_maps: names(&["c-from", "c-env", "c-vol", "c-proj"]),
            secrets: names(&["s-pull", "s-from", "s-env", "s-vol", "s-proj"]),
            claims: names(&["data", "p-scratch"]),
            has_trust_bundles: false,
        };
        assert_eq!(Named::by(&pod), want);
    }
}
