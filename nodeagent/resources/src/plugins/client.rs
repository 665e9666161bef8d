//! Calls to a plugin. Each has a connection of its own, so a plugin may restart at any time.

use std::error::Error as _;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nodeagent_containerd::error::chain;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

/// Reads as it does in upstream's events.
#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct CallError {
    pub code: Code,
    message: String,
}

impl CallError {
    pub fn redacted(self, redaction: &nodeagent_host::redaction::Redaction) -> CallError {
        CallError {
            message: redaction.apply(&self.message),
            ..self
        }
    }

    /// The driver has given up; after other errors it may still be at work.
    pub fn is_final(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
        !matches!(
            self.code,
            Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable | Unknown
        )
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        // Only a broken connection has a source. What the plugin itself responded has none.
        let code = if status.source().is_some() {
            Code::Unavailable
        } else {
            status.code()
        };
        CallError {
            code,
            message: status.message().to_owned(),
        }
    }
}

pub async fn call<Response: Message + Default>(
    socket: &Path,
    method: &str,
    request: &impl Message,
    timeout: Duration,
) -> Result<Response, CallError> {
    decode(exchange(socket, method, request.encode_to_vec(), timeout).await?)
}

async fn exchange(
    socket: &Path,
    method: &str,
    request: Vec<u8>,
    timeout: Duration,
) -> Result<Bytes, CallError> {
    let exchange = async {
        let (mut client, method) = connect(socket, method).await?;
        let mut request = Request::new(request);
        request.set_timeout(timeout);
        Ok(client.unary(request, method, Encoded).await?.into_inner())
    };
    let late = |_| CallError {
        code: Code::DeadlineExceeded,
        message: "context deadline exceeded".to_owned(),
    };
    tokio::time::timeout(timeout, exchange)
        .await
        .map_err(late)?
}

/// The responses to a call that goes on until the plugin stops.
pub struct Responses(Streaming<Bytes>);

impl Responses {
    /// Calls a method that takes nothing.
    pub async fn of(socket: &Path, method: &str) -> Result<Responses, CallError> {
        let (mut client, method) = connect(socket, method).await?;
        Ok(Responses(
            client
                .server_streaming(Request::new(Vec::new()), method, Encoded)
                .await?
                .into_inner(),
        ))
    }

    pub async fn next<Response: Message + Default>(
        &mut self,
    ) -> Result<Option<Response>, CallError> {
        self.0.message().await?.map(decode).transpose()
    }
}

/// Holds an idle connection to a plugin, and returns when the plugin has closed it: one that was
/// killed leaves its socket behind.
pub async fn closed(socket: &Path) -> Result<(), CallError> {
    let (_file, path) = short_path(socket).map_err(|error| unreachable(socket, &error))?;
    let stream = tokio::net::UnixStream::connect(path)
        .await
        .map_err(|error| unreachable(socket, &error))?;
    let handshake = hyper::client::conn::http2::handshake::<_, _, tonic::body::Body>(
        TokioExecutor::new(),
        TokioIo::new(stream),
    );
    let (_sender, connection) = handshake
        .await
        .map_err(|error| unreachable(socket, &error))?;
    connection
        .await
        .map_err(|error| unreachable(socket, &error))
}

/// Another name for `path`, which may be longer than the 107 bytes of a socket's address. It holds
/// while the file is open.
pub(super) fn short_path(path: &Path) -> nix::Result<(OwnedFd, PathBuf)> {
    let file = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
    let short = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    Ok((file, short))
}

async fn connect(socket: &Path, method: &str) -> Result<(Grpc<Channel>, PathAndQuery), CallError> {
    let method = PathAndQuery::try_from(method).map_err(|error| unreachable(socket, &error))?;
    let (_file, path) = short_path(socket).map_err(|error| unreachable(socket, &error))?;
    let mut client = Grpc::new(
        nodeagent_containerd::channel_to(path.as_ref())
            .await
            .map_err(|error| unreachable(socket, &error))?,
    );
    client
        .ready()
        .await
        .map_err(|error| unreachable(socket, &error))?;
    Ok((client, method))
}

fn unreachable(socket: &Path, error: &dyn std::error::Error) -> CallError {
    CallError {
        code: Code::Unavailable,
        message: format!("cannot reach {}: {}", socket.display(), chain(error)),
    }
}

fn decode<Response: Message + Default>(bytes: Bytes) -> Result<Response, CallError> {
    Response::decode(bytes).map_err(|error| CallError {
        code: Code::Internal,
        message: error.to_string(),
    })
}

/// Messages pass as bytes, so that the client is compiled once and not for each of them.
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Encoded;
    type Decoder = Encoded;

    fn encoder(&mut self) -> Encoded {
        Encoded
    }

    fn decoder(&mut self) -> Encoded {
        Encoded
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
