//! Requests the certificate of one `podCertificate` source, and again whenever its signer has asked
//! for that.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    PodCertificateRequest, PodCertificateRequestSpec, PodCertificateRequestStatus,
};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_client::informer::Informer;
use keelson_client::{Client, key_of};
use keelson_process::Backoff;

use super::keys;
use crate::events::PodEvents;
use crate::spec;
use crate::volumes::trust_bundles;

/// Returns the watch of the requests of the node with this name. It ends with its last user.
type WatchRequests = Box<dyn Fn(&str) -> Arc<Informer<PodCertificateRequest>> + Send + Sync>;

/// How long a signer has to respond, and how long its rejection stands. The API server deletes a
/// request after 15 minutes.
const REQUEST_INTERVAL: Duration = Duration::from_secs(600);
/// The wall clock may be set, so it is polled. This is also the least time between two renewals,
/// however wrong the clock is.
const CLOCK_CHECK_PERIOD: Duration = Duration::from_secs(60);
const MAX_WATCH_DELAY: Duration = Duration::from_secs(10);
const API_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// A private key and its certificate chain, both in PEM.
#[derive(Clone)]
pub struct Credential {
    pub key: String,
    pub chain: String,
    pub expires: Timestamp,
}

/// What the sources of one pod share.
pub struct Requester {
    pub client: Client,
    pub watch_requests: WatchRequests,
    pub pod: Arc<Pod>,
    pub events: PodEvents,
    /// Held while a key is generated, so that a pod with many sources takes turns with the other
    /// pods.
    pub generating: tokio::sync::Mutex<()>,
}

impl Requester {
    /// Passes each new credential and each failure to `report`. Never returns.
    pub async fn run(
        &self,
        source: &PodCertificateProjection,
        report: &(dyn Fn(Result<Credential, String>) + Sync),
    ) {
        loop {
            let retry_at = tokio::time::Instant::now() + REQUEST_INTERVAL;
            match self.obtain(source, report).await {
                Ok((credential, refresh_at)) => {
                    report(Ok(credential));
                    tokio::time::sleep(CLOCK_CHECK_PERIOD).await;
                    while Timestamp::now() < refresh_at {
                        keelson_process::next_poll(CLOCK_CHECK_PERIOD).await;
                    }
                }
                Err(why) => {
                    report(Err(why));
                    tokio::time::sleep_until(retry_at).await;
                }
            }
        }
    }

    /// Returns a credential with a new key, and the time at which to renew it.
    async fn obtain(
        &self,
        source: &PodCertificateProjection,
        report: &(dyn Fn(Result<Credential, String>) + Sync),
    ) -> Result<(Credential, Timestamp), String> {
        let turn = self.generating.lock().await;
        let key = keys::generate(source.key_type.clone()).await?;
        drop(turn);
        let mut backoff = API_BACKOFF;
        let status = loop {
            match self.create(source, &key.stub).await {
                Ok(request) => {
                    match tokio::time::timeout(REQUEST_INTERVAL, self.response(&request)).await {
                        Ok(Some(status)) => break status,
                        Ok(None) => report(Err("the PodCertificateRequest was deleted".to_owned())),
                        Err(_) => report(Err(format!(
                            "the signer {} has not responded",
                            source.signer_name
                        ))),
                    }
                }
                Err(error) => report(Err(format!(
                    "cannot create a PodCertificateRequest: {error}"
                ))),
            }
            tokio::time::sleep(backoff.fail()).await;
        };
        if let (Some(chain), Some(refresh_at), Some(expires)) = (
            status.certificate_chain,
            status.begin_refresh_at,
            status.not_after,
        ) {
            let chain = trust_bundles::blocks(&chain)
                .map_err(|error| error.0)?
                .concat();
            return Ok((
                Credential {
                    key: key.pem,
                    chain,
                    expires: expires.0,
                },
                refresh_at.0,
            ));
        }
        let outcome = status
            .conditions
            .into_iter()
            .flatten()
            .next()
            .ok_or("the signer's response is empty")?;
        let why = format!(
            "PodCertificateRequest was {} by {}: reason={:?} message={:?}",
            outcome.type_.to_lowercase(),
            source.signer_name,
            outcome.reason,
            outcome.message
        );
        self.events.pod_warning(&outcome.type_, &why);
        Err(why)
    }

    fn node_name(&self) -> &str {
        spec::spec(&self.pod)
            .node_name
            .as_deref()
            .unwrap_or_default()
    }

    async fn create(
        &self,
        source: &PodCertificateProjection,
        stub: &[u8],
    ) -> Result<PodCertificateRequest, keelson_client::Error> {
        let (namespace, name, uid) = (
            spec::namespace(&self.pod),
            spec::name(&self.pod),
            spec::uid(&self.pod),
        );
        let account = spec::spec(&self.pod)
            .service_account_name
            .as_deref()
            .unwrap_or("default");
        let account = self
            .client
            .namespaced::<ServiceAccount>(namespace)
            .get(account)
            .await?
            .metadata;
        let node = self
            .client
            .all::<Node>()
            .get(self.node_name())
            .await?
            .metadata;
        let owner = OwnerReference {
            api_version: "v1".into(),
            kind: "Pod".into(),
            name: name.into(),
            uid: uid.into(),
            ..Default::default()
        };
        let metadata = ObjectMeta {
            generate_name: Some("req-".into()),
            owner_references: Some(vec![owner]),
            ..Default::default()
        };
        let spec = PodCertificateRequestSpec {
            signer_name: source.signer_name.clone(),
            pod_name: name.into(),
            pod_uid: uid.into(),
            service_account_name: account.name.unwrap_or_default(),
            service_account_uid: account.uid.unwrap_or_default(),
            node_name: node.name.unwrap_or_default(),
            node_uid: node.uid.unwrap_or_default(),
            max_expiration_seconds: source.max_expiration_seconds,
            stub_pkc_s10_request: ByteString(stub.to_vec()),
            unverified_user_annotations: source.user_annotations.clone(),
        };
        self.client
            .namespaced(namespace)
            .create(&PodCertificateRequest {
                metadata,
                spec,
                status: None,
            })
            .await
    }

    /// Waits for the signer's response. Returns `None` if the request is deleted first.
    async fn response(
        &self,
        request: &PodCertificateRequest,
    ) -> Option<PodCertificateRequestStatus> {
        let requests = (self.watch_requests)(self.node_name());
        let uid = request.metadata.uid.clone();
        let mut changes = requests.subscribe_to(move |other| other.metadata.uid == uid);
        requests.synced().await;
        loop {
            // A request that is deleted before the watch shows it causes no event.
            if let Ok(None) = tokio::time::timeout(MAX_WATCH_DELAY, changes.next()).await {
                return None;
            }
            // Another request of the same name would have a certificate for another key.
            let current = requests
                .get_key(&key_of(&request.metadata))
                .filter(|it| it.metadata.uid == request.metadata.uid)?;
            if let Some(status) = current
                .status
                .as_ref()
                .filter(|status| status.conditions.is_some())
            {
                return Some(status.clone());
            }
        }
    }
}
