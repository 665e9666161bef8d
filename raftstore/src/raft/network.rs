//! The way to the other members: one connection each, mutual TLS, log replication pipelined on a
//! stream.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use hyper_util::rt::TokioIo;
use keelson_formats::host::without_brackets;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::append_response::Result as Appended;
use keelson_grpc::raft::raft_client::RaftClient;
use keelson_grpc::repair::repair_client::RepairClient;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use prost::Message as _;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Status};
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

use super::codec::{self, log_id_to_wire, vote_to_wire};
use super::heartbeats::{self, Heartbeat, Heartbeats};
use super::machine::MachineSnapshot;
use super::snapshot::{self, SnapshotData};
use super::snapshot_sender;
use super::types::{Peer, PeerChannel, TypeConfig, Vote};
use crate::metrics::{self, PEER_FAILURES, PEER_SENT};

/// The size limit of a gRPC message between members, in bytes. A batch of entries may hold several
/// of the largest requests.
pub const MAX_PEER_MESSAGE: usize = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval and the timeout of HTTP/2 pings to a peer.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// The most that the kernel queues for a peer beyond what is in flight.
const MAX_UNSENT_BYTES: libc::c_int = 32 << 10;

/// The TLS client configuration for peers with an `https://` URL.
pub type PeerTls = Arc<rustls::ClientConfig>;

/// Opens channels to peers by URL, over the real network or a simulated one.
pub trait Connect: Send + Sync + 'static {
    /// Returns a channel that connects on first use, and reconnects when the connection is lost.
    fn channel(&self, url: &str) -> Result<PeerChannel, Status>;
}

/// Makes and keeps the connections to the members.
#[derive(Clone)]
pub struct Dialer {
    cluster_id: u64,
    connect: Arc<dyn Connect>,
    channels: Arc<Mutex<HashMap<String, PeerChannel>>>,
    /// The members to which the last replication stream could not be opened.
    unreachable: Arc<Mutex<HashSet<u64>>>,
    /// The members' current URLs. openraft keeps the URL with which a replication began, even after
    /// an update.
    peers: Arc<Mutex<HashMap<u64, Peer>>>,
    /// Counts the snapshot transfers that were started, which gives each its number.
    transfers: Arc<AtomicU64>,
    /// See [`Self::allowance`].
    allowance: Arc<Mutex<Duration>>,
}

impl Dialer {
    pub fn new(cluster_id: u64, tls: Option<PeerTls>) -> Self {
        Self::with_connector(cluster_id, Arc::new(Network { tls }))
    }

    /// Creates a dialer that opens its channels through `connect`.
    pub fn with_connector(cluster_id: u64, connect: Arc<dyn Connect>) -> Self {
        Self {
            cluster_id,
            connect,
            channels: Arc::default(),
            unreachable: Arc::default(),
            peers: Arc::default(),
            transfers: Arc::default(),
            allowance: Arc::default(),
        }
    }

    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Returns how much longer than usual a member's response may take. It is zero in a cluster
    /// without a witness.
    pub(super) fn allowance(&self) -> Duration {
        *self.allowance.lock()
    }

    pub(super) fn set_allowance(&self, allowance: Duration) {
        *self.allowance.lock() = allowance;
    }

    pub(super) fn set_peers(&self, peers: HashMap<u64, Peer>) {
        *self.peers.lock() = peers;
    }

    /// Returns a Raft client for the peer. It connects on first use, and reconnects when the
    /// connection is lost.
    pub fn client(&self, peer: &Peer) -> Result<RaftClient<PeerChannel>, Status> {
        let client = RaftClient::new(self.channel(peer)?);
        Ok(client
            .max_decoding_message_size(MAX_PEER_MESSAGE)
            .max_encoding_message_size(MAX_PEER_MESSAGE))
    }

    pub(crate) fn repair_client(&self, peer: &Peer) -> Result<RepairClient<PeerChannel>, Status> {
        Ok(RepairClient::new(self.channel(peer)?).max_decoding_message_size(MAX_PEER_MESSAGE))
    }

    /// Returns true if the last attempt to open a replication stream to the member failed. Only a
    /// leader makes such attempts.
    pub(crate) fn is_unreachable(&self, id: u64) -> bool {
        self.unreachable.lock().contains(&id)
    }

    /// Returns the cached channel to the peer's first URL, and creates it if there is none.
    fn channel(&self, peer: &Peer) -> Result<PeerChannel, Status> {
        let url = peer
            .urls
            .first()
            .ok_or_else(|| Status::unavailable("the member has no peer URL"))?;
        let mut channels = self.channels.lock();
        let channel = match channels.get(url) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.connect.channel(url)?;
                channels.insert(url.clone(), channel.clone());
                channel
            }
        };
        Ok(channel)
    }
}

