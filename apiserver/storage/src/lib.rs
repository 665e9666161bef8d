//! The store as the API server sees it: an etcd v3 client with optimistic transactions.
//!
//! - [`Store`] is the cheap handle. Calls go through a task (`connection`) that keeps a connection,
//!   batches what is queued into raftstore's pipelined stream, or makes plain unary calls where the
//!   store is an etcd. Each worker thread of the REST listener has a task of its own
//!   (`per_thread`).
//! - [`Write`] and [`Outcome`] are the one transaction that the pipeline makes: the key must still
//!   be at a known revision. It commits at most once: a lost response is resolved by asking again
//!   under the same condition.
//! - [`Pages`] reads a range of any size in pieces of a few MiB.
//! - Values are encrypted and decrypted on their way (`encrypted`): callers see plain ones.
//! - Several endpoints are tried in turn, and one that hangs is left (`discovery`); a call
//!   fails only when none has responded within its deadline.

#![forbid(unsafe_code)]

pub mod author;
pub mod compaction;
mod connection;
mod discovery;
mod encrypted;
pub mod encryption;
mod endpoints;
mod error;
mod extra_operation;
pub mod health;
mod leases;
pub mod members;
mod pages;
mod per_thread;
mod transaction;
mod unary;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use encrypted::decryption_error;
use encryption::Encryption;
pub use encryption::undecryptable;
pub use endpoints::{
    ConfigurationError, Connection, Endpoints, StoreTls, connect_by_tcp, with_tls,
    with_tls_trusting,
};
pub use error::Error;
pub use extra_operation::ExtraOperation;
use keelson_grpc::etcdserverpb::{RangeRequest, RangeResponse, WatchResponse};
use keelson_grpc::mvccpb::event::EventType;
use keelson_grpc::store::{ReadIndexRequest, answer, call};
use keelson_process::{Backoff, Eagerness};
use leases::Leases;
pub use pages::Pages;
pub use per_thread::{Lane, PerThread};
use tokio::sync::{mpsc, oneshot};
pub use transaction::{Condition, Outcome, Stored, Write};

/// Calls that wait for the connection's task. Beyond that, callers wait to enqueue theirs.
const QUEUE: usize = 8192;
/// How long a call may take over all its attempts.
const DEADLINE: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// A store on the same machine responds to a read within this time.
const READ_SOON: Duration = Duration::from_micros(200);
/// A write, too, if its disk is quick and nobody else writes. Others who need the CPU end the spin.
const WRITE_SOON: Duration = Duration::from_micros(600);

/// A call on its way to the store.
pub(crate) struct Pending {
    pub request: call::Request,
    /// The caller's span, if it is part of a trace; else empty.
    pub traceparent: String,
    /// The most that the call adds to a message.
    pub bytes: usize,
    pub reply: oneshot::Sender<Result<answer::Response, Error>>,
}

impl Pending {
    /// A call's ID, tags and lengths take less than this.
    const FRAMING_BYTES: usize = 32;

    /// Fails for a call that no store takes. To send it would end the stream for all other calls
    /// too.
    fn new(
        request: call::Request,
        traceparent: String,
        reply: oneshot::Sender<Result<answer::Response, Error>>,
    ) -> Result<Pending, Error> {
        let bytes = request.encoded_len();
        if bytes > keelson_grpc::pipeline::MAX_CALL_BYTES {
            let message = format!(
                "etcdserver: request is too large: it has {bytes} bytes, which no store accepts"
            );
            return Err(Error::Refused {
                code: tonic::Code::InvalidArgument,
                message,
            });
        }
        Ok(Pending {
            bytes: bytes + traceparent.len() + Pending::FRAMING_BYTES,
            request,
            traceparent,
            reply,
        })
    }
}

/// The queue of a connection's task.
#[derive(Clone)]
struct Queue {
    calls: mpsc::Sender<Pending>,
    reads: Arc<Eagerness>,
    writes: Arc<Eagerness>,
}

impl Lane for Queue {
    fn has_ended(&self) -> bool {
        self.calls.is_closed()
    }
}

/// The handle; clone it freely.
#[derive(Clone)]
pub struct Store {
    queues: Arc<PerThread<Queue>>,
    endpoints: Arc<Endpoints>,
    leases: Arc<Leases>,
    encryption: Encryption,
}

