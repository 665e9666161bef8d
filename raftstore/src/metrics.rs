//! What etcd's dashboard and alerts read, under etcd's names.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use keelson_process::metrics::{Buckets, Counter, Counters, Gauges, Histograms};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::{Code, Status};

pub static HAS_LEADER: Gauges = Gauges::new(
    "etcd_server_has_leader",
    "Whether the member knows of a leader",
    &[],
);
pub static IS_LEADER: Gauges =
    Gauges::new("etcd_server_is_leader", "Whether the member leads", &[]);
pub static IS_LEARNER: Gauges = Gauges::new(
    "etcd_server_is_learner",
    "Whether the member is a learner",
    &[],
);
pub static LEADER_CHANGES: Counters = Counters::new(
    "etcd_server_leader_changes_seen_total",
    "Leaders that the member has seen",
    &[],
);
pub static PROPOSALS_PENDING: Gauges =
    Gauges::new("etcd_server_proposals_pending", "Proposals that wait", &[]);
pub static PROPOSALS_FAILED: Counters = Counters::new(
    "etcd_server_proposals_failed_total",
    "Failed proposals",
    &[],
);
pub static COMMITTED: Gauges = Gauges::new(
    "etcd_server_proposals_committed_total",
    "The committed index",
    &[],
);
pub static APPLIED: Gauges = Gauges::new(
    "etcd_server_proposals_applied_total",
    "The applied index",
    &[],
);
pub static QUOTA: Gauges = Gauges::new(
    "etcd_server_quota_backend_bytes",
    "The quota of the database",
    &[],
);
pub static SIZE: Gauges = Gauges::new(
    "etcd_mvcc_db_total_size_in_bytes",
    "The size of the database on disk",
    &[],
);
pub static SIZE_IN_USE: Gauges = Gauges::new(
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "The size of the keys and their history",
    &[],
);

pub static REPAIRING: Gauges = Gauges::new(
    "keelson_raftstore_repairing",
    "Whether the member's data is damaged and not yet repaired",
    &[],
);
pub static LAST_REPAIR: Gauges = Gauges::new(
    "keelson_raftstore_last_repair_timestamp_seconds",
    "When the member last repaired itself, or 0",
    &[],
);
pub static COMPARISONS: Counters = Counters::new(
    "keelson_raftstore_comparisons_total",
    "Comparisons of the member's keys with the others'",
    &["result"],
);
pub static ALARMS: Gauges = Gauges::new(
    "keelson_raftstore_alarms",
    "Members that have raised the alarm NOSPACE or CORRUPT",
    &["alarm"],
);

const OF_DISK: Buckets = Buckets::Exponential(0.001, 2.0, 14);
pub static LOG_SYNC: Histograms = Histograms::new(
    "etcd_disk_wal_fsync_duration_seconds",
    "Writing and syncing the Raft log",
    &[],
    OF_DISK,
);
pub static STATE_SYNC: Histograms = Histograms::new(
    "etcd_disk_backend_commit_duration_seconds",
    "Syncing the database at a checkpoint",
    &[],
    OF_DISK,
);

pub static PEER_SENT: Counters = Counters::new(
    "etcd_network_peer_sent_bytes_total",
    "Log entries and heartbeats sent to a member",
    &["To"],
);
pub static PEER_RECEIVED: Counters = Counters::new(
    "etcd_network_peer_received_bytes_total",
    "Log entries and heartbeats from a member",
    &["From"],
);
pub static PEER_FAILURES: Counters = Counters::new(
    "etcd_network_peer_sent_failures_total",
    "Failed attempts to send to a member",
    &["To"],
);
pub static PEER_ROUND_TRIP: Histograms = Histograms::new(
    "etcd_network_peer_round_trip_time_seconds",
    "Round trips by which the leader confirms reads",
    &["To"],
    Buckets::Exponential(0.0001, 2.0, 16),
);
static CLIENT_SENT: Counters = Counters::new(
    "etcd_network_client_grpc_sent_bytes_total",
    "Bytes sent to gRPC clients",
    &[],
);
static CLIENT_RECEIVED: Counters = Counters::new(
    "etcd_network_client_grpc_received_bytes_total",
    "Bytes received from gRPC clients",
    &[],
);

const OF_METHOD: &[&str] = &["grpc_service", "grpc_method", "grpc_type"];
static STARTED: Counters =
    Counters::new("grpc_server_started_total", "Calls that began", OF_METHOD);
static HANDLED: Counters = Counters::new(
    "grpc_server_handled_total",
    "Calls that ended",
    &["grpc_service", "grpc_method", "grpc_type", "grpc_code"],
);
static HANDLING: Histograms = Histograms::new(
    "grpc_server_handling_seconds",
    "How long a call took",
    OF_METHOD,
    Buckets::Listed(&[
        0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    ]),
);

/// A member's id as a label.
pub fn member(id: u64) -> String {
    format!("{id:x}")
}

/// A call of the KV service, by whichever way it came.
pub async fn unary<T>(
    method: &'static str,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let (mut call, began) = (
        Call::begin(["etcdserverpb.KV", method, "unary"]),
        std::time::Instant::now(),
    );
    let outcome = work.await;
    HANDLING.time(&call.labels, began.elapsed());
    call.code = outcome.as_ref().map_or_else(Status::code, |_| Code::Ok);
    outcome
}

/// Counts as handled when it is dropped.
pub struct Call {
    labels: [&'static str; 3],
    code: Code,
}

impl Call {
    /// A stream, which lasts until its client ends it.
    pub fn stream(service: &'static str, method: &'static str) -> Call {
        Call::begin([service, method, "bidi_stream"])
    }

    fn begin(labels: [&'static str; 3]) -> Call {
        STARTED.inc(&labels);
        Call {
            labels,
            code: Code::Cancelled,
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let [service, method, kind] = self.labels;
        match self.code {
            // As Go spells them.
            Code::Ok => HANDLED.inc(&[service, method, kind, "OK"]),
            Code::Cancelled => HANDLED.inc(&[service, method, kind, "Canceled"]),
            other => HANDLED.inc(&[service, method, kind, &format!("{other:?}")]),
        }
    }
}

/// A connection whose bytes are counted if it is a client's.
pub struct Metered<Stream> {
    stream: Stream,
    received: Counter,
    sent: Counter,
}

impl<Stream> Metered<Stream> {
    pub fn new(stream: Stream, is_of_client: bool) -> Self {
        let counter = |of: &'static Counters| {
            if is_of_client {
                of.with(&[])
            } else {
                Counter::default()
            }
        };
        Self {
            stream,
            received: counter(&CLIENT_RECEIVED),
            sent: counter(&CLIENT_SENT),
        }
    }

    fn count_sent(&self, written: io::Result<usize>) -> Poll<io::Result<usize>> {
        self.sent
            .inc_by(written.as_ref().map_or(0, |count| *count as u64));
        Poll::Ready(written)
    }
}

impl<Stream: AsyncRead + Unpin> AsyncRead for Metered<Stream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, into));
        self.received.inc_by((into.filled().len() - before) as u64);
        Poll::Ready(read)
    }
}

impl<Stream: AsyncWrite + Unpin> AsyncWrite for Metered<Stream> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.count_sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, pieces));
        self.count_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
