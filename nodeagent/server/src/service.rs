//! The service's methods: find the pod and its container, then hand over to the stream.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use keelson_grpc::node::node_server::Node;
use keelson_grpc::node::{
    ExecInput, ExecOutput, ExecStart, LogChunk, LogsRequest, MeasureRequest, Measurement,
    PortForwardInput, PortForwardOutput, exec_input, port_forward_input,
};
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::spec;
use nodeagent_runtime::{Container, ContainerFilter, ContainerState, ExecSpec};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::log_format::{Filter, Renderer};
use super::logs::{self, Reading};
use super::quota::{Kind, Quota};
use super::{exec, port_forward};
use crate::usage::Meter;

/// Chunks that wait for a slow reader; then reading pauses.
const CHUNKS: usize = 2;

pub struct NodeService {
    pub context: Context,
    pub directory: Directory,
    pub meter: Arc<Meter>,
    pub quota: Quota,
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Node for NodeService {
    type LogsStream = Responses<LogChunk>;
    type ExecStream = Responses<ExecOutput>;
    type AttachStream = Responses<ExecOutput>;
    type PortForwardStream = Responses<PortForwardOutput>;

    async fn measure(&self, _: Request<MeasureRequest>) -> Result<Response<Measurement>, Status> {
        let measured = self.meter.measure(&self.context).await;
        let mut measured = measured.map_err(|error| Status::internal(error.to_string()))?;
        for pod in self
            .directory
            .all()
            .iter()
            .filter(|pod| spec::is_static(pod))
        {
            for container in measured
                .containers
                .iter_mut()
                .filter(|container| container.pod_uid == spec::uid(pod))
            {
                container.pod_uid = spec::api_uid(pod).unwrap_or_default().to_owned();
            }
        }
        Ok(Response::new(measured))
    }

    async fn logs(
        &self,
        request: Request<LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let request = request.into_inner();
        let pod = self.pod(&request.namespace, &request.pod, &request.pod_uid)?;
        let container = self.logged_container(&pod, &request).await?;
        let reading = Reading {
            container,
            renderer: Renderer::new(filter(&request)?, request.limit_bytes.map(at_least_zero)),
            tail: request.tail_lines.map(at_least_zero),
            follow: request.follow && !request.previous,
        };
        let permit = self.quota.take(
            spec::namespace(&pod),
            if reading.follow {
                Kind::FollowedLog
            } else {
                Kind::Log
            },
        )?;
        let (sink, chunks) = mpsc::channel::<Bytes>(CHUNKS);
        let (failures, failed) = mpsc::channel::<Status>(1);
        let context = self.context.clone();
        keelson_process::spawn(async move {
            if let Err(error) = logs::read(context, reading, sink).await {
                // The reader may be gone, which is one way for a log to end.
                let _ = failures
                    .send(Status::internal(format!("cannot read the log: {error}")))
                    .await;
            }
        });
        let chunks = ReceiverStream::new(chunks).map(|data| Ok(LogChunk { data }));
        let failed = ReceiverStream::new(failed).map(Err);
        Ok(Response::new(Box::pin(permit.attach(chunks.chain(failed)))))
    }

    async fn exec(
        &self,
        request: Request<Streaming<ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let mut inputs = request.into_inner();
        let start = first_input(&mut inputs).await?;
        if start.command.is_empty() {
            return Err(Status::invalid_argument(
                "you must specify at least 1 command for the container",
            ));
        }
        let container = self.running_container(&start).await?;
        let permit = self.quota.take(&container.pod.namespace, Kind::Session)?;
        let spec = ExecSpec {
            container_id: container.id,
            command: start.command.clone(),
            tty: start.tty,
            stdin: start.stdin,
            stdout: start.stdout,
            stderr: start.stderr && !start.tty,
        };
        let session = self
            .context
            .runtime
            .exec(spec)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let command = exec::Command {
            namespace: start.namespace,
            quota: self.quota.clone(),
            has_terminal: start.tty,
        };
        Ok(Response::new(Box::pin(permit.attach(exec::stream(
            session,
            inputs,
            Some(command),
        )))))
    }

    async fn attach(
        &self,
        request: Request<Streaming<ExecInput>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let mut inputs = request.into_inner();
        let start = first_input(&mut inputs).await?;
        let container = self.running_container(&start).await?;
        let permit = self.quota.take(&container.pod.namespace, Kind::Session)?;
        let session = self
            .context
            .runtime
            .attach(&container.id, start.stdin)
            .await;
        let session = session.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(Box::pin(
            permit.attach(exec::stream(session, inputs, None)),
        )))
    }

    async fn port_forward(
        &self,
        request: Request<Streaming<PortForwardInput>>,
    ) -> Result<Response<Self::PortForwardStream>, Status> {
        let addresses = request.metadata().get_all(keelson_grpc::POD_ADDRESS).iter();
        let addresses: Option<Vec<_>> = addresses
            .map(|address| address.to_str().ok()?.parse().ok())
            .collect();
        let addresses = addresses
            .ok_or_else(|| Status::invalid_argument("the pod's address is no IP address"))?;
        let mut inputs = request.into_inner();
        let start = match inputs.message().await?.and_then(|message| message.input) {
            Some(port_forward_input::Input::Start(start)) => start,
            _ => {
                return Err(Status::invalid_argument(
                    "the first message must be `start`",
                ));
            }
        };
        let pod = self.pod(&start.namespace, &start.pod, &start.pod_uid)?;
        let sandboxes = self
            .context
            .runtime
            .sandboxes()
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let sandbox = sandboxes
            .into_iter()
            .filter(|sandbox| sandbox.pod.uid == spec::uid(&pod) && sandbox.ready)
            .max_by_key(|sandbox| sandbox.attempt)
            .ok_or_else(|| {
                Status::failed_precondition(format!(
                    "pod {} has no running sandbox",
                    spec::long_name(&pod)
                ))
            })?;
        let permit = self.quota.take(&sandbox.pod.namespace, Kind::PortForward)?;
        Ok(Response::new(Box::pin(permit.attach(
            port_forward::stream(sandbox, addresses, self.quota.clone(), inputs),
        ))))
    }
}