impl Store {
    /// Starts the task on the present tokio runtime. It ends with the last handle; `failed` is
    /// called if it ends otherwise.
    pub fn start(endpoints: Endpoints, failed: impl Fn(String) + Send + Sync + 'static) -> Store {
        Store::start_tasks(endpoints, Arc::new(failed))
    }

    /// It is not generic, so that the tasks are compiled and optimized in this crate.
    fn start_tasks(endpoints: Endpoints, failed: Arc<dyn Fn(String) + Send + Sync>) -> Store {
        let endpoints = Arc::new(endpoints);
        keelson_process::spawn(discovery::run(Arc::downgrade(&endpoints)));
        let connection_endpoints = endpoints.clone();
        let queues = PerThread::new(move || {
            let (queue, calls) = mpsc::channel(QUEUE);
            let task = keelson_process::spawn(connection::run(calls, connection_endpoints.clone()));
            let failed = failed.clone();
            keelson_process::spawn(async move {
                // One that was cancelled went with its runtime.
                if let Err(error) = task.await
                    && error.is_panic()
                {
                    failed(format!("the store client failed: {error}"));
                }
            });
            let (reads, writes) = (Eagerness::new(READ_SOON), Eagerness::new(WRITE_SOON));
            Queue {
                calls: queue,
                reads: Arc::new(reads),
                writes: Arc::new(writes),
            }
        });
        Store {
            queues: Arc::new(queues),
            endpoints,
            leases: Arc::default(),
            encryption: Encryption::default(),
        }
    }

    pub fn encrypted(self, encryption: Encryption) -> Store {
        Store { encryption, ..self }
    }

    pub fn endpoints(&self) -> &Endpoints {
        &self.endpoints
    }

    /// Whether the key's values are encrypted at rest.
    pub fn encrypts(&self, key: &[u8]) -> bool {
        self.encryption
            .rules()
            .is_some_and(|rules| rules.providers(key).is_some_and(|it| it.encrypts()))
    }

    /// One attempt; the response or why there is none.
    async fn call(&self, request: call::Request) -> Result<answer::Response, Error> {
        let (reply, response) = oneshot::channel();
        let traceparent = keelson_process::telemetry::current_traceparent().unwrap_or_default();
        let queue = self.queues.get();
        let eagerness = match request {
            call::Request::Txn(_) => &queue.writes,
            _ => &queue.reads,
        };
        queue
            .calls
            .send(Pending::new(request, traceparent, reply)?)
            .await
            .map_err(|_| Error::Stopped)?;
        eagerness
            .wait(response)
            .await
            .unwrap_or(Err(Error::Lost("the connection's task ended".to_owned())))
    }

    /// Attempts until the deadline, for calls that may be repeated.
    async fn persistent(&self, request: call::Request) -> Result<answer::Response, Error> {
        let mut backoff = BACKOFF;
        let attempts = async {
            loop {
                match self.call(request.clone()).await {
                    Err(error) if error.is_transient() => {
                        tracing::debug!(%error, "store call is tried again");
                        tokio::time::sleep(backoff.fail()).await;
                    }
                    outcome => return outcome,
                }
            }
        };
        tokio::time::timeout(DEADLINE, attempts)
            .await
            .unwrap_or(Err(Error::TimedOut))
    }

