//! The Container Runtime Interface, for those who look at a node: `crictl`, Falco, monitoring
//! agents.
//!
//! containerd's own CRI is off, and would not know these containers. The agent serves the calls
//! that read, from what it knows anyway. Calls that would change something are refused, since pods
//! are made through the API. Clients that expect containerd at the socket also use its own
//! services, and those calls are passed on to it.

mod events;
mod messages;
mod relay;
mod service;
mod socket;
mod stats;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use keelson_process::{SocketStore, supervised};
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::plugins::server::{self, Handler, Responder};
use service::Service;

/// Serves at `cri.sock` in `runtime_dir`, and at those of `names` that are free, until the process
/// stops.
pub async fn run(
    context: &Context,
    pods: Directory,
    runtime_dir: &Path,
    names: Vec<PathBuf>,
    containerd: PathBuf,
) {
    let listener = match socket::open(runtime_dir, &names, SocketStore::inherited().as_ref()) {
        Ok(listener) => Arc::new(listener),
        // Pods do not need it.
        Err(error) => return tracing::warn!(%error, "cannot open the CRI socket"),
    };
    let service = Service {
        context: context.clone(),
        pods,
    };
    let unary = service.clone();
    let handler: Handler =
        Arc::new(move |method, request| unary.clone().call(method, request).boxed());
    let responder: Responder = Arc::new(move |request| match request.uri().path() {
        "/runtime.v1.RuntimeService/GetContainerEvents" => {
            std::future::ready(server::stream(events::follow(service.clone()))).boxed()
        }
        method if method.starts_with("/runtime.") => {
            server::respond(request, handler.clone()).boxed()
        }
        _ => relay::to_containerd(containerd.clone(), request).boxed(),
    });
    let serving = supervised!(
        "cri",
        server::serve_requests(listener.clone(), responder.clone())
    );
    context
        .process
        .shutdown
        .token()
        .run_until_cancelled(serving)
        .await;
}
