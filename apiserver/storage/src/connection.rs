//! The task through which a thread's calls go: one connection, batches by draining, responses in
//! any order.
//!
//! It opens raftstore's pipelined stream, without HTTP/2 where both are on one machine
//! ([`keelson_grpc::line`]); a store that does not know it (an etcd) gets unary calls instead. When
//! the connection is lost, the calls under way fail as `Lost` (their outcome is unknown) and the
//! next endpoint is tried.

use std::collections::HashMap;
use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use keelson_grpc::line::{Messages, PREFACE};
use keelson_grpc::pipeline::{BATCH_BYTES, MAX_BYTES_IN_FLIGHT, MAX_CALLS_IN_FLIGHT};
use keelson_grpc::store::store_client::StoreClient;
use keelson_grpc::store::{Call, PipelineRequest, PipelineResponse, answer, call};
use keelson_process::{Backoff, FileStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::codec::Framed;
use tokio_util::sync::PollSender;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use super::endpoints::{Connection, Endpoints};
use super::{Error, Pending, unary};

/// Calls in one message.
const BATCH: usize = 128;
/// How long a write may wait for others while its thread is busy making them.
const GATHERING: Duration = Duration::from_millis(2);
/// A store that says nothing for so long while calls wait has stopped. Sooner, a slow response that
/// is still wanted would be cut off.
const SILENCE: Duration = super::DEADLINE;
const GREETING: Duration = Duration::from_secs(2);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

type Reply = oneshot::Sender<Result<answer::Response, Error>>;

/// The calls that have been sent and not answered.
#[derive(Default)]
struct InFlight {
    /// The reply channel and the size of each call, by its ID.
    calls: HashMap<u64, (Reply, usize)>,
    bytes: usize,
    last_id: u64,
}

impl InFlight {
    fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns how many calls the next message may have.
    fn room(&self) -> usize {
        if self.bytes >= MAX_BYTES_IN_FLIGHT {
            return 0;
        }
        MAX_CALLS_IN_FLIGHT
            .saturating_sub(self.calls.len())
            .min(BATCH)
    }

    /// Makes a message of the first calls of `batch`: of as many as fit into [`BATCH_BYTES`], and
    /// of at least one.
    fn next_message(&mut self, batch: &mut Vec<Pending>) -> PipelineRequest {
        let mut bytes = 0;
        let fitting = batch.iter().take_while(|pending| {
            bytes += pending.bytes;
            bytes <= BATCH_BYTES
        });
        let count = fitting.count().max(1);
        let mut calls = Vec::with_capacity(count);
        for Pending {
            request,
            traceparent,
            bytes,
            reply,
        } in batch.drain(..count)
        {
            self.last_id += 1;
            self.bytes += bytes;
            self.calls.insert(self.last_id, (reply, bytes));
            calls.push(Call {
                id: self.last_id,
                request: Some(request),
                traceparent,
            });
        }
        PipelineRequest { calls }
    }

    fn remove(&mut self, id: u64) -> Option<Reply> {
        let (reply, bytes) = self.calls.remove(&id)?;
        self.bytes -= bytes;
        Some(reply)
    }
}

type Direct = Framed<FileStream, Messages<PipelineRequest, PipelineResponse>>;

enum Line {
    /// Without HTTP/2, to a store on this machine.
    Direct(Direct),
    Pipelined(mpsc::Sender<PipelineRequest>, Streaming<PipelineResponse>),
    Unary(Channel),
}

/// How a line ended.
enum End {
    Lost,
    Finished,
}

pub(super) async fn run(mut calls: mpsc::Receiver<Pending>, endpoints: Arc<Endpoints>) {
    keelson_process::supervised!("store-connection", serve(&mut calls, &endpoints)).await
}

async fn serve(calls: &mut mpsc::Receiver<Pending>, endpoints: &Endpoints) {
    let mut backoff = BACKOFF;
    loop {
        let (line, endpoint) = match open(endpoints).await {
            Ok(opened) => opened,
            Err(error) => {
                tracing::warn!(%error, "store is not reachable");
                if !fail_waiting(calls, &error, backoff.fail()).await {
                    return;
                }
                continue;
            }
        };
        backoff.reset();
        let is_current = || endpoints.choice().current() == endpoint;
        let spoken = async {
            match line {
                Line::Direct(line) => {
                    let (requests, answers) = line.split();
                    pipelined(calls, requests, answers, is_current).await
                }
                Line::Pipelined(requests, answers) => {
                    pipelined(calls, PollSender::new(requests), answers, is_current).await
                }
                Line::Unary(channel) => unary_calls(calls, channel).await,
            }
        };
        // Calls that are under way go with their line, and their callers take that as a lost
        // response.
        let end = tokio::select! {
            biased;
            end = spoken => end,
            () = endpoints.left(&endpoint) => continue,
        };
        match end {
            End::Finished => return,
            End::Lost => endpoints.pass_on(&endpoint),
        }
    }
}

/// Refuses what waits and what comes during the pause. False when the last handle is gone.
async fn fail_waiting(calls: &mut mpsc::Receiver<Pending>, error: &Error, pause: Duration) -> bool {
    let until = tokio::time::Instant::now() + pause;
    loop {
        match tokio::time::timeout_at(until, calls.recv()).await {
            Ok(Some(pending)) => drop(pending.reply.send(Err(error.clone()))),
            Ok(None) => return false,
            Err(_) => return true,
        }
    }
}

async fn open(endpoints: &Endpoints) -> Result<(Line, Arc<str>), Error> {
    if let Some((path, endpoint)) = endpoints.file() {
        let greeted = tokio::select! {
            greeted = tokio::time::timeout(GREETING, open_direct(&path)) => greeted,
            () = endpoints.left(&endpoint) => Ok(Err(io::ErrorKind::TimedOut.into())),
        };
        match greeted.unwrap_or_else(|late| Err(late.into())) {
            Ok(line) => return Ok((Line::Direct(line), endpoint)),
            // Nobody is there, or an etcd: what follows finds out.
            Err(error) => tracing::debug!(%error, "no direct line to the store"),
        }
    }
    let Connection { channel, endpoint } = endpoints.connect().await?;
    let (sender, requests) = mpsc::channel(4);
    let mut client = StoreClient::new(channel.clone())
        .max_decoding_message_size(unary::MESSAGE_LIMIT)
        .max_encoding_message_size(unary::MESSAGE_LIMIT);
    let opened = tokio::select! {
        opened = client.pipeline(ReceiverStream::new(requests)) => opened,
        () = endpoints.left(&endpoint) => return Err(Error::Unreachable(format!("{endpoint} does not respond"))),
    };
    match opened {
        Ok(answers) => Ok((Line::Pipelined(sender, answers.into_inner()), endpoint)),
        Err(status) if status.code() == Code::Unimplemented => Ok((Line::Unary(channel), endpoint)),
        Err(status) => {
            endpoints.pass_on(&endpoint);
            Err(Error::Unreachable(status.to_string()))
        }
    }
}

async fn open_direct(path: &Path) -> io::Result<Direct> {
    let mut stream = FileStream::connect(path).await?;
    stream.write_all(PREFACE).await?;
    let mut response = [0; PREFACE.len()];
    stream.read_exact(&mut response).await?;
    if response != *PREFACE {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the store does not know it",
        ));
    }
    Ok(Framed::new(stream, Messages::up_to(unary::MESSAGE_LIMIT)))
}

