//! pods/portforward: connections to a pod's ports, each a pair of streams, one for data and one for
//! errors.
//!
//! The streams are SPDY's, bare or within a WebSocket as kubectl has them, or the channels of a
//! WebSocket itself ([`Channels`]). [`Forwarder`] and [`Channels`] are the pure parts: messages in,
//! what to send where out.

use std::collections::VecDeque;

use apiserver_cluster::Cluster;
use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::handler::Connect;
use apiserver_cluster::reach::agents;
use apiserver_cluster::request::Request;
use apiserver_cluster::response::Response;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::LocalBoxStream;
use futures::{StreamExt, TryStreamExt};
use keelson_grpc::node::port_forward_input::Input;
use keelson_grpc::node::{PortForwardInput, PortForwardOutput, PortForwardStart};
use keelson_objects::status::StatusError;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::channels::Channels;
use super::forwarder::{Action, Forwarder};
use super::link::Link;
use super::messages::Content;
use super::query::Query;
use super::{IN_FLIGHT, spdy, target, websocket};

const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const PROTOCOLS: &[&str] = &[TUNNEL, "v4.channel.k8s.io", ""];
/// A channel's number is a byte, and each port has two.
const MAX_PORTS: usize = 127;

pub struct PortForward;

#[async_trait(?Send)]
impl Connect for PortForward {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        let is_spdy = spdy::is_wanted(&http) || websocket::offers(&http).contains(&TUNNEL);
        // Streams of SPDY name their own ports.
        let ports = if is_spdy {
            Vec::new()
        } else {
            ports(&Query::parse(http.query()))?
        };
        target::admit(cluster, &request, json!({ "ports": ports })).await?;
        let pod = target::pod(cluster, &request).await?;
        let mut agent = agents::agent(cluster, agents::node_name(&pod)?).await?;
        let start = PortForwardStart {
            namespace: request.namespace.clone(),
            pod: request.name.clone(),
            pod_uid: pod.sub("metadata").text("uid").to_owned(),
        };
        let streams = match is_spdy {
            true => Streams::Tunnel(spdy::Reader::new(), Forwarder::default()),
            false => Streams::Channels(Channels::new(ports)),
        };
        let (response, mut client) = if spdy::is_wanted(&http) {
            let (response, connection, _) = spdy::accept(&http, payload, &["portforward.k8s.io"])?;
            (response, Link::from(connection))
        } else {
            let content = if is_spdy {
                Content::Stream
            } else {
                Content::Channels
            };
            websocket::link(
                &http,
                payload,
                websocket::negotiate(&http, PROTOCOLS)?,
                content,
            )?
        };
        tokio::task::spawn_local(async move {
            let (to_agent, inputs) = mpsc::channel(IN_FLIGHT);
            let first = PortForwardInput {
                connection: 0,
                input: Some(Input::Start(start)),
            };
            if to_agent.try_send(first).is_err() {
                return;
            }
            // the agent may begin its response with the first data, which may need a request first
            let outputs = futures::stream::once(async move {
                agent
                    .port_forward(ReceiverStream::new(inputs))
                    .await
                    .map(tonic::Response::into_inner)
            });
            let outputs = outputs.try_flatten().boxed_local();
            let failure = carry(streams, to_agent, outputs, &mut client).await.err();
            if let Some(status) = &failure {
                tracing::debug!(%status, "port forward broke off");
            }
            client
                .close(failure.as_ref().map(tonic::Status::message))
                .await;
        });
        Ok(response)
    }
}

/// Carries frames and messages until the client goes or the agent breaks off.
async fn carry(
    mut streams: Streams,
    to_agent: mpsc::Sender<PortForwardInput>,
    mut outputs: LocalBoxStream<'static, Result<PortForwardOutput, tonic::Status>>,
    client: &mut Link,
) -> Result<(), tonic::Status> {
    // Outputs go on while these wait for the agent: a pod may read no more until it has been heard.
    let (mut actions, mut pending) = (streams.begin(), VecDeque::new());
    while perform(actions, &mut pending, client).await && !streams.are_over() {
        actions = tokio::select! {
            permit = to_agent.reserve(), if !pending.is_empty() => {
                // An agent that takes no more input may still say why.
                if let (Some(input), Ok(permit)) = (pending.pop_front(), permit) {
                    permit.send(input);
                }
                Vec::new()
            },
            output = outputs.next() => match output {
                Some(output) => streams.output(output?),
                None => break,
            },
            message = client.input.next(), if pending.is_empty() => match message {
                Some(message) => {
                    streams.message(&message).map_err(|error| tonic::Status::invalid_argument(error.to_string()))?
                }
                None => break,
            },
        };
    }
    Ok(())
}

/// How the connections lie in the client's.
enum Streams {
    Tunnel(spdy::Reader, Forwarder),
    Channels(Channels),
}

impl Streams {
    fn begin(&self) -> Vec<Action> {
        match self {
            Streams::Tunnel(..) => Vec::new(),
            Streams::Channels(channels) => channels.begin(),
        }
    }

    fn message(&mut self, message: &Bytes) -> Result<Vec<Action>, spdy::Error> {
        let (reader, forwarder) = match self {
            Streams::Tunnel(reader, forwarder) => (reader, forwarder),
            Streams::Channels(channels) => return Ok(channels.message(message)),
        };
        reader.push(message);
        let mut actions = Vec::new();
        while let Some(frame) = reader.next()? {
            actions.extend(forwarder.frame(frame));
        }
        Ok(actions)
    }

    fn output(&mut self, output: PortForwardOutput) -> Vec<Action> {
        match self {
            Streams::Tunnel(_, forwarder) => forwarder.output(output),
            Streams::Channels(channels) => channels.output(output),
        }
    }

    /// Channels cannot be opened again; through a tunnel there may always come another connection.
    fn are_over(&self) -> bool {
        matches!(self, Streams::Channels(channels) if channels.are_over())
    }
}

/// The ports of PodPortForwardOptions: several parameters, or several in one.
fn ports(query: &Query) -> Result<Vec<u16>, StatusError> {
    let texts = query.all("ports").flat_map(|text| text.split(','));
    let ports: Option<Vec<u16>> = texts
        .map(|text| text.trim().parse().ok().filter(|port| *port > 0))
        .collect();
    match ports {
        Some(ports) if (1..=MAX_PORTS).contains(&ports.len()) => Ok(ports),
        Some(ports) if ports.is_empty() => Err(StatusError::bad_request(
            "query parameter \"ports\" is required",
        )),
        _ => Err(StatusError::bad_request(format!(
            "query parameter \"ports\" must name 1 to {MAX_PORTS} ports"
        ))),
    }
}

/// False when the client is gone.
async fn perform(
    actions: Vec<Action>,
    for_agent: &mut VecDeque<PortForwardInput>,
    client: &mut Link,
) -> bool {
    for action in actions {
        match action {
            Action::Client(frame) => {
                if client.output.send(frame, false).await.is_err() {
                    return false;
                }
            }
            Action::Agent(connection, input) => for_agent.push_back(PortForwardInput {
                connection,
                input: Some(input),
            }),
        }
    }
    true
}
