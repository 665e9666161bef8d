//! A byte stream to a port at a pod's address, carried by its node's agent as a port-forward of one
//! connection.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use apiserver_validation::fields::Fields;
use bytes::{Buf, Bytes};
use futures::Stream;
use keelson_grpc::node::port_forward_input::{Input, Open};
use keelson_grpc::node::port_forward_output::Output;
use keelson_grpc::node::{PortForwardInput, PortForwardOutput, PortForwardStart};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::PollSender;
use tonic::Streaming;

use super::agents::{agent, node_name};
use crate::Cluster;

/// Messages on their way to the agent.
const IN_FLIGHT: usize = 16;
/// The largest message.
const PIECE: usize = 32 * 1024;

pub struct Tunnel {
    to_agent: PollSender<PortForwardInput>,
    outputs: Streaming<PortForwardOutput>,
    /// What came and was not read yet.
    rest: Bytes,
    ended: bool,
}

impl Tunnel {
    /// Comes back when the agent has taken the request. Whether the port responds is seen with the
    /// first read.
    pub async fn open(
        cluster: &Cluster,
        pod: &Value,
        addresses: &[IpAddr],
        port: u16,
    ) -> io::Result<Tunnel> {
        let mut agent = agent(cluster, node_name(pod).map_err(io::Error::other)?)
            .await
            .map_err(io::Error::other)?;
        let [namespace, pod, pod_uid] =
            ["namespace", "name", "uid"].map(|key| pod.sub("metadata").text(key).to_owned());
        let start = PortForwardStart {
            namespace,
            pod,
            pod_uid,
        };
        let (to_agent, inputs) = mpsc::channel(IN_FLIGHT);
        for input in [Input::Start(start), Input::Open(Open { port: port.into() })] {
            to_agent
                .try_send(message(input))
                .expect("there is room for two");
        }
        let mut request = tonic::Request::new(ReceiverStream::new(inputs));
        for address in addresses {
            let address = address.to_string().parse().map_err(io::Error::other)?;
            request
                .metadata_mut()
                .append(keelson_grpc::POD_ADDRESS, address);
        }
        let outputs = agent.port_forward(request).await;
        let outputs = outputs
            .map_err(|status| io::Error::other(status.message().to_owned()))?
            .into_inner();
        Ok(Tunnel {
            to_agent: PollSender::new(to_agent),
            outputs,
            rest: Bytes::new(),
            ended: false,
        })
    }
}

fn message(input: Input) -> PortForwardInput {
    PortForwardInput {
        connection: 0,
        input: Some(input),
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.rest.is_empty() && !self.ended {
            match ready!(Pin::new(&mut self.outputs).poll_next(context)) {
                Some(Ok(PortForwardOutput {
                    output: Some(Output::Data(data)),
                    ..
                })) => self.rest = data,
                Some(Ok(PortForwardOutput {
                    output: Some(Output::Error(text)),
                    ..
                })) => {
                    self.ended = true;
                    return Poll::Ready(Err(rejection(&text)));
                }
                Some(Err(status)) => {
                    return Poll::Ready(Err(io::Error::other(status.message().to_owned())));
                }
                Some(Ok(PortForwardOutput {
                    output: Some(Output::Closed(_)),
                    ..
                }))
                | None => self.ended = true,
                Some(Ok(PortForwardOutput { output: None, .. })) => {}
            }
        }
        let length = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..length]);
        self.rest.advance(length);
        Poll::Ready(Ok(()))
    }
}

/// The agent tells in words why a connection could not be made.
fn rejection(text: &str) -> io::Error {
    match text.contains("refused") {
        true => io::ErrorKind::ConnectionRefused.into(),
        false => io::Error::other(text.to_owned()),
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        ready!(self.to_agent.poll_reserve(context)).map_err(gone)?;
        let length = bytes.len().min(PIECE);
        let data = Bytes::copy_from_slice(&bytes[..length]);
        self.to_agent
            .send_item(message(Input::Data(data)))
            .map_err(gone)?;
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if ready!(self.to_agent.poll_reserve(context)).is_ok() {
            // An agent that is gone needs no end.
            let _ = self.to_agent.send_item(message(Input::Closed(true)));
        }
        Poll::Ready(Ok(()))
    }
}
