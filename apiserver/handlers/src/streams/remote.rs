//! pods/exec and pods/attach: a remote command session over a WebSocket or SPDY.

use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::handler::Connect;
use apiserver_cluster::reach::agents;
use apiserver_cluster::request::Request;
use apiserver_cluster::response::Response;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt, future};
use keelson_grpc::node::exec_input::Input;
use keelson_grpc::node::exec_output::Output;
use keelson_grpc::node::node_client::NodeClient;
use keelson_grpc::node::{ExecInput, ExecOutput, ExecStart};
use keelson_objects::status::StatusError;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::link::{Gone, Link};
use super::messages::Content;
use super::query::Query;
use super::session::Dialect;
use super::{IN_FLIGHT, container, session, spdy, target, websocket};

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Exec;
pub struct Attach;

#[async_trait(?Send)]
impl Connect for Exec {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        let command: Vec<String> = Query::parse(http.query())
            .all("command")
            .map(str::to_owned)
            .collect();
        if command.is_empty() {
            return Err(StatusError::bad_request(
                "you must specify at least 1 command to execute",
            ));
        }
        run(cluster, &request, &http, payload, command).await
    }
}

#[async_trait(?Send)]
impl Connect for Attach {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        run(cluster, &request, &http, payload, Vec::new()).await
    }
}

/// Without a command it is an attach.
async fn run(
    cluster: &Cluster,
    request: &Request,
    http: &HttpRequest,
    payload: Payload,
    command: Vec<String>,
) -> Result<Response, StatusError> {
    let query = Query::parse(http.query());
    let mut options = json!({ "container": query.text("container"), "command": command });
    for flag in ["stdin", "stdout", "stderr", "tty"] {
        options[flag] = query.flag(flag).into();
    }
    target::admit(cluster, request, options).await?;
    let pod = target::pod(cluster, request).await?;
    let start = start(&query, &pod, request, command)?;
    let agent = agents::agent(cluster, agents::node_name(&pod)?).await?;

    if spdy::is_wanted(http) {
        let (response, connection, protocol) =
            spdy::accept(http, payload, spdy::command::PROTOCOLS)?;
        let wanted = [
            start.stdin,
            start.stdout,
            start.stderr,
            true,
            start.tty && !protocol.starts_with("v2."),
        ];
        tokio::task::spawn_local(async move {
            if let Some(link) = spdy::command::open(connection, wanted).await {
                relay(
                    agent,
                    start,
                    Client {
                        link,
                        dialect: Dialect::of(protocol),
                    },
                )
                .await;
            }
        });
        return Ok(response);
    }
    let protocol = websocket::negotiate(http, session::PROTOCOLS)?;
    let (response, link) = websocket::link(http, payload, protocol, Content::Channels)?;
    let client = Client {
        link,
        dialect: Dialect::of(protocol),
    };
    tokio::task::spawn_local(relay(agent, start, client));
    Ok(response)
}

fn start(
    query: &Query,
    pod: &Value,
    request: &Request,
    command: Vec<String>,
) -> Result<ExecStart, StatusError> {
    let tty = query.flag("tty");
    let start = ExecStart {
        namespace: request.namespace.clone(),
        pod: request.name.clone(),
        pod_uid: pod.sub("metadata").text("uid").to_owned(),
        container: container::choose(pod, query.text("container"))?,
        command,
        stdin: query.flag("stdin"),
        stdout: query.flag("stdout"),
        // a terminal has one stream out
        stderr: query.flag("stderr") && !tty,
        tty,
    };
    if !start.stdin && !start.stdout && !start.stderr {
        return Err(StatusError::bad_request(
            "you must specify at least 1 of stdin, stdout, stderr",
        ));
    }
    Ok(start)
}

/// The one who asked, in the protocol that was agreed on.
struct Client {
    link: Link,
    dialect: Dialect,
}

impl Client {
    async fn send(&mut self, message: Bytes) -> Result<(), Gone> {
        self.dialect.send(&mut self.link, message).await
    }
}

