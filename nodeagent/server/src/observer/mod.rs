//! What this node has lately seen go wrong, for `keelson why`. Nothing here runs until an API
//! server asks.

mod containers;
mod disks;
mod limits;
mod lookups;
mod strains;
mod volumes;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use keelson_grpc::observation::observer_server::Observer;
use keelson_grpc::observation::{
    DialRequest, DialResponse, ExamineRequest, ExamineResponse, Observations, ObserveRequest,
    SOCKET,
};
use keelson_process::local_socket;
use nodeagent_pods::dns;
use nodeagent_resources::spec;
use nodeagent_runtime::{ContainerFilter, ContainerState};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::port_forward;
use super::quota::Kind;
use super::service::NodeService;

/// For the proxy and the gateway. The API server waits for three seconds.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Long enough for a SYN to be sent three times.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// The most containers that are examined in one pod.
const MAX_EXAMINED: usize = 5;

#[tonic::async_trait]
impl Observer for NodeService {
    async fn observe(
        &self,
        request: Request<ObserveRequest>,
    ) -> Result<Response<Observations>, Status> {
        let request = request.into_inner();
        if request.flows {
            return Ok(Response::new(self.ask("proxy", &request).await));
        }
        let mut pods = self.directory.all();
        pods.retain(|pod| {
            request.namespace.is_empty() || spec::namespace(pod) == request.namespace
        });
        let (mut seen, of_gateway, strains) = tokio::join!(
            self.ask("proxy", &request),
            self.ask("gateway", &request),
            strains::of(&self.context, &pods)
        );
        let (node, queries) = (&self.context.node, std::mem::take(&mut seen.lookups));
        let host = if queries.is_empty() {
            Default::default()
        } else {
            dns::host_config(&node.resolv_conf)
        };
        for pod in pods.iter().filter(|pod| !spec::is_host_network(pod)) {
            let addresses = pod
                .status
                .iter()
                .flat_map(|status| status.pod_ips.iter().flatten());
            let own = addresses
                .flat_map(|address| queries.iter().filter(|query| query.client == address.ip));
            let searches = dns::config(pod, &node.dns, &host).0.searches;
            seen.lookups.extend(lookups::failed(
                own,
                &searches,
                &node.dns.domain,
                spec::uid(pod),
            ));
        }
        for part in [of_gateway, strains] {
            seen.responses.extend(part.responses);
            seen.strains.extend(part.strains);
            seen.unseen.extend(part.unseen);
        }
        Ok(Response::new(seen))
    }

    async fn dial(&self, request: Request<DialRequest>) -> Result<Response<DialResponse>, Status> {
        let DialRequest { pod_uid, address } = request.into_inner();
        let address: SocketAddr = address
            .parse()
            .map_err(|_| Status::invalid_argument("expected ADDRESS:PORT"))?;
        let sandbox = self.inspected(&pod_uid).await?;
        let _permit = self
            .quota
            .take(&sandbox.pod.namespace, Kind::ForwardedConnection)?;
        let netns = sandbox
            .netns
            .ok_or_else(|| Status::failed_precondition("the pod has no network namespace"))?;
        let error = port_forward::dial(netns, address, DIAL_TIMEOUT)
            .await
            .err()
            .map(|error| error.kind().to_string());
        Ok(Response::new(DialResponse {
            error: error.unwrap_or_default(),
        }))
    }

    async fn examine(
        &self,
        request: Request<ExamineRequest>,
    ) -> Result<Response<ExamineResponse>, Status> {
        let uid = request.into_inner().pod_uid;
        let pod = self
            .directory
            .all()
            .into_iter()
            .find(|pod| spec::uid(pod) == uid);
        let pod = pod.ok_or_else(|| Status::not_found("the pod is not on this node"))?;
        let _permit = self.quota.take(spec::namespace(&pod), Kind::Log)?;
        let filter = ContainerFilter {
            pod_uid: Some(uid),
            ..ContainerFilter::default()
        };
        let all = self
            .context
            .runtime
            .containers(&filter)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let running = all
            .into_iter()
            .filter(|it| matches!(it.state, ContainerState::Running { .. }));
        let examining = running
            .take(MAX_EXAMINED)
            .map(|it| containers::examine(&self.context, &pod, it));
        Ok(Response::new(ExamineResponse {
            containers: futures::future::join_all(examining).await,
        }))
    }
}

impl NodeService {
    /// `process` is also the name of its runtime directory.
    async fn ask(&self, process: &str, request: &ObserveRequest) -> Observations {
        let socket = self.context.runtime.state_dir().join(process).join(SOCKET);
        let response = local_socket::ask(&socket, &request.encode_to_vec(), TIMEOUT).await;
        let unseen = match response.and_then(|bytes| Ok(Observations::decode(&bytes[..])?)) {
            Ok(seen) => return seen,
            // A machine may have switched its gateway off.
            Err(error) if process == "gateway" && error.kind() == ErrorKind::NotFound => Vec::new(),
            Err(error) => vec![format!("what its {process} has seen ({})", error.kind())],
        };
        Observations {
            unseen,
            ..Observations::default()
        }
    }
}
