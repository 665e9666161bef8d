//! keelson.store.v1: many calls over one stream.
//!
//! Each call runs on its own, so a slow one holds up nobody; responses that are ready at one moment
//! go in one message.

use std::future::ready;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use keelson_grpc::line;
use keelson_grpc::paging::MAX_RESPONSE_BYTES;
use keelson_grpc::pipeline::{
    BATCH_BYTES, MAX_BYTES_IN_FLIGHT, MAX_CALLS_IN_FLIGHT, MAX_MESSAGE_BYTES,
};
use keelson_grpc::store::answer::Response as Answered;
use keelson_grpc::store::call::Request as Asked;
use keelson_grpc::store::{
    Answer, Call, Failure, PipelineRequest, PipelineResponse, ReadIndexResponse, store_server,
};
use keelson_process::{Eagerness, Shutdown};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::codec::Framed;
use tokio_util::sync::{PollSendError, PollSender};
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::Instrument as _;

use super::Requests;
use super::socket::HANDSHAKE_TIMEOUT;
use crate::metrics::{Metered, unary};

/// The most responses in one message.
const MAX_BATCH: usize = 256;
/// The largest answer that is sent. With the others of its message, it is still within what a
/// client accepts.
const MAX_ANSWER_BYTES: usize = MAX_RESPONSE_BYTES - 2 * BATCH_BYTES;
/// The messages of answers that wait for a client's HTTP/2 window.
const MAX_WAITING_MESSAGES: usize = 4;
/// A client that asks one thing after the other has the next call here within this time.
const NEXT_CALL: Duration = Duration::from_micros(150);

pub struct Pipeline {
    requests: Arc<Requests>,
}

impl Pipeline {
    pub fn new(requests: Arc<Requests>) -> Self {
        Self { requests }
    }
}

/// Like [`respond`], as a span of the caller's trace if there is one. It passes the call's size
/// through.
async fn respond_traced(requests: Arc<Requests>, call: Call, call_bytes: usize) -> (Answer, usize) {
    if call.traceparent.is_empty() {
        return (respond(requests, call).await, call_bytes);
    }
    let span = keelson_process::traced!("raft commit");
    keelson_process::telemetry::set_parent(&span, &call.traceparent);
    (respond(requests, call).instrument(span).await, call_bytes)
}

async fn respond(requests: Arc<Requests>, call: Call) -> Answer {
    let outcome = match call.request {
        Some(Asked::Txn(txn)) => {
            let _knowing = requests.machine().hub().knowing();
            unary("Txn", requests.txn(txn)).await.map(Answered::Txn)
        }
        Some(Asked::Range(range)) => unary("Range", requests.range(&range))
            .await
            .map(Answered::Range),
        Some(Asked::Put(put)) => unary("Put", requests.put(put)).await.map(Answered::Put),
        Some(Asked::DeleteRange(delete)) => unary("DeleteRange", requests.delete_range(delete))
            .await
            .map(Answered::DeleteRange),
        Some(Asked::ReadIndex(_)) => {
            let header = unary("ReadIndex", requests.read_index()).await;
            header.map(|header| {
                Answered::ReadIndex(ReadIndexResponse {
                    header: Some(header),
                })
            })
        }
        None => Err(Status::unimplemented(
            "this version does not know the request",
        )),
    };
    let response = outcome.unwrap_or_else(|status| {
        Answered::Failure(Failure {
            code: status.code() as i32,
            message: requests.explain(&status),
        })
    });
    Answer {
        id: call.id,
        response: Some(response),
    }
}

/// Returns the size of an answer. One that would end the stream for all calls is first replaced by
/// a failure.
fn fit(answer: &mut Answer) -> usize {
    let bytes = answer.encoded_len();
    if bytes <= MAX_ANSWER_BYTES {
        return bytes;
    }
    let message = format!(
        "the response has {bytes} bytes, and the limit is {MAX_ANSWER_BYTES}: read the range in pages"
    );
    answer.response = Some(Answered::Failure(Failure {
        code: Code::OutOfRange as i32,
        message,
    }));
    answer.encoded_len()
}