async fn pipelined<Failed: Display>(
    calls: &mut mpsc::Receiver<Pending>,
    mut requests: impl Sink<PipelineRequest> + Unpin,
    mut answers: impl Stream<Item = Result<PipelineResponse, Failed>> + Unpin,
    is_current: impl Fn() -> bool,
) -> End {
    let mut waiting = InFlight::default();
    // The calls that were taken from the queue. Those that did not fit into the last message are
    // still here.
    let mut batch = Vec::with_capacity(BATCH);
    // What was sent has gone, and there is a room for more: what is drained can be sent without
    // waiting.
    let mut is_clear = false;
    let mut was_alone = true;
    let mut heard = Instant::now();
    let mut silence = pin!(tokio::time::sleep(SILENCE));
    loop {
        let room = waiting.room();
        tokio::select! {
            biased;
            outcome = answers.next() => match outcome {
                Some(Ok(response)) => {
                    heard = Instant::now();
                    resolve(&mut waiting, response);
                }
                Some(Err(error)) => return lose(waiting, &error.to_string()),
                None => return lose(waiting, "the store closed the stream"),
            },
            cleared = poll_fn(|context| poll_clear(&mut requests, context)), if !is_clear => match cleared {
                Ok(()) => is_clear = true,
                Err(_) => return lose(waiting, "the stream ended"),
            },
            () = refill(calls, &mut batch, room), if is_clear && room > 0 => {
                if batch.is_empty() {
                    return End::Finished;
                }
                if !was_alone {
                    gather(calls, &mut batch, room).await;
                }
                was_alone = batch.len() == 1 && waiting.is_empty();
                // What is sent now would be cut off in a moment, and its outcome be in doubt.
                if !is_current() {
                    for pending in batch.drain(..) {
                        let _ = pending.reply.send(Err(Error::Unreachable("its member is being left".to_owned())));
                    }
                    if waiting.is_empty() {
                        return End::Lost;
                    }
                    continue;
                }
                if waiting.is_empty() {
                    heard = Instant::now();
                }
                if requests.start_send_unpin(waiting.next_message(&mut batch)).is_err() {
                    return lose(waiting, "the stream ended");
                }
                is_clear = false;
            }
            () = silence.as_mut(), if !waiting.is_empty() => {
                if heard.elapsed() >= SILENCE {
                    return lose(waiting, "the store is silent");
                }
                silence.as_mut().reset(heard + SILENCE);
            }
        }
    }
}