/// Connects to peers over TCP, with TLS for `https://` URLs.
struct Network {
    tls: Option<PeerTls>,
}

impl Network {
    /// Creates a channel to `url` that connects on first use.
    fn dial(&self, url: &str) -> Result<Channel, Status> {
        let uri: Uri = url.parse().map_err(|error| {
            Status::unavailable(format!("{url} is not a valid peer URL: {error}"))
        })?;
        let tls = match uri.scheme_str() {
            Some("https") => Some(self.tls.clone().ok_or_else(|| {
                Status::unavailable(format!(
                    "{url} needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
                ))
            })?),
            _ => None,
        };
        // The connector below speaks TLS itself; to tonic the stream is a plain one, and it refuses
        // an https URI then.
        let plain = url.replacen("https://", "http://", 1);
        let endpoint = Endpoint::from_shared(plain)
            .map_err(|error| {
                Status::unavailable(format!("{url} is not a valid peer URL: {error}"))
            })?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(8 << 20);
        let Some(tls) = tls else {
            return Ok(endpoint.connect_lazy());
        };
        let connector = TlsConnector::from(tls);
        let connect = tower::service_fn(move |uri: Uri| {
            let connector = connector.clone();
            async move {
                let host = without_brackets(uri.host().unwrap_or_default()).to_owned();
                let name = ServerName::try_from(host.clone()).map_err(std::io::Error::other)?;
                let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(2380))).await?;
                stream.set_nodelay(true)?;
                limit_unsent_bytes(&stream);
                Ok::<_, std::io::Error>(TokioIo::new(connector.connect(name, stream).await?))
            }
        });
        Ok(endpoint.connect_with_connector_lazy(connect))
    }
}

/// Keeps a backlog of entries in HTTP/2's queue, where heartbeats and pings can overtake it. In the
/// socket's buffer it would delay them by seconds on a slow link. The connection also works on a
/// kernel that rejects the option.
fn limit_unsent_bytes(stream: &TcpStream) {
    let (limit, length) = (
        MAX_UNSENT_BYTES,
        size_of::<libc::c_int>() as libc::socklen_t,
    );
    // SAFETY: the descriptor is open, and the kernel reads `length` bytes from an integer of that
    // size.
    unsafe {
        libc::setsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_NOTSENT_LOWAT,
            (&raw const limit).cast(),
            length,
        )
    };
}

impl Connect for Network {
    fn channel(&self, url: &str) -> Result<PeerChannel, Status> {
        Ok(BoxCloneSyncService::new(
            self.dial(url)?
                .map_err(|error| Status::from_error(error.into())),
        ))
    }
}

impl RaftNetworkFactory<TypeConfig> for Dialer {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: u64, node: &Peer) -> PeerNetwork {
        PeerNetwork {
            dialer: self.clone(),
            target,
            peer: node.clone(),
            heartbeats: Mutex::default(),
        }
    }
}

/// The client through which openraft sends its RPCs to one member.
pub struct PeerNetwork {
    dialer: Dialer,
    target: u64,
    peer: Peer,
    /// The mutex is never locked. It makes this type `Sync`, as openraft demands.
    heartbeats: Mutex<Heartbeats>,
}

fn to_rpc_error(status: Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::FailedPrecondition => {
            RPCError::Unreachable(Unreachable::from_string(status))
        }
        _ => RPCError::Network(NetworkError::from_string(status)),
    }
}

/// Reports a response that cannot be decoded as a network error.
fn malformed(error: codec::Error) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error))
}

fn no_response() -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(
        "the peer ended the stream without a response",
    ))
}

fn with_timeout<T>(message: T, timeout: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    request
}

