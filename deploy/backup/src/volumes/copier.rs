//! Runs a job in a copier, on a node or on this machine, and serves the copier's requests.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Node;
use keelson_grpc::volumes::Piece;
use keelson_grpc::volumes::volumes_client::VolumesClient;
use keelson_machine::cluster::Layout;
use keelson_machine::pki::Pairs;
use keelson_machine::{api, files, host};
use keelson_terminal::output::size;
use keelson_terminal::{Error, Result, in_time, say};
use keelson_tls::Bundle;
use keelson_volumes::copier::{
    ARGUMENT, Fill, Inspection, Job, Message, PathInspection, Response, frame,
};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::transport::{Channel, ClientTlsConfig, Identity};

use super::repository::Repository;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// A copier that makes no progress for so long hangs, most likely on its disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(900);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const PIECE_BYTES: usize = 48 << 10;

/// Why a job has ended early: by an interruption, after which another attempt may finish it, or by
/// a final error.
pub(super) enum Failure {
    /// The connection has ended, as it does when the agent restarts.
    Interrupted(Error),
    Final(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Final(error)
    }
}

impl Failure {
    pub(super) fn into_error(self) -> Error {
        let (Failure::Interrupted(error) | Failure::Final(error)) = self;
        error
    }
}

/// A connection to the agent of a node.
#[derive(Clone)]
pub struct Agent(Channel);

impl Agent {
    pub async fn connect(layout: &Layout, node: &Node) -> Result<Agent> {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let what = format!("reach the node {name}");
        let address =
            api::agent_address(node).ok_or_else(|| Error::tried(&what, "it has no address"))?;
        // Agents serve only the identity of the API servers.
        let (own, pairs) = (layout.identity("apiserver"), Pairs::lock(layout)?);
        let identity = Identity::from_pem(files::read(&own.certificate)?, files::read(&own.key)?);
        drop(pairs);
        let verifier = Bundle::of_cluster(&files::read(&own.ca)?)
            .map_err(|error| Error::tried(&what, error))?
            .server_verifier();
        // Check the node's name, because another node may have the address by now and must not get
        // this node's keys.
        let tls = ClientTlsConfig::new().identity(identity).domain_name(name);
        let endpoint =
            Channel::from_shared(format!("https://{address}")).expect("an address makes a URL");
        let endpoint = endpoint
            .tls_config_with_verifier(tls, verifier)
            .map_err(|error| Error::tried(&what, error))?;
        let endpoint = endpoint.http2_keep_alive_interval(KEEP_ALIVE);
        let connected = async {
            endpoint
                .connect()
                .await
                .map_err(|error| deepest_cause(&error))
        };
        in_time(&what, CONNECT_TIMEOUT, connected).await.map(Agent)
    }

    /// Asks the node about its copy of a volume.
    pub async fn inspect(&self, volume: &str, fill: Fill) -> Result<Inspection> {
        self.run(
            volume,
            &Job::Has {
                name: volume.to_owned(),
                inspect: Some(fill),
            },
            &mut [],
        )
        .await
    }

    /// Asks the node what it has at the path of a hand-made volume. The node must have
    /// [`keelson_volumes::copier::COPIES_PATHS`].
    pub async fn inspect_path(&self, path: &str) -> Result<PathInspection> {
        self.run(
            path,
            &Job::InspectPath {
                path: path.to_owned(),
            },
            &mut [],
        )
        .await
    }

