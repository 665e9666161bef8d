//! Asks one process whether it makes progress.

use std::path::PathBuf;
use std::time::Duration;

use containerd_client::services::v1::DeleteRequest;
use containerd_client::services::v1::leases_client::LeasesClient;
use futures::future::BoxFuture;
use keelson_machine::cluster::Layout;
use keelson_machine::plan::ProcessSpec;
use keelson_process::liveness;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

use super::detector::{SAMPLE_PERIOD, Sign};

pub struct Probe {
    socket: PathBuf,
    containerd: Option<Channel>,
    /// A request is never given up, so that even the latest response counts.
    under_way: Option<BoxFuture<'static, Sign>>,
}

impl Probe {
    pub fn new(layout: &Layout, spec: &ProcessSpec) -> Self {
        let url = spec.is("containerd").then(|| {
            format!(
                "unix://{}",
                layout.containerd_socket(spec.owner()).display()
            )
        });
        let containerd = url
            .and_then(|url| Endpoint::from_shared(url).ok())
            .map(|endpoint| endpoint.connect_lazy());
        Self {
            socket: layout.liveness_socket(&spec.name),
            containerd,
            under_way: None,
        }
    }

    pub async fn sign_within(&mut self, limit: Duration) -> Sign {
        let request = self
            .under_way
            .get_or_insert_with(|| match &self.containerd {
                Some(channel) => Box::pin(ask_containerd(channel.clone())),
                None => Box::pin(ask_component(self.socket.clone())),
            });
        let Ok(sign) = tokio::time::timeout(limit, request).await else {
            return Sign::Silence;
        };
        self.under_way = None;
        sign
    }
}

async fn ask_component(socket: PathBuf) -> Sign {
    match liveness::ask(&socket).await {
        Ok(Some(stall)) if stall.duration >= SAMPLE_PERIOD => Sign::Stall(stall),
        Ok(_) => Sign::Progress,
        Err(_) => Sign::Unknown,
    }
}

/// Deletes a lease that does not exist. That takes the write lock of containerd's database, which
/// each start of a container needs, but writes nothing, and involves neither a shim nor a volume.
async fn ask_containerd(channel: Channel) -> Sign {
    let mut request = tonic::Request::new(DeleteRequest {
        id: "keelson-liveness-probe".to_owned(),
        sync: false,
    });
    request
        .metadata_mut()
        .insert("containerd-namespace", MetadataValue::from_static("k8s.io"));
    match LeasesClient::new(channel).delete(request).await {
        Err(status) if status.code() != tonic::Code::NotFound => Sign::Unknown,
        _ => Sign::Progress,
    }
}