enum Next<Failed> {
    /// An answer, with the size of its call.
    Answered((Answer, usize)),
    Asked(Option<Result<PipelineRequest, Failed>>),
}

/// Runs the calls of one stream; ends when the client has ended it and all responses are sent, or
/// when the client has gone.
async fn converse<Failed>(
    requests: Arc<Requests>,
    incoming: impl Stream<Item = Result<PipelineRequest, Failed>>,
    outgoing: impl Sink<PipelineResponse>,
) {
    let (mut incoming, mut outgoing) = (pin!(incoming), pin!(outgoing));
    let mut running = FuturesUnordered::new();
    let mut running_bytes = 0;
    let mut open = true;
    let asking = Eagerness::new(NEXT_CALL);
    while open || !running.is_empty() {
        let is_idle = running.is_empty();
        let has_room = running.len() < MAX_CALLS_IN_FLIGHT && running_bytes < MAX_BYTES_IN_FLIGHT;
        let next = async {
            tokio::select! {
                biased;
                Some(first) = running.next(), if !running.is_empty() => Next::Answered(first),
                message = incoming.next(), if open && has_room => Next::Asked(message),
            }
        };
        // What is under way waits for the disk, and whoever brings it needs the CPU.
        let next = if is_idle {
            asking.wait(next).await
        } else {
            next.await
        };
        match next {
            Next::Answered((mut first, call_bytes)) => {
                running_bytes -= call_bytes;
                let mut bytes = fit(&mut first);
                let mut answers = vec![first];
                while bytes < BATCH_BYTES
                    && answers.len() < MAX_BATCH
                    && let Some(Some((mut answer, call_bytes))) =
                        futures::FutureExt::now_or_never(running.next())
                {
                    running_bytes -= call_bytes;
                    bytes += fit(&mut answer);
                    answers.push(answer);
                }
                if outgoing.send(PipelineResponse { answers }).await.is_err() {
                    return;
                }
            }
            Next::Asked(Some(Ok(request))) => {
                for call in request.calls {
                    let call_bytes = call.encoded_len();
                    running_bytes += call_bytes;
                    running.push(respond_traced(requests.clone(), call, call_bytes));
                }
            }
            Next::Asked(None | Some(Err(_))) => open = false,
        }
    }
}

/// The same without HTTP/2 ([`line`]), until the client has ended it or the shutdown begins: then
/// what is under way is still served.
pub async fn serve_line(
    requests: Arc<Requests>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    shutdown: Shutdown,
) {
    let mut preface = [0; line::PREFACE.len()];
    let greeting = async {
        stream.read_exact(&mut preface).await?;
        if preface != *line::PREFACE {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "not a preface that this version knows",
            ));
        }
        stream.write_all(line::PREFACE).await
    };
    let greeted = tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting).await;
    if let Err(error) = greeted.unwrap_or_else(|late| Err(late.into())) {
        tracing::info!(%error, "a client speaks an unknown protocol");
        return;
    }
    let (outgoing, incoming) = Framed::new(
        Metered::new(stream, true),
        line::Messages::up_to(MAX_MESSAGE_BYTES),
    )
    .split();
    converse(requests, incoming.take_until(shutdown.begun()), outgoing).await;
}

#[tonic::async_trait]
impl store_server::Store for Pipeline {
    type PipelineStream = Pin<Box<dyn Stream<Item = Result<PipelineResponse, Status>> + Send>>;

    async fn pipeline(
        &self,
        request: Request<Streaming<PipelineRequest>>,
    ) -> Result<Response<Self::PipelineStream>, Status> {
        let (outgoing, stream) = mpsc::channel(MAX_WAITING_MESSAGES);
        let outgoing = PollSender::new(outgoing)
            .with(|response| ready(Ok::<_, PollSendError<_>>(Ok(response))));
        keelson_process::spawn(converse(
            self.requests.clone(),
            request.into_inner(),
            outgoing,
        ));
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }
}
