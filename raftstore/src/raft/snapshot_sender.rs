//! A snapshot on its way out: in chunks, and after a broken connection from where the other side
//! is, also if that was started again meanwhile.

use std::time::Duration;

use keelson_grpc::raft as wire;
use keelson_grpc::raft::raft_client::RaftClient;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::off_thread;
use super::snapshot::{Pinned, SnapshotData};
use super::types::PeerChannel;

/// The size at which a chunk is sent. It is small in tests, so that a small state takes many chunks
/// too.
const CHUNK_BYTES: usize = if cfg!(test) { 1 << 10 } else { 512 << 10 };
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A transfer fails after this many attempts in a row that deliver no record. openraft then decides
/// again what to send.
const MAX_ATTEMPTS_WITHOUT_PROGRESS: u32 = 10;
/// How long to wait for a receiver that stops responding during a transfer. It may be restarting
/// and can resume this snapshot, whereas another would start from the beginning. The snapshot stays
/// pinned meanwhile.
const RECEIVER_RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a snapshot until it is installed, resuming after interruptions. `transfer` is a number
/// that is unique in this process.
pub async fn send(
    mut client: RaftClient<PeerChannel>,
    head: wire::SnapshotHead,
    data: SnapshotData,
    transfer: u64,
) -> Result<wire::SnapshotResponse, Status> {
    let request = wire::BeginSnapshotRequest {
        cluster_id: head.cluster_id,
        target: head.target,
        vote: head.vote,
        picture: transfer,
    };
    let mut reached = 0;
    let mut failed_attempts = 0;
    let mut last_response = None;
    loop {
        let outcome = match begin(&mut client, request).await {
            Ok(begun) => {
                last_response = Some(Instant::now());
                if begun.records > reached {
                    (reached, failed_attempts) = (begun.records, 0);
                }
                send_remaining(&mut client, head.clone(), data.clone(), begun).await
            }
            Err(rejection)
                if is_unreachable(&rejection)
                    && last_response.is_some_and(|last_response| {
                        last_response.elapsed() < RECEIVER_RESTART_TIMEOUT
                    }) =>
            {
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(rejection) => Err(rejection),
        };
        let Err(rejection) = outcome else {
            return outcome;
        };
        failed_attempts += 1;
        tracing::info!(error = %rejection, records = reached, "a snapshot transfer was interrupted");
        if failed_attempts >= MAX_ATTEMPTS_WITHOUT_PROGRESS {
            return Err(rejection);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns true if the status means that the receiver did not respond or is not ready.
fn is_unreachable(rejection: &Status) -> bool {
    matches!(
        rejection.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown
    )
}

/// Asks the receiver for a ticket, and for the number of records that it already has.
async fn begin(
    client: &mut RaftClient<PeerChannel>,
    request: wire::BeginSnapshotRequest,
) -> Result<wire::BeginSnapshotResponse, Status> {
    let mut request = tonic::Request::new(request);
    request.set_timeout(RESPONSE_TIMEOUT);
    Ok(client.begin_snapshot(request).await?.into_inner())
}

/// Streams the records that the receiver lacks, and waits until it has installed the snapshot.
async fn send_remaining(
    client: &mut RaftClient<PeerChannel>,
    head: wire::SnapshotHead,
    data: SnapshotData,
    begun: wire::BeginSnapshotResponse,
) -> Result<wire::SnapshotResponse, Status> {
    let head = wire::SnapshotHead {
        ticket: begun.ticket,
        ..head
    };
    let SnapshotData::Own(pinned) = data else {
        return Err(Status::internal("a received snapshot is not sent on"));
    };
    let chunks = chunks(Some(head), begun.records, *pinned);
    Ok(client.install_snapshot(chunks).await?.into_inner())
}

/// Streams a pinned state as chunks, skipping the first `received` records.
pub fn chunks(
    head: Option<wire::SnapshotHead>,
    received: u64,
    pinned: Pinned,
) -> impl futures::Stream<Item = wire::SnapshotChunk> + Send + 'static {
    off_thread::stream(4, move |send| {
        if let Err(error) = send_chunks(head, received, &pinned, send) {
            tracing::error!(%error, "cannot read the snapshot that is being sent");
        }
    })
}

/// Passes the records after the first `received` to `send`, in chunks. The last chunk has the
/// checksum of all records, so that the receiver can detect a truncated stream. Stops early if
/// `send` returns false.
fn send_chunks(
    head: Option<wire::SnapshotHead>,
    received: u64,
    pinned: &Pinned,
    send: &mut dyn FnMut(wire::SnapshotChunk) -> bool,
) -> crate::disk::Result<()> {
    let mut chunk = wire::SnapshotChunk {
        head,
        ..Default::default()
    };
    let mut bytes = 0;
    let mut checksum = crc32fast::Hasher::new();
    let mut count = 0;
    for record in pinned.records() {
        let (key, value) = record?;
        checksum.update(&key);
        checksum.update(&value);
        count += 1;
        if count <= received {
            continue;
        }
        bytes += key.len() + value.len();
        chunk.records.push(wire::Record {
            key: key.into(),
            value,
        });
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            if !send(std::mem::take(&mut chunk)) {
                return Ok(());
            }
        }
    }
    chunk.end = Some(wire::SnapshotEnd {
        checksum: checksum.finalize(),
        records: count,
    });
    // Nothing is left to do if the receiver has disconnected.
    let _ = send(chunk);
    Ok(())
}