/// Waits for up to `room` calls, unless some are left from the last message. The batch stays empty
/// if the queue is closed.
async fn refill(calls: &mut mpsc::Receiver<Pending>, batch: &mut Vec<Pending>, room: usize) {
    if batch.is_empty() {
        calls.recv_many(batch, room).await;
    }
}

/// Adds the calls that the thread's other tasks make before they all wait. A message of writes
/// costs the store a round of Raft and a sync, and every watcher a wake-up, however few it carries.
/// A read is not held up.
async fn gather(calls: &mut mpsc::Receiver<Pending>, batch: &mut Vec<Pending>, room: usize) {
    let (until, mut seen) = (Instant::now() + GATHERING, 0);
    let is_write = |pending: &Pending| matches!(pending.request, call::Request::Txn(_));
    while (seen + 1..room).contains(&batch.len())
        && batch[seen..].iter().all(is_write)
        && Instant::now() < until
    {
        seen = batch.len();
        tokio::task::yield_now().await;
        batch.extend(std::iter::from_fn(|| calls.try_recv().ok()).take(room - seen));
    }
}

fn poll_clear<Requests: Sink<PipelineRequest> + Unpin>(
    requests: &mut Requests,
    context: &mut Context<'_>,
) -> Poll<Result<(), Requests::Error>> {
    ready!(requests.poll_flush_unpin(context))?;
    requests.poll_ready_unpin(context)
}

fn resolve(waiting: &mut InFlight, response: PipelineResponse) {
    for received in response.answers {
        let Some(reply) = waiting.remove(received.id) else {
            continue;
        };
        let result = match received.response {
            Some(answer::Response::Failure(failure)) => Err(Error::from_code(
                Code::from_i32(failure.code),
                failure.message,
            )),
            Some(response) => Ok(response),
            None => Err(Error::Protocol("an empty response")),
        };
        // The caller may have stopped waiting.
        let _ = reply.send(result);
    }
}

fn lose(waiting: InFlight, reason: &str) -> End {
    tracing::warn!(
        reason,
        calls = waiting.calls.len(),
        "the store's stream is lost"
    );
    for (reply, _) in waiting.calls.into_values() {
        let _ = reply.send(Err(Error::Lost(reason.to_owned())));
    }
    End::Lost
}