    /// A value that cannot be decrypted comes as a marker, which begins with `k8s:enc:`.
    #[keelson_process::boxed]
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        Ok(self.decrypted_range(request).await?.0)
    }

    /// Also whether any of the values would be written with another encryption key now.
    async fn decrypted_range(&self, request: RangeRequest) -> Result<(RangeResponse, bool), Error> {
        let answer::Response::Range(mut response) =
            self.persistent(call::Request::Range(request)).await?
        else {
            return Err(Error::Protocol(
                "the response to a range is of another type",
            ));
        };
        let is_stale = match self.encryption.rules() {
            Some(rules) => encrypted::decrypt(&rules, &mut response.kvs).await,
            None => false,
        };
        Ok((response, is_stale))
    }

    /// The newest value of one key and the store's revision at that time. A value that cannot be
    /// decrypted is an error.
    #[keelson_process::boxed]
    pub async fn get(&self, key: &str) -> Result<(Option<Stored>, i64), Error> {
        self.get_with_staleness(key)
            .await
            .map(|(stored, revision, _)| (stored, revision))
    }

    /// The same, and whether the value would be written with another encryption key now.
    pub async fn get_with_staleness(
        &self,
        key: &str,
    ) -> Result<(Option<Stored>, i64, bool), Error> {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            ..Default::default()
        };
        let (response, is_stale) = self.decrypted_range(request).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let stored = response.kvs.into_iter().next().map(Stored::from);
        if let Some(stored) = &stored {
            encrypted::require_decrypted(key, &stored.value)?;
        }
        Ok((stored, revision, is_stale))
    }

    /// Does to the events of a watch what [`range`](Self::range) does to its values.
    pub async fn decrypt_events(&self, response: &mut WatchResponse) {
        let Some(rules) = self.encryption.rules() else {
            return;
        };
        for event in response
            .events
            .iter_mut()
            .filter(|event| event.r#type != EventType::Delete as i32)
        {
            encrypted::decrypt(&rules, event.kv.as_mut_slice()).await;
        }
    }

    /// A revision that a read must have seen to be linearizable.
    pub async fn read_index(&self) -> Result<i64, Error> {
        match self
            .persistent(call::Request::ReadIndex(ReadIndexRequest {}))
            .await?
        {
            answer::Response::ReadIndex(response) => {
                Ok(response.header.map_or(0, |header| header.revision))
            }
            _ => Err(Error::Protocol(
                "the response to a read index is of another type",
            )),
        }
    }

    /// A lease that lives at least so long, for a write that expires.
    pub async fn lease(&self, time_to_live: Duration) -> Result<i64, Error> {
        tokio::time::timeout(DEADLINE, self.leases.of(time_to_live, &self.endpoints))
            .await
            .unwrap_or(Err(Error::TimedOut))
    }

    /// Commits the write, or says what stood in its way. `Err` means that the outcome is unknown or
    /// the store is away.
    #[keelson_process::boxed]
    pub async fn commit(&self, write: &Write) -> Result<Outcome, Error> {
        self.commit_by(write, None).await
    }

    /// The same, and tells the history who made the write.
    pub async fn commit_by(
        &self,
        write: &Write,
        author: Option<&author::Author>,
    ) -> Result<Outcome, Error> {
        self.transact(write, write.to_request(), author).await
    }

    /// The same for the renewal of a Lease, which a power cut may undo.
    pub async fn commit_renewal(&self, write: &Write) -> Result<Outcome, Error> {
        self.transact(write, write.to_marked(keelson_grpc::RENEWAL), None)
            .await
    }

    /// As [`commit_by`](Self::commit_by), for a write that a full store is to take from its
    /// reserve.
    pub async fn commit_essential(
        &self,
        write: &Write,
        author: Option<&author::Author>,
    ) -> Result<Outcome, Error> {
        self.transact(write, write.to_marked(keelson_grpc::ESSENTIAL), author)
            .await
    }

    async fn transact(
        &self,
        write: &Write,
        mut request: keelson_grpc::etcdserverpb::TxnRequest,
        mut author: Option<&author::Author>,
    ) -> Result<Outcome, Error> {
        let rules = self.encryption.rules();
        if let Some(rules) = &rules {
            encrypted::encrypt_transaction(rules, &mut request)?;
        }
        let mut doubtful = false;
        let mut backoff = BACKOFF;
        let attempts = async {
            loop {
                match self
                    .call(call::Request::Txn(author::stamped(request.clone(), author)))
                    .await
                {
                    Ok(answer::Response::Txn(mut response)) => {
                        if let Some(rules) = &rules {
                            encrypted::decrypt_transaction(rules, &mut response).await;
                        }
                        return write.outcome(response, doubtful);
                    }
                    Ok(_) => {
                        return Err(Error::Protocol(
                            "the response to a transaction is of another type",
                        ));
                    }
                    // A full store takes no put, and it is deletes that make room.
                    Err(Error::Refused {
                        code: tonic::Code::ResourceExhausted,
                        ..
                    }) if write.value.is_none() && author.is_some() => author = None,
                    Err(error) if error.is_transient() => {
                        tracing::debug!(%error, key = write.key, "transaction is tried again");
                        doubtful |= error.may_have_committed();
                        tokio::time::sleep(backoff.fail()).await;
                    }
                    Err(error) => return Err(error),
                }
            }
        };
        tokio::time::timeout(DEADLINE, attempts)
            .await
            .unwrap_or(Err(Error::TimedOut))
    }
}
