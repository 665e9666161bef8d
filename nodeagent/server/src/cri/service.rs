//! The unary calls of CRI's runtime service and image service.

use std::time::SystemTime;

use bytes::Bytes;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::plugins::server::decode;
use nodeagent_resources::spec;
use nodeagent_runtime::{self as runtime, ContainerFilter};
use prost::Message;
use serde_json::{Value, json};
use tonic::Status;

use super::messages::{self as cri, Texts, enclosing, nanoseconds};
use super::stats;
use super::view::{self, View};

#[derive(Clone)]
pub struct Service {
    pub context: Context,
    pub pods: Directory,
}

impl Service {
    pub async fn call(self, path: String, request: Bytes) -> Result<Vec<u8>, Status> {
        let runtime = &self.context.runtime;
        let services = ["/runtime.v1.RuntimeService/", "/runtime.v1.ImageService/"];
        let Some(method) = services
            .iter()
            .find_map(|service| path.strip_prefix(service))
        else {
            return Err(Status::unimplemented(format!(
                "unknown method {path}: this node serves CRI v1"
            )));
        };
        Ok(match method {
            "Version" => self.version().await?.encode_to_vec(),
            "Status" => enclosing([&self.status().await]),
            "RuntimeConfig" => enclosing([&cri::LinuxConfiguration {
                cgroup_driver: cri::CGROUPFS,
            }]),
            "ListPodSandbox" => {
                let (filter, view) = (
                    decode::<cri::ListSandboxesRequest>(request)?.filter,
                    self.view().await?,
                );
                let found = view.sandboxes_with(&filter.unwrap_or_default());
                enclosing(
                    &found
                        .into_iter()
                        .map(|sandbox| view.sandbox(sandbox))
                        .collect::<Vec<_>>(),
                )
            }
            "PodSandboxStatus" => self.sandbox_status(decode(request)?).await?.encode_to_vec(),
            "ListContainers" => {
                let filter = decode::<cri::ListContainersRequest>(request)?.filter;
                let view = self.view_with_images().await?;
                let found = view.containers_with(&filter.unwrap_or_default());
                enclosing(
                    &found
                        .into_iter()
                        .map(|container| view.container(container))
                        .collect::<Vec<_>>(),
                )
            }
            "ContainerStatus" => self
                .container_status(decode(request)?)
                .await?
                .encode_to_vec(),
            "ContainerStats" => {
                let (id, view) = (
                    decode::<cri::StatusRequest>(request)?.id,
                    self.view().await?,
                );
                enclosing(
                    &stats::of_containers(&self.context, &view, vec![view.find_container(&id)?])
                        .await,
                )
            }
            "ListContainerStats" => {
                let filter = decode::<cri::ListContainerStatsRequest>(request)?
                    .filter
                    .unwrap_or_default();
                let (
                    cri::ContainerStatsFilter {
                        id,
                        sandbox_id,
                        labels,
                    },
                    view,
                ) = (filter, self.view().await?);
                let filter = cri::ContainerFilter {
                    id,
                    sandbox_id,
                    labels,
                    state: Some(cri::CONTAINER_RUNNING),
                };
                enclosing(
                    &stats::of_containers(&self.context, &view, view.containers_with(&filter))
                        .await,
                )
            }
            "PodSandboxStats" => {
                let (id, view) = (
                    decode::<cri::StatusRequest>(request)?.id,
                    self.view().await?,
                );
                enclosing(
                    &stats::of_sandboxes(&self.context, &view, vec![view.find_sandbox(&id)?]).await,
                )
            }
            "ListPodSandboxStats" => {
                let filter = decode::<cri::ListSandboxStatsRequest>(request)?
                    .filter
                    .unwrap_or_default();
                let (cri::SandboxStatsFilter { id, labels }, view) = (filter, self.view().await?);
                let filter = cri::SandboxFilter {
                    id,
                    labels,
                    state: Some(cri::SANDBOX_READY),
                };
                enclosing(
                    &stats::of_sandboxes(&self.context, &view, view.sandboxes_with(&filter)).await,
                )
            }
            "ListImages" => {
                let named = decode::<cri::ListImagesRequest>(request)?
                    .filter
                    .and_then(|filter| filter.image);
                let view = self.view_with_images().await?;
                match named.filter(|named| !named.image.is_empty()) {
                    Some(named) => enclosing(&view.find_image(&named.image).map(view::image)),
                    None => enclosing(&view.images.iter().map(view::image).collect::<Vec<_>>()),
                }
            }
            // The response has no image if there is none of that name.
            "ImageStatus" => {
                let named = decode::<cri::ImageRequest>(request)?
                    .image
                    .unwrap_or_default();
                enclosing(
                    &self
                        .view_with_images()
                        .await?
                        .find_image(&named.image)
                        .map(view::image),
                )
            }
            // As in the node's summary.
            "ImageFsInfo" => enclosing([&cri::FilesystemUsage {
                timestamp: nanoseconds(SystemTime::now()),
                mount_point: Some(
                    runtime
                        .image_directory()
                        .await
                        .map_err(failed)?
                        .display()
                        .to_string(),
                ),
                used_bytes: Some(
                    runtime
                        .images()
                        .await
                        .map_err(failed)?
                        .iter()
                        .map(|image| image.size)
                        .sum(),
                ),
                inodes_used: Some(0),
            }]),
            _ => {
                let advice = "this socket only shows pods, containers and images; use kubectl or `keelson images`";
                return Err(Status::unimplemented(format!(
                    "{method} is not supported: {advice}"
                )));
            }
        })
    }