/// Ends a call that has waited for more than one attempt to connect, which openraft does not do.
/// The request's own `timeout` begins only when the channel is ready, so the calls to a member that
/// is cut off would pile up.
async fn bounded<T>(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, RPCError<TypeConfig>> {
    let response = tokio::time::timeout(CONNECT_TIMEOUT + timeout, call).await;
    let response = response.unwrap_or_else(|_| Err(Status::unavailable("no connection in time")));
    Ok(response.map_err(to_rpc_error)?.into_inner())
}

impl PeerNetwork {
    fn client(&self) -> Result<RaftClient<PeerChannel>, RPCError<TypeConfig>> {
        self.dial().map_err(to_rpc_error)
    }

    /// Returns a client for the target member at its current URL.
    fn dial(&self) -> Result<RaftClient<PeerChannel>, Status> {
        self.dialer.client(
            self.dialer
                .peers
                .lock()
                .get(&self.target)
                .unwrap_or(&self.peer),
        )
    }

    /// Records whether a call reached the peer. Logs once when the peer becomes unreachable, and
    /// once when it is back.
    fn record_reachability(&self, rejection: Option<&Status>) {
        PEER_FAILURES.add(&[&metrics::member(self.target)], rejection.is_some().into());
        let mut unreachable = self.dialer.unreachable.lock();
        let (name, member) = (self.peer.name.as_str(), format_args!("{:x}", self.target));
        match rejection {
            Some(rejection) if unreachable.insert(self.target) => {
                tracing::warn!(name, %member, error = %rejection, "a member is unreachable");
            }
            None if unreachable.remove(&self.target) => {
                tracing::info!(name, %member, "a member is reachable again")
            }
            _ => {}
        }
    }

    /// Sends a heartbeat that may outlive this call: see [`heartbeats`].
    async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        interval: Duration,
    ) -> heartbeats::Response {
        let heartbeat = Heartbeat {
            vote: request.vote,
            previous: request.prev_log_id,
            sent: tokio::time::Instant::now(),
        };
        let network = self.dialer.new_client(self.target, &self.peer).await;
        let call = async move {
            let mut responses = network.append(futures::stream::iter([request])).await?;
            let response = responses.next().await.ok_or_else(no_response)?;
            // A stream that is dropped before its end is reset.
            responses.next().await;
            response
        };
        self.heartbeats
            .get_mut()
            .send(heartbeat, interval, call)
            .await
    }

    /// Opens a replication stream.
    async fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> Result<AppendResults<'static>, RPCError<TypeConfig>> {
        let (cluster_id, target) = (self.dialer.cluster_id, self.target);
        let requests = requests.map(move |request| append_request(cluster_id, target, &request));
        let sent = PEER_SENT.with(&[&metrics::member(target)]);
        let requests = requests.inspect(move |request| {
            sent.inc_by(request.encoded_len() as u64);
        });
        // tonic needs a 'static stream, which the input is. It need not be Sync.
        let responses = self.client()?.append(requests).await;
        self.record_reachability(responses.as_ref().err());
        let responses = responses.map_err(to_rpc_error)?.into_inner();
        let results = responses
            .map(|response| append_result(response.map_err(to_rpc_error)?).map_err(malformed));
        Ok(Box::pin(results))
    }

    fn vote_request(&self, rpc: &VoteRequest<TypeConfig>) -> wire::VoteRequest {
        wire::VoteRequest {
            cluster_id: self.dialer.cluster_id,
            target: self.target,
            vote: Some(vote_to_wire(&rpc.vote)),
            last_log_id: rpc.last_log_id.as_ref().map(log_id_to_wire),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        }
    }
}

fn vote_response(response: wire::VoteResponse) -> Result<VoteResponse<TypeConfig>, codec::Error> {
    Ok(VoteResponse {
        vote: codec::required_vote(response.vote)?,
        vote_granted: response.granted,
        last_log_id: response.last_log_id.map(codec::log_id),
    })
}

fn append_request(
    cluster_id: u64,
    target: u64,
    request: &AppendEntriesRequest<TypeConfig>,
) -> wire::AppendRequest {
    wire::AppendRequest {
        cluster_id,
        target,
        vote: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_wire),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_wire),
        entries: request.entries.iter().map(codec::entry_to_wire).collect(),
    }
}

fn append_result(response: wire::AppendResponse) -> Result<AppendResult<TypeConfig>, codec::Error> {
    Ok(
        match response.result.ok_or(codec::Error::Lacks("result"))? {
            Appended::Appended(appended) => Ok(appended.last.map(codec::log_id)),
            Appended::Conflict(id) => Err(AppendError::Conflict {
                log_id: codec::log_id(id),
                hint: None,
            }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(codec::vote(vote))),
        },
    )
}

