//! A driver on this node, and calls to it. Each call has a connection of its own, so a driver may restart at any time.

use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Request, Status};

use super::messages::{Ability, NodeCapabilities, NodeInfo};
use crate::runtime::error::chain;
use crate::volumes::kubelet_directory;

/// Upstream's limit for one call.
const PATIENCE: Duration = Duration::from_secs(120);

/// Reads as it does in upstream's events.
#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {code:?} desc = {message}")]
pub struct CallError {
    pub code: Code,
    message: String,
}

impl CallError {
    /// The driver has given up; after other errors it may still be at work.
    pub fn is_final(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
        !matches!(self.code, Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable | Unknown)
    }
}

pub struct Driver {
    pub name: String,
    pub info: NodeInfo,
    abilities: NodeCapabilities,
    socket: PathBuf,
    /// The agent's directory, if the driver knows it by the kubelet's name.
    renamed: Option<PathBuf>,
}

impl Driver {
    /// Asks the driver at `endpoint` about itself.
    pub async fn meet(root: &Path, name: &str, endpoint: &Path) -> Result<Driver, CallError> {
        let socket = kubelet_directory::resolve(root, endpoint);
        Ok(Driver {
            name: name.to_owned(),
            info: ask(&socket, "/csi.v1.Node/NodeGetInfo").await?,
            abilities: ask(&socket, "/csi.v1.Node/NodeGetCapabilities").await?,
            renamed: (socket != endpoint).then(|| root.to_owned()),
            socket,
        })
    }

    pub fn can(&self, ability: Ability) -> bool {
        self.abilities.capabilities.iter().any(|capability| capability.rpc.value == ability as i64)
    }

    /// A path of the agent's as the driver knows it.
    pub fn sees(&self, path: &Path) -> String {
        match self.renamed.as_ref().and_then(|root| path.strip_prefix(root).ok()) {
            Some(rest) => Path::new(kubelet_directory::NAME).join(rest).display().to_string(),
            None => path.display().to_string(),
        }
    }

    pub async fn tell(&self, method: &str, request: &impl Message) -> Result<(), CallError> {
        call(&self.socket, &format!("/csi.v1.Node/{method}"), request.encode_to_vec()).await.map(drop)
    }
}

/// Calls a method that takes nothing.
pub async fn ask<Answer: Message + Default>(socket: &Path, method: &str) -> Result<Answer, CallError> {
    let answer = call(socket, method, Vec::new()).await?;
    Answer::decode(answer).map_err(|error| CallError { code: Code::Internal, message: error.to_string() })
}

pub async fn call(socket: &Path, method: &str, request: Vec<u8>) -> Result<Bytes, CallError> {
    let away = |error: &dyn std::error::Error| CallError {
        code: Code::Unavailable,
        message: format!("cannot reach {}: {}", socket.display(), chain(error)),
    };
    let exchange = async {
        let method = PathAndQuery::try_from(method).map_err(|error| away(&error))?;
        // The path may be longer than the 107 bytes of a socket's address.
        let file = open(socket, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()).map_err(|error| away(&error))?;
        let channel = containerd_client::connect(format!("/proc/self/fd/{}", file.as_raw_fd())).await;
        let mut client = Grpc::new(channel.map_err(|error| away(&error))?);
        client.ready().await.map_err(|error| away(&error))?;
        let mut request = Request::new(request);
        request.set_timeout(PATIENCE);
        match client.unary(request, method, Encoded).await {
            Ok(answer) => Ok(answer.into_inner()),
            Err(status) => Err(CallError { code: status.code(), message: status.message().to_owned() }),
        }
    };
    let late = |_| CallError { code: Code::DeadlineExceeded, message: "context deadline exceeded".to_owned() };
    tokio::time::timeout(PATIENCE, exchange).await.map_err(late)?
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
