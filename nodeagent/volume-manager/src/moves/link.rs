//! The connection on which a volume leaves: mutual TLS to the target's agent, at a rate that all
//! moves of this node share.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use keelson_client::local_volumes::agent_address;
use keelson_grpc::volumes::Piece;
use keelson_grpc::volumes::moves_client::MovesClient;
use keelson_process::BoxError;
use keelson_process::identity::{TlsFiles, server_verifier};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::io::ReaderStream;
use tonic::transport::{Channel, ClientTlsConfig, Identity};

use crate::copiers::PIECE_BYTES;

/// The keys of a call's metadata that have the volume's name and the move's ID.
pub const METADATA: [&str; 2] = ["volume", "move"];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Sending may run ahead of the rate by this much, because timers are coarser than a piece.
const BURST: Duration = Duration::from_millis(50);

pub struct Uplink {
    identity: TlsFiles,
    bytes_per_second: u64,
    /// The time at which all that was sent would have passed at that rate.
    busy_until: Mutex<Instant>,
}

impl Uplink {
    /// Creates an uplink with this rate limit. A rate of 0 means no limit.
    pub fn new(identity: TlsFiles, bytes_per_second: u64) -> Arc<Uplink> {
        Arc::new(Uplink {
            identity,
            bytes_per_second,
            busy_until: Mutex::new(Instant::now()),
        })
    }

    /// Joins a sender's socket to a receiver on `target`, and returns only when the connection has
    /// ended.
    pub async fn relay(
        self: &Arc<Self>,
        sender: UnixStream,
        target: &Node,
        metadata: [&str; 2],
    ) -> Result<!, BoxError> {
        let mut client = MovesClient::new(self.connect(target).await?);
        let ((output, mut input), uplink) = (sender.into_split(), self.clone());
        let mut request = tonic::Request::new(async_stream::stream! {
            let mut pieces = ReaderStream::with_capacity(output, PIECE_BYTES);
            while let Some(Ok(data)) = pieces.next().await {
                uplink.wait_for_turn(data.len()).await;
                yield Piece { data };
            }
        });
        for (key, value) in METADATA.into_iter().zip(metadata) {
            request.metadata_mut().insert(key, value.parse()?);
        }
        let mut replies = client
            .receive(request)
            .await
            .map_err(|status| status.message().to_owned())?
            .into_inner();
        while let Ok(Some(piece)) = replies.message().await {
            input.write_all(&piece.data).await?;
        }
        Err("the connection to the target has ended".into())
    }

    async fn connect(&self, target: &Node) -> Result<Channel, BoxError> {
        let (address, own) = (
            agent_address(target).ok_or("the target has no address")?,
            self.identity.load()?,
        );
        // Another node may have the address by now, so the certificate must have the target's name.
        let name = target.metadata.name.clone().unwrap_or_default();
        let tls = ClientTlsConfig::new()
            .identity(Identity::from_pem(&own.certificate, &own.key))
            .domain_name(name);
        let endpoint = Channel::from_shared(format!("https://{address}"))?
            .tls_config_with_verifier(tls, server_verifier(&own)?)?;
        let why = match timeout(
            CONNECT_TIMEOUT,
            endpoint.http2_keep_alive_interval(KEEP_ALIVE).connect(),
        )
        .await
        {
            Ok(Ok(channel)) => return Ok(channel),
            Ok(Err(error)) => {
                let causes =
                    std::iter::successors(Some(&error as &dyn std::error::Error), |error| {
                        error.source()
                    });
                causes.last().map(ToString::to_string).unwrap_or_default()
            }
            Err(_) => {
                "it does not respond; a firewall must allow this port between nodes".to_owned()
            }
        };
        Err(format!("cannot reach {address}: {why}").into())
    }

    /// Waits until this many more bytes can be sent within the rate limit.
    async fn wait_for_turn(&self, bytes: usize) {
        let Some(nanoseconds) = (bytes as u64 * 1_000_000_000).checked_div(self.bytes_per_second)
        else {
            return;
        };
        let now = Instant::now();
        let passed = {
            let mut busy_until = self.busy_until.lock();
            *busy_until = now.max(*busy_until) + Duration::from_nanos(nanoseconds);
            *busy_until
        };
        if passed > now + BURST {
            sleep_until(passed - BURST / 2).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_moves_share_the_rate() {
    let (uplink, simulated_start) = (Uplink::new(TlsFiles::new("", "", ""), 1000), Instant::now());
    let send = || futures::stream::iter(0..525).for_each(|_| uplink.wait_for_turn(10));
    tokio::join!(send(), send());
    assert_eq!(simulated_start.elapsed().as_secs(), 10);
}