impl NodeService {
    fn pod(&self, namespace: &str, name: &str, uid: &str) -> Result<Arc<Pod>, Status> {
        // A pod that was deleted by force may still be ending beside the one that has its name now.
        let found = match uid {
            "" => self.directory.find(namespace, name),
            uid => self
                .directory
                .all()
                .into_iter()
                .find(|pod| spec::api_uid(pod) == Some(uid)),
        };
        found.ok_or_else(|| Status::not_found(format!("pods \"{name}\" not found")))
    }

    async fn instances(&self, pod: &Pod, container: &str) -> Result<Vec<Container>, Status> {
        if spec::find_any_container(pod, container).is_none() {
            return Err(Status::invalid_argument(format!(
                "container {container} is not valid for pod {}",
                spec::name(pod)
            )));
        }
        let filter = ContainerFilter {
            pod_uid: Some(spec::uid(pod).to_owned()),
            ..ContainerFilter::default()
        };
        let all = self.context.runtime.containers(&filter).await;
        let all = all.map_err(|error| Status::internal(error.to_string()))?;
        let mut instances: Vec<Container> = all
            .into_iter()
            .filter(|known| known.name == container)
            .collect();
        instances.sort_by_key(|instance| std::cmp::Reverse(instance.attempt));
        Ok(instances)
    }

    /// The instance whose log is asked for: the newest that ever ran, or with `previous` the one
    /// before the newest.
    async fn logged_container(
        &self,
        pod: &Pod,
        request: &LogsRequest,
    ) -> Result<Container, Status> {
        let name = &request.container;
        let instances = self.instances(pod, name).await?;
        let mut instances = instances.into_iter();
        let newest = instances.next();
        if request.previous {
            let missing = || {
                Status::invalid_argument(format!(
                    "previous terminated container \"{name}\" in pod \"{}\" not found",
                    spec::name(pod)
                ))
            };
            // While the newest waits to be replaced it is itself the one that ended last.
            let waits = waiting_reason(pod, name).is_some();
            let last = newest.filter(|newest| newest.exit().is_some() && waits);
            return last.or_else(|| instances.next()).ok_or_else(missing);
        }
        newest
            .filter(|newest| newest.state != ContainerState::Created)
            .ok_or_else(|| {
                let why = match waiting_reason(pod, name).unwrap_or("ContainerCreating") {
                    "ErrImagePull" => "image can't be pulled",
                    "ImagePullBackOff" => "trying and failing to pull image",
                    reason => reason,
                };
                let pod = spec::name(pod);
                Status::invalid_argument(format!(
                    "container \"{name}\" in pod \"{pod}\" is waiting to start: {why}"
                ))
            })
    }

    async fn running_container(&self, start: &ExecStart) -> Result<Container, Status> {
        let pod = self.pod(&start.namespace, &start.pod, &start.pod_uid)?;
        let instances = self.instances(&pod, &start.container).await?;
        let running = instances.into_iter().find(Container::is_running);
        running.ok_or_else(|| {
            Status::failed_precondition(format!("container not found (\"{}\")", start.container))
        })
    }
}

async fn first_input(inputs: &mut Streaming<ExecInput>) -> Result<ExecStart, Status> {
    match inputs.message().await?.and_then(|message| message.input) {
        Some(exec_input::Input::Start(start)) => Ok(start),
        _ => Err(Status::invalid_argument(
            "the first message must be `start`",
        )),
    }
}

fn filter(request: &LogsRequest) -> Result<Filter, Status> {
    let since = if let Some(seconds) = request.since_seconds {
        Timestamp::now()
            .checked_sub(SignedDuration::from_secs(seconds))
            .ok()
    } else if request.since_time.is_empty() {
        None
    } else {
        let time = request.since_time.parse::<Timestamp>();
        Some(time.map_err(|error| Status::invalid_argument(format!("sinceTime: {error}")))?)
    };
    let stream = match request.stream.as_str() {
        "Stdout" => Some("stdout".to_owned()),
        "Stderr" => Some("stderr".to_owned()),
        _ => None,
    };
    Ok(Filter {
        since,
        timestamps: request.timestamps,
        stream,
    })
}

fn at_least_zero(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Why the API shows the container as waiting, if it does.
fn waiting_reason<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let status = pod.status.as_ref()?;
    let lists = [
        &status.container_statuses,
        &status.init_container_statuses,
        &status.ephemeral_container_statuses,
    ];
    let status = lists
        .into_iter()
        .flatten()
        .flatten()
        .find(|status| status.name == name)?;
    status.state.as_ref()?.waiting.as_ref()?.reason.as_deref()
}