/// Carries messages both ways until the command ends, the client goes or the agent breaks off.
async fn relay(mut agent: NodeClient<Channel>, start: ExecStart, mut client: Client) {
    let (to_agent, inputs) = mpsc::channel(IN_FLIGHT);
    let is_attach = start.command.is_empty();
    let container = start.container.clone();
    // the start goes first: the agent responds only after it
    if to_agent
        .try_send(ExecInput {
            input: Some(Input::Start(start)),
        })
        .is_err()
    {
        return;
    }
    // the agent may begin its response with the first output, which may need input first
    let outputs = stream::once(async move {
        let inputs = ReceiverStream::new(inputs);
        let response = if is_attach {
            agent.attach(inputs).await
        } else {
            agent.exec(inputs).await
        };
        response.map(tonic::Response::into_inner)
    });
    let outputs = outputs.try_flatten().boxed_local();
    // tells the client that the session stands; one that has gone already may have left input
    let _ = client.send(session::framed(session::STDOUT, &[])).await;
    if let Err(status) = carry(to_agent, outputs, &mut client, is_attach).await {
        let what = if is_attach {
            "attaching to container"
        } else {
            "executing command in container"
        };
        tracing::debug!(%container, %status, "remote command session failed");
        let failure = StatusError::internal(format!("error {what}: {}", status.message()));
        // the client may be gone, which is as good an end as any
        let _ = client.send(client.dialect.failure(&failure)).await;
    }
    client.link.close(None).await;
}

/// `Err` when the agent broke off; a client that goes ends the session quietly, once its input has
/// arrived.
async fn carry(
    to_agent: mpsc::Sender<ExecInput>,
    mut outputs: LocalBoxStream<'static, Result<ExecOutput, tonic::Status>>,
    client: &mut Client,
    is_attach: bool,
) -> Result<(), tonic::Status> {
    let mut pending: Option<ExecInput> = None;
    loop {
        tokio::select! {
            output = outputs.next() => {
                let Some(output) = output.transpose()? else {
                    return Err(tonic::Status::unavailable("the node agent ended the session without an exit code"));
                };
                let (message, is_last) = match output.output {
                    Some(Output::Stdout(data)) => (Some(session::framed(session::STDOUT, &data)), false),
                    Some(Output::Stderr(data)) => (Some(session::framed(session::STDERR, &data)), false),
                    // An attach succeeds whatever the container's exit code: the client has seen
                    // all of the output.
                    Some(Output::ExitCode(_)) if is_attach => (client.dialect.exit(0), true),
                    Some(Output::ExitCode(code)) => (client.dialect.exit(code), true),
                    None => continue,
                };
                if let Some(message) = message
                    && client.send(message).await.is_err()
                    && !is_last
                {
                    break;
                }
                if is_last {
                    return Ok(());
                }
            }
            // one message waits for the agent at most, and no further one is read meanwhile
            permit = to_agent.reserve(), if pending.is_some() => match (permit, pending.take()) {
                (Ok(permit), Some(input)) => permit.send(input),
                // the agent takes no more input; its output may still come
                _ => continue,
            },
            message = client.link.input.next(), if pending.is_none() => match message {
                Some(message) => pending = client.dialect.input(&message).map(|input| ExecInput { input: Some(input) }),
                None => break,
            },
        }
    }
    // what has not arrived by then goes to a process that does not read
    let _ = tokio::time::timeout(
        DELIVERY_TIMEOUT,
        deliver(pending, to_agent, outputs, client),
    )
    .await;
    Ok(())
}

/// Passes on what a client sent before it went. To end the call sooner would discard what the agent
/// has not read yet.
async fn deliver(
    pending: Option<ExecInput>,
    to_agent: mpsc::Sender<ExecInput>,
    mut outputs: LocalBoxStream<'static, Result<ExecOutput, tonic::Status>>,
    Client { link, dialect }: &mut Client,
) {
    let sending = async move {
        let rest = link
            .input
            .by_ref()
            .filter_map(|message| future::ready(dialect.input(&message)));
        let mut rest =
            stream::iter(pending).chain(rest.map(|input| ExecInput { input: Some(input) }));
        while let Some(input) = rest.next().await
            && to_agent.send(input).await.is_ok()
        {}
        drop(to_agent);
        future::pending().await
    };
    // The agent confirms the end of the input by an output without content.
    let confirmed = async {
        while let Some(Ok(ExecOutput {
            output: Some(Output::Stdout(_) | Output::Stderr(_)),
        })) = outputs.next().await
        {}
    };
    tokio::select! {
        () = sending => {}
        () = confirmed => {}
    }
}
