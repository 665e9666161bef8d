//! The keys and certificates of a pod's `podCertificate` sources (KEP-4317).
//!
//! Keys exist only in memory and in the volume's tmpfs. After a restart the agent requests new
//! certificates, and the pod keeps its files until they are issued.

mod keys;
mod requester;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection};
use requester::Credential;
pub use requester::Requester;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::environment::ConfigError;
use crate::spec;

const MAX_SOURCES: usize = 32;
/// How long the first mount waits for the signers before it reports a failure.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of a volume, and the index of one of its sources.
type SourceId = (String, usize);
/// The newest credential of each source, or the reason why it has never got one.
type Outcomes = BTreeMap<SourceId, Result<Credential, String>>;

/// The certificates of one pod. They are renewed until this is dropped.
pub struct Certificates {
    outcomes: watch::Receiver<Outcomes>,
    count: usize,
    started: Instant,
    _task: AbortOnDropHandle<()>,
}

pub fn sources(pod: &Pod) -> Vec<(SourceId, &PodCertificateProjection)> {
    let mut found = Vec::new();
    for volume in spec::spec(pod).volumes.iter().flatten() {
        for (index, source) in spec::projections(volume).iter().enumerate() {
            found.extend(
                source
                    .pod_certificate
                    .as_ref()
                    .map(|source| ((volume.name.clone(), index), source)),
            );
        }
    }
    found
}

impl Certificates {
    /// Begins to request the certificates. `changed` is called when the pod's volumes have to be
    /// updated.
    pub fn start<Sent: Future<Output = ()> + Send>(
        requester: Requester,
        changed: impl Fn() -> Sent + Send + Sync + 'static,
    ) -> Certificates {
        let (sender, outcomes) = watch::channel(Outcomes::new());
        let (count, mut changes) = (sources(&requester.pod).len(), outcomes.clone());
        let task = keelson_process::spawn(async move {
            let mut renewals = Vec::new();
            for (id, source) in sources(&requester.pod)
                .into_iter()
                .filter(|_| count <= MAX_SOURCES)
            {
                renewals.push(renew(&requester, id, source, &sender));
            }
            let forward = async {
                while changes.changed().await.is_ok() {
                    changed().await;
                }
            };
            join(join_all(renewals), forward).await;
        });
        Certificates {
            outcomes,
            count,
            started: Instant::now(),
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Waits briefly for the first certificates, so that an ordinary start has no FailedMount
    /// event.
    pub async fn first_responses(&self) {
        let mut outcomes = self.outcomes.clone();
        let all = outcomes.wait_for(|outcomes| outcomes.len() == self.count);
        let _ = tokio::time::timeout_at(self.started + FIRST_RESPONSE_TIMEOUT, all).await;
    }

    /// Returns the paths and the contents of a source's files.
    pub fn files(
        &self,
        id: &SourceId,
        source: &PodCertificateProjection,
    ) -> Result<Vec<(String, String)>, ConfigError> {
        if self.count > MAX_SOURCES {
            return Err(ConfigError(format!(
                "the pod has more than {MAX_SOURCES} podCertificate sources"
            )));
        }
        let pending = || {
            Err(format!(
                "credential bundle is not issued yet: waiting for the signer {}",
                source.signer_name
            ))
        };
        let Credential { key, chain, .. } = self
            .outcomes
            .borrow()
            .get(id)
            .cloned()
            .unwrap_or_else(pending)
            .map_err(ConfigError)?;
        let files = [
            (&source.credential_bundle_path, format!("{key}{chain}")),
            (&source.key_path, key),
            (&source.certificate_chain_path, chain),
        ];
        Ok(files
            .into_iter()
            .filter_map(|(path, text)| Some((path.clone()?, text)))
            .collect())
    }
}

/// Keeps the outcome of one source current. A renewal that fails leaves the pod its certificate.
async fn renew(
    requester: &Requester,
    id: SourceId,
    source: &PodCertificateProjection,
    outcomes: &watch::Sender<Outcomes>,
) {
    let report = |outcome: Result<Credential, String>| {
        let expires = outcomes
            .borrow()
            .get(&id)
            .and_then(|present| Some(present.as_ref().ok()?.expires));
        match (outcome, expires) {
            (Err(why), Some(expires)) => {
                let reason = if expires < Timestamp::now() {
                    "CertificateExpired"
                } else {
                    "CertificateOverdueForRefresh"
                };
                let message = format!(
                    "The certificate in volume {:?}, valid until {expires}, is not renewed: {why}",
                    id.0
                );
                requester.events.pod_warning(reason, &message);
            }
            (outcome, _) => {
                outcomes.send_modify(|outcomes| drop(outcomes.insert(id.clone(), outcome)))
            }
        }
    };
    keelson_process::supervised!("pod-certificate", requester.run(source, &report)).await;
}
