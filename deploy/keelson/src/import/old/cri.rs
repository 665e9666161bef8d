//! The few calls of the Container Runtime Interface (`runtime.v1`) that stop a container. The
//! messages have only the fields that are used.

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message;
use tonic::Status;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};

const RUNNING: i32 = 1;
/// The kubelet's own limit for a list of containers.
const MAX_RESPONSE: usize = 16 << 20;

#[derive(Message)]
pub struct Container {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub sandbox_id: String,
    #[prost(int32, tag = "6")]
    state: i32,
    #[prost(btree_map = "string, string", tag = "8")]
    pub labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "9")]
    pub annotations: BTreeMap<String, String>,
}

#[derive(Message)]
struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    containers: Vec<Container>,
}

#[derive(Message)]
struct ExecSyncRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(string, repeated, tag = "2")]
    command: Vec<String>,
    #[prost(int64, tag = "3")]
    seconds: i64,
}

#[derive(Message)]
struct StopContainerRequest {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(int64, tag = "2")]
    seconds: i64,
}

#[derive(Message)]
struct PodSandboxStatusResponse {
    #[prost(message, optional, tag = "1")]
    status: Option<PodSandboxStatus>,
}

#[derive(Message)]
struct PodSandboxStatus {
    /// The first field of the network's status is the pod's address.
    #[prost(message, optional, tag = "5")]
    network: Option<String>,
}

pub struct Runtime(Channel);

impl Runtime {
    pub async fn connect(socket: &Path) -> Result<Self, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()))?;
        endpoint.connect().await.map(Self)
    }

    async fn call<Response: Message + Default + 'static>(
        &self,
        path: &'static str,
        request: impl Message + 'static,
    ) -> Result<Response, Status> {
        let mut client =
            tonic::client::Grpc::new(self.0.clone()).max_decoding_message_size(MAX_RESPONSE);
        client
            .ready()
            .await
            .map_err(|error| Status::from_error(error.into()))?;
        let (path, codec) = (
            PathAndQuery::from_static(path),
            tonic_prost::ProstCodec::default(),
        );
        let response = client
            .unary(tonic::Request::new(request), path, codec)
            .await?;
        Ok(response.into_inner())
    }

    pub async fn running_containers(&self) -> Result<Vec<Container>, Status> {
        let mut listed: ListContainersResponse = self
            .call("/runtime.v1.RuntimeService/ListContainers", ())
            .await?;
        listed
            .containers
            .retain(|container| container.state == RUNNING);
        Ok(listed.containers)
    }

    /// Returns an empty text for a pod in the node's network.
    pub async fn address(&self, sandbox_id: String) -> Result<String, Status> {
        let response: PodSandboxStatusResponse = self
            .call("/runtime.v1.RuntimeService/PodSandboxStatus", sandbox_id)
            .await?;
        Ok(response
            .status
            .and_then(|it| it.network)
            .unwrap_or_default())
    }

    pub async fn exec(&self, id: String, command: Vec<String>, seconds: i64) -> Result<(), Status> {
        self.call(
            "/runtime.v1.RuntimeService/ExecSync",
            ExecSyncRequest {
                id,
                command,
                seconds,
            },
        )
        .await
    }

    /// Sends the stop signal of the container's image, and kills it after `seconds`.
    pub async fn stop(&self, id: String, seconds: i64) -> Result<(), Status> {
        self.call(
            "/runtime.v1.RuntimeService/StopContainer",
            StopContainerRequest { id, seconds },
        )
        .await
    }
}