    /// Without images, so that containerd is not asked.
    pub async fn view(&self) -> Result<View, Status> {
        let runtime = &self.context.runtime;
        let containers = runtime
            .containers(&ContainerFilter::default())
            .await
            .map_err(failed)?;
        let sandboxes = runtime.sandboxes().await.map_err(failed)?;
        Ok(View {
            pods: self.pods.all(),
            sandboxes,
            containers,
            images: Vec::new(),
        })
    }

    async fn view_with_images(&self) -> Result<View, Status> {
        let images = self.context.runtime.images().await.map_err(failed)?;
        Ok(View {
            images,
            ..self.view().await?
        })
    }

    async fn version(&self) -> Result<cri::VersionResponse, Status> {
        let runtime = self.context.runtime.version().await.map_err(failed)?;
        Ok(cri::VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: runtime.name,
            runtime_version: runtime.version,
            runtime_api_version: "v1".to_owned(),
        })
    }

    async fn status(&self) -> cri::RuntimeStatus {
        let condition = |kind: &str, reason: &str, error: Option<String>| cri::Condition {
            kind: kind.to_owned(),
            status: error.is_none(),
            reason: if error.is_some() {
                reason.to_owned()
            } else {
                String::new()
            },
            message: error.unwrap_or_default(),
        };
        let runtime = &self.context.runtime;
        let conditions = vec![
            condition(
                "RuntimeReady",
                "RuntimeNotReady",
                runtime.version().await.err().map(|error| error.to_string()),
            ),
            condition(
                "NetworkReady",
                "NetworkPluginNotReady",
                runtime.network_ready().await.err(),
            ),
        ];
        cri::RuntimeStatus { conditions }
    }

    async fn sandbox_status(
        &self,
        request: cri::StatusRequest,
    ) -> Result<cri::SandboxStatusResponse, Status> {
        let view = self.view().await?;
        let sandbox = view.find_sandbox(&request.id)?;
        let mut info = Texts::new();
        if request.verbose {
            let oci = self
                .context
                .runtime
                .stored_spec(&sandbox.id)
                .await
                .map_err(failed)?;
            let pid = self.context.runtime.process_in(sandbox).unwrap_or(0);
            info = verbose(&json!({"pid": pid, "runtimeType": sandbox.shim(), "runtimeSpec": oci}));
        }
        Ok(cri::SandboxStatusResponse {
            status: Some(view.sandbox_status(sandbox)),
            info,
        })
    }

    async fn container_status(
        &self,
        request: cri::StatusRequest,
    ) -> Result<cri::ContainerStatusResponse, Status> {
        let view = self.view_with_images().await?;
        let container = view.find_container(&request.id)?;
        let oci = self
            .context
            .runtime
            .stored_spec(&container.id)
            .await
            .map_err(failed)?;
        let status = view.container_status(container, &oci);
        if !request.verbose {
            return Ok(cri::ContainerStatusResponse {
                status: Some(status),
                info: Texts::new(),
            });
        }
        let asked = view
            .pod(&container.pod)
            .and_then(|pod| spec::find_container(pod, &container.name));
        let privileged = asked.and_then(|(asked, _)| asked.security_context.as_ref()?.privileged);
        let variables = oci["process"]["env"].as_array().into_iter().flatten();
        let variables = variables.filter_map(|variable| variable.as_str()?.split_once('='));
        let config = json!({
            "metadata": {"name": container.name, "attempt": container.attempt},
            "image": {"image": status.image_id},
            "envs": variables.map(|(key, value)| json!({"key": key, "value": value})).collect::<Value>(),
            "linux": {"security_context": {"privileged": privileged.unwrap_or(false)}},
        });
        let info = json!({
            "sandboxID": container.sandbox_id,
            "pid": container.pid,
            "snapshotKey": container.id,
            "runtimeType": view.find_sandbox(&container.sandbox_id).ok().map(runtime::Sandbox::shim),
            "config": config,
            "runtimeSpec": oci,
        });
        Ok(cri::ContainerStatusResponse {
            status: Some(status),
            info: verbose(&info),
        })
    }
}

/// CRI leaves its form open. Clients read containerd's, above all the `pid`.
fn verbose(info: &Value) -> Texts {
    [("info".to_owned(), info.to_string())].into()
}

fn failed(error: runtime::Error) -> Status {
    Status::unavailable(error.to_string())
}
