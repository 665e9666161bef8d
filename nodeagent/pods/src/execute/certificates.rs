//! Provides the files of the sources `podCertificate` and `clusterTrustBundle` to a pod's projected
//! volumes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Volume;
use nodeagent_resources::environment::ConfigError;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::certificates::{self, Certificates, Requester};

use super::Job;
use crate::message::Message;

impl Job {
    /// Returns the pod's certificates, if it has any. They are requested at the first mount, so a
    /// pod that is rejected gets none.
    pub(super) async fn certificates(&self) -> Option<Arc<Certificates>> {
        if certificates::sources(&self.pod).is_empty() {
            return None;
        }
        let start = || {
            let watches = self.context.references.clone();
            let requester = Requester {
                client: self.context.client.clone(),
                watch_requests: Box::new(move |node| watches.certificate_requests(node)),
                pod: self.pod.clone(),
                events: self.events.clone(),
                generating: Default::default(),
            };
            let link = self.references.link.clone();
            Arc::new(Certificates::start(requester, move || {
                let link = link.clone();
                async move { link.send(Message::SourcesChanged).await }
            }))
        };
        let own = self
            .context
            .certificates
            .lock()
            .entry(spec::uid(&self.pod).to_owned())
            .or_insert_with(start)
            .clone();
        own.first_responses().await;
        Some(own)
    }

    /// Returns the paths and the contents of the files of the volume's source at `index`.
    pub(super) fn certificate_files(
        &self,
        certificates: Option<&Certificates>,
        volume: &Volume,
        index: usize,
    ) -> Result<Vec<(String, String)>, ConfigError> {
        let source = &spec::projections(volume)[index];
        match (
            &source.cluster_trust_bundle,
            certificates.zip(source.pod_certificate.as_ref()),
        ) {
            (Some(source), _) => Ok(vec![(
                source.path.clone(),
                self.references.trust_anchors(source)?,
            )]),
            (None, Some((certificates, source))) => {
                certificates.files(&(volume.name.clone(), index), source)
            }
            (None, None) => Ok(Vec::new()),
        }
    }
}