    /// Runs a job in a copier on the node, and returns its result. `title` begins the lines of
    /// progress.
    pub async fn run<T: DeserializeOwned>(
        &self,
        title: &str,
        job: &Job,
        repositories: &mut [Repository<'_>],
    ) -> Result<T> {
        self.attempt(title, job, repositories)
            .await
            .map_err(Failure::into_error)
    }

    pub(super) async fn attempt<T: DeserializeOwned>(
        &self,
        title: &str,
        job: &Job,
        repositories: &mut [Repository<'_>],
    ) -> Result<T, Failure> {
        let (input, outgoing) = tokio::io::duplex(PIECE_BYTES);
        let pieces = ReaderStream::with_capacity(outgoing, PIECE_BYTES).map(|data| Piece {
            data: data.unwrap_or_default(),
        });
        let what = "start a copier on the node";
        let called =
            async { Result::<_>::Ok(VolumesClient::new(self.0.clone()).copy(pieces).await) };
        let incoming = in_time(what, CONNECT_TIMEOUT * 3, called)
            .await?
            .map_err(|status| match status.code() {
                tonic::Code::Unavailable => {
                    Failure::Interrupted(Error::tried(what, status.message()))
                }
                _ => Error::tried(what, status.message()).into(),
            });
        let incoming = incoming?.into_inner();
        let output = incoming
            .map_ok(|piece| piece.data)
            .map_err(|status| io::Error::other(status.message().to_owned()));
        converse(title, job, repositories, StreamReader::new(output), input).await
    }
}

fn deepest_cause(error: &dyn std::error::Error) -> String {
    error
        .source()
        .map_or_else(|| error.to_string(), deepest_cause)
}

/// Runs a job in a copier on this machine, and returns its result. `folder` is where a restore puts
/// its files.
pub async fn run_here<T: DeserializeOwned>(
    title: &str,
    job: &Job,
    repository: &mut Repository<'_>,
    folder: Option<&Path>,
) -> Result<T> {
    let binary = host::component("nodeagent")?;
    let start = || {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        let mut command = tokio::process::Command::new(&binary);
        command
            .arg(ARGUMENT)
            .arg(folder.unwrap_or("".as_ref()))
            .stdin(Stdio::null())
            .stdout(OwnedFd::from(other));
        Ok((
            command.kill_on_drop(true).spawn()?,
            tokio::net::UnixStream::from_std(own)?.into_split(),
        ))
    };
    let (_copier, (output, input)) = start().map_err(|error| Error::file("run", &binary, error))?;
    converse(title, job, std::slice::from_mut(repository), output, input)
        .await
        .map_err(Failure::into_error)
}

async fn exchange<T>(step: impl Future<Output = io::Result<T>>) -> Result<T, Failure> {
    match tokio::time::timeout(STALL_TIMEOUT, step).await {
        Ok(Err(error)) => Err(Failure::Interrupted(Error::new(format!(
            "the copier or its node has ended: {error}"
        )))),
        Ok(Ok(done)) => Ok(done),
        Err(_) => Err(Error::new(format!(
            "the copier has made no progress for {} s",
            STALL_TIMEOUT.as_secs()
        ))
        .into()),
    }
}

async fn converse<T: DeserializeOwned>(
    title: &str,
    job: &Job,
    repositories: &mut [Repository<'_>],
    mut output: impl AsyncRead + Unpin,
    mut input: impl AsyncWrite + Unpin,
) -> Result<T, Failure> {
    exchange(frame::send(&mut input, job, &[])).await?;
    let (started, mut shown) = (Instant::now(), Instant::now());
    loop {
        match exchange(frame::receive(&mut output)).await? {
            (
                Message::Request {
                    repository,
                    request,
                },
                payload,
            ) => {
                let repository = repositories
                    .get_mut(repository)
                    .ok_or_else(|| Error::new("the node has asked for another repository"))?;
                let served =
                    tokio::time::timeout(STALL_TIMEOUT, repository.serve(request, payload)).await;
                let (files, content): (Response, _) =
                    served.map_err(|_| Error::new("the backups' disk does not respond"))??;
                exchange(frame::send(&mut input, &files, &content)).await?;
            }
            // The lines come further apart as the work goes on, since they also end up in a log.
            (Message::Progress(bytes), _)
                if shown.elapsed() >= PROGRESS_INTERVAL.max(started.elapsed() / 20) =>
            {
                say!(
                    "{title}: {} after {} s ...",
                    size(bytes),
                    started.elapsed().as_secs()
                );
                shown = Instant::now();
            }
            (Message::Progress(_), _) => {}
            (Message::Done(outcome), _) => {
                let result = outcome.map_err(|error| Error::new(format!("{error:.1000}")))?;
                return Ok(serde_json::from_value(result)
                    .map_err(|error| Error::tried("read the copier's result", error))?);
            }
        }
    }
}