async fn unary_calls(calls: &mut mpsc::Receiver<Pending>, channel: Channel) -> End {
    // Each call counts for a minimum size, so that the bound in bytes also bounds their number.
    const MIN_CALL_BYTES: usize = MAX_BYTES_IN_FLIGHT / MAX_CALLS_IN_FLIGHT;
    let free_bytes = Arc::new(Semaphore::new(MAX_BYTES_IN_FLIGHT));
    let (lost, mut losses) = mpsc::channel::<()>(1);
    loop {
        let pending = tokio::select! {
            pending = calls.recv() => pending,
            _ = losses.recv() => return End::Lost,
        };
        let Some(pending) = pending else {
            return End::Finished;
        };
        let reserving = free_bytes
            .clone()
            .acquire_many_owned(pending.bytes.max(MIN_CALL_BYTES) as u32);
        let slot = reserving.await.expect("the semaphore is never closed");
        let (channel, lost) = (channel.clone(), lost.clone());
        keelson_process::spawn(async move {
            let _slot = slot;
            let result = tokio::select! {
                result = unary::call(channel, pending.request) => result,
                () = lost.closed() => Err(Error::left()),
            };
            if matches!(&result, Err(error) if error.is_transient()) {
                // One word is enough, whoever says it.
                let _ = lost.try_send(());
            }
            let _ = pending.reply.send(result);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use keelson_grpc::store::{Answer, ReadIndexRequest, ReadIndexResponse};

    use super::*;

    type Store = Framed<tokio::io::DuplexStream, Messages<PipelineResponse, PipelineRequest>>;

    /// What comes of calls to a store that does what `serve` does.
    async fn conversation(
        calls: Vec<call::Request>,
        serve: impl AsyncFn(&mut Store),
    ) -> Vec<Result<answer::Response, Error>> {
        // Less than a message: who writes has to wait for who reads.
        let (ours, theirs) = tokio::io::duplex(if calls[0].encoded_len() < 16 {
            16
        } else {
            64 << 10
        });
        let (sender, mut queue) = mpsc::channel(calls.len());
        let mut replies = Vec::new();
        for request in calls {
            let (reply, outcome) = oneshot::channel();
            let traceparent = "x".repeat(100);
            sender
                .try_send(Pending::new(request, traceparent, reply).expect("small enough"))
                .expect("room");
            replies.push(outcome);
        }
        let line = Framed::new(
            ours,
            Messages::<PipelineRequest, PipelineResponse>::up_to(1 << 20),
        );
        let (requests, answers) = line.split();
        let mut store = Framed::new(theirs, Messages::up_to(2 << 20));
        let both = async {
            tokio::join!(
                pipelined(&mut queue, requests, answers, || true),
                serve(&mut store)
            )
        };
        tokio::select! {
            outcome = join_all(replies) => outcome.into_iter().map(|reply| reply.expect("an answer")).collect(),
            _ = both => panic!("somebody was not answered"),
        }
    }

    fn reads(count: usize) -> Vec<call::Request> {
        vec![call::Request::ReadIndex(ReadIndexRequest {}); count]
    }

    fn put(bytes: usize) -> call::Request {
        call::Request::Put(keelson_grpc::etcdserverpb::PutRequest {
            value: vec![0; bytes].into(),
            ..Default::default()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn messages_and_the_calls_in_flight_are_bounded_in_bytes() {
        let mut calls = vec![put(200_000); 100];
        calls.insert(7, put(1_500_000));
        let outcome = conversation(calls, async |store| {
            loop {
                // The store answers only when the client has stopped sending.
                let (mut answers, mut unanswered_bytes) = (Vec::new(), 0);
                while let Ok(Some(request)) =
                    tokio::time::timeout(Duration::from_secs(1), store.next()).await
                {
                    let request = request.expect("within the store's limit");
                    let bytes = prost::Message::encoded_len(&request);
                    assert!(
                        bytes <= BATCH_BYTES || request.calls.len() == 1,
                        "a message of {bytes} bytes"
                    );
                    assert!(unanswered_bytes < MAX_BYTES_IN_FLIGHT);
                    unanswered_bytes += bytes;
                    let response = || Some(answer::Response::Put(Default::default()));
                    answers.extend(request.calls.iter().map(|call| Answer {
                        id: call.id,
                        response: response(),
                    }));
                }
                store
                    .send(PipelineResponse { answers })
                    .await
                    .expect("sent");
            }
        });
        assert!(outcome.await.iter().all(Result::is_ok));
    }

    #[test]
    fn a_call_that_would_end_the_stream_is_not_sent() {
        let error = Pending::new(put(5 << 20), String::new(), oneshot::channel().0)
            .err()
            .expect("too large");
        assert!(
            !error.is_transient()
                && error
                    .to_string()
                    .contains("etcdserver: request is too large"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn calls_are_served_over_a_line_with_little_room() {
        let outcome = conversation(reads(300), async |store| {
            while let Some(request) = store.next().await {
                let response = || Some(answer::Response::ReadIndex(ReadIndexResponse::default()));
                let calls = request.expect("well-formed").calls;
                let answers = calls
                    .iter()
                    .map(|call| Answer {
                        id: call.id,
                        response: response(),
                    })
                    .collect();
                store
                    .send(PipelineResponse { answers })
                    .await
                    .expect("sent");
            }
        });
        assert!(outcome.await.iter().all(Result::is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_follow_each_other_go_together_up_to_a_read() {
        let pending = |is_write| {
            let request = if is_write {
                call::Request::Txn(Default::default())
            } else {
                call::Request::ReadIndex(Default::default())
            };
            Pending::new(request, String::new(), oneshot::channel().0).expect("small enough")
        };
        for (following, room, expected) in
            [("", 9, 1), ("wwww", 9, 5), ("wwww", 3, 3), ("wrww", 9, 3)]
        {
            let (sender, mut queue) = mpsc::channel(9);
            let mut batch = vec![pending(true)];
            let making = async {
                for letter in following.chars() {
                    sender.try_send(pending(letter == 'w')).expect("room");
                    tokio::task::yield_now().await;
                }
            };
            tokio::join!(biased; gather(&mut queue, &mut batch, room), making);
            assert_eq!(batch.len(), expected, "{following}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_has_stopped_is_given_up() {
        let outcome = conversation(reads(1), async |_| std::future::pending().await).await;
        assert!(
            matches!(&outcome[..], [Err(Error::Lost(reason))] if reason == "the store is silent"),
            "{outcome:?}"
        );
    }
}