type AppendResults<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let mut responses = self
            .stream_append(futures::stream::iter([rpc]), option)
            .await?;
        responses.next().await.ok_or_else(no_response)?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // openraft's back-off for an unreachable member runs inside this stream, so dialling
            // before its first item would spin.
            let Some(first) = input.next().await else {
                let nothing: AppendResults<'s> = Box::pin(futures::stream::empty());
                return Ok(nothing);
            };
            // Replication never knows the length of its stream, so a single empty request is a
            // heartbeat.
            if first.entries.is_empty() && input.size_hint().1 == Some(0) {
                let response = self.heartbeat(first, option.hard_ttl()).await?;
                return Ok(futures::stream::iter([Ok(response)]).boxed());
            }
            self.append(futures::stream::iter([first]).chain(input))
                .await
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let timeout = option.soft_ttl() + self.dialer.allowance();
        let request = with_timeout(self.vote_request(&rpc), timeout);
        let response = bounded(timeout, self.client()?.vote(request)).await?;
        vote_response(response).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let timeout = option.soft_ttl() + self.dialer.allowance();
        let request = with_timeout(self.vote_request(&rpc), timeout);
        let response = bounded(timeout, self.client()?.pre_vote(request)).await?;
        vote_response(response).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: MachineSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreachable =
            |status: Status| StreamingError::Unreachable(Unreachable::from_string(status));
        let client = self.dial().map_err(unreachable)?;
        let head = wire::SnapshotHead {
            cluster_id: self.dialer.cluster_id,
            target: self.target,
            vote: Some(vote_to_wire(&vote)),
            last_log_id: snapshot.meta.last_log_id.as_ref().map(log_id_to_wire),
            membership_log_id: snapshot
                .meta
                .last_membership
                .log_id()
                .as_ref()
                .map(log_id_to_wire),
            membership: Some(codec::membership_to_wire(
                snapshot.meta.last_membership.membership(),
            )),
            format: snapshot::FORMAT,
            ticket: 0,
        };
        let transfer = self.dialer.transfers.fetch_add(1, Ordering::Relaxed);
        let sending = snapshot_sender::send(client, head, snapshot.snapshot, transfer);
        let response = tokio::select! {
            biased;
            response = sending => response.map_err(unreachable)?,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let vote = codec::required_vote(response.vote)
            .map_err(|error| StreamingError::Network(NetworkError::from_string(error)))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = wire::TransferLeaderRequest {
            cluster_id: self.dialer.cluster_id,
            from_leader: Some(vote_to_wire(request.from_leader())),
            target: *request.to_node_id(),
            last_log_id: request.last_log_id().map(log_id_to_wire),
        };
        let timeout = option.soft_ttl();
        let request = with_timeout(message, timeout);
        let response = bounded(timeout, self.client()?.transfer_leader(request)).await?;
        if !response.rejected.is_empty() {
            tracing::info!(
                reason = response.rejected,
                target = self.target,
                "leader transfer rejected"
            );
        }
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use tonic::body::Body;

    use super::*;

    /// A network in which nobody responds.
    #[derive(Default)]
    struct Nobody(Arc<AtomicU32>);

    impl Connect for Nobody {
        fn channel(&self, _: &str) -> Result<PeerChannel, Status> {
            let dialed = self.0.clone();
            Ok(BoxCloneSyncService::new(tower::service_fn(
                move |_: http::Request<Body>| {
                    dialed.fetch_add(1, Ordering::SeqCst);
                    std::future::ready(Err(Status::unavailable("nobody is there")))
                },
            )))
        }
    }

    /// A network that drops every packet.
    struct Silence;

    impl Connect for Silence {
        fn channel(&self, _: &str) -> Result<PeerChannel, Status> {
            let call = |_: http::Request<Body>| std::future::pending();
            Ok(BoxCloneSyncService::new(tower::service_fn(call)))
        }
    }

    async fn client_in(network: impl Connect) -> PeerNetwork {
        let peer = Peer {
            name: "m2".to_owned(),
            urls: vec!["http://m2".to_owned()],
        };
        let mut dialer = Dialer::with_connector(1, Arc::new(network));
        dialer.new_client(2, &peer).await
    }

    #[tokio::test(start_paused = true)]
    async fn calls_to_a_member_that_is_cut_off_end() {
        let mut network = client_in(Silence).await;
        let ttl = Duration::from_millis(100);
        let vote = || VoteRequest::new(Vote::new(1, 1), None);
        let calls = async {
            let option = || RPCOption::new(ttl);
            assert!(network.vote(vote(), option()).await.is_err());
            assert!(network.pre_vote(vote(), option()).await.is_err());
        };
        let limit = 2 * (CONNECT_TIMEOUT + ttl);
        assert!(tokio::time::timeout(limit, calls).await.is_ok());
    }

    #[tokio::test]
    async fn a_member_that_is_away_is_not_dialed_before_there_is_something_to_send() {
        let dialed = Arc::new(AtomicU32::new(0));
        let mut network = client_in(Nobody(dialed.clone())).await;
        let option = || RPCOption::new(Duration::from_millis(100));
        // The input is silent as long as openraft holds back.
        let silent = network.stream_append(futures::stream::pending(), option());
        assert!(futures::FutureExt::now_or_never(silent).is_none());
        assert_eq!(dialed.load(Ordering::SeqCst), 0);

        let request = AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let refused = network
            .stream_append(futures::stream::iter([request]), option())
            .await;
        assert!(matches!(refused.err(), Some(RPCError::Unreachable(_))));
        assert_eq!(dialed.load(Ordering::SeqCst), 1);
    }
}
