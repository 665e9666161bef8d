//! Two real API servers on the simulated store, and the connections in memory that lead to them and
//! from them.

use std::sync::{Arc, OnceLock};

use apiserver::embedded::Server;
use bytes::Bytes;
use clap::Parser as _;
use futures::future::{BoxFuture, FutureExt as _};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_grpc::api::{CallRequest, Target, Verb};
use keelson_grpc::etcdserverpb::watch_server::{self, WatchServer};
use keelson_grpc::store::store_server::{self, StoreServer};
use keelson_process::{Process, Shutdown};
use serde_json::Value;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::Service as _;

use crate::store::Member;
use crate::{machine, record};

pub const SERVERS: usize = 2;
/// How many times a request of the user or of a node is attempted, a second apart.
const ATTEMPTS: usize = 120;

static RUNNING: OnceLock<Vec<(Server, Member)>> = OnceLock::new();

pub async fn start() {
    let mut running = Vec::new();
    for _ in 0..SERVERS {
        let member = Member::default();
        let (calls, watch) = (
            StoreServer::new(member.clone()),
            WatchServer::new(member.clone()),
        );
        let store: Handler =
            Arc::new(
                move |request| match request.uri().path().split('/').nth(1) {
                    Some(store_server::SERVICE_NAME) => calls.clone().call(request),
                    Some(watch_server::SERVICE_NAME) => watch.clone().call(request),
                    // The list of members, which a server would poll for.
                    _ => std::future::pending().boxed(),
                },
            );
        let flags = "apiserver --etcd-servers=http://store --advertise-address=127.0.0.1 --client-ca-file=/dev/null \
            --tls-cert-file=/dev/null --tls-private-key-file=/dev/null --service-cluster-ip-range=10.96.0.0/28";
        let options = apiserver::Options::parse_from(flags.split(' '));
        let process = Process::on_this_thread("apiserver", Shutdown::new());
        let server = Server::start(
            &options,
            &process,
            Box::new(move |endpoint| connect(endpoint, store.clone())),
        )
        .await;
        running.push((server.expect("an API server starts"), member));
    }
    assert!(RUNNING.set(running).is_ok(), "they are started once");
}

pub fn get(index: usize) -> &'static (Server, Member) {
    &RUNNING.get().expect("the servers run")[index]
}

type Responding = BoxFuture<'static, Result<http::Response<Body>, !>>;
pub type Handler = Arc<dyn Fn(http::Request<hyper::body::Incoming>) -> Responding + Send + Sync>;

/// HTTP/2 through a pipe in memory.
pub fn connect(endpoint: &Endpoint, handler: Handler) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
        let ((near, far), handler) = (tokio::io::duplex(1 << 20), handler.clone());
        let mut server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        server.max_concurrent_streams(None).auto_date_header(false);
        tokio::spawn(server.serve_connection(
            TokioIo::new(far),
            hyper::service::service_fn(move |call| handler(call)),
        ));
        std::future::ready(Ok::<_, std::io::Error>(TokioIo::new(near)))
    }))
}

/// `resource` is like `apps/deployments` or `pods`, and `name` like `web` or `web/status`.
pub fn target(resource: &str, namespace: &str, name: &str) -> Target {
    let (group, resource) = resource.split_once('/').unwrap_or(("", resource));
    let (name, subresource) = name.split_once('/').unwrap_or((name, ""));
    let [group, version, resource, subresource, namespace, name] =
        [group, "v1", resource, subresource, namespace, name].map(str::to_owned);
    Target {
        group,
        version,
        resource,
        subresource,
        namespace,
        name,
    }
}

pub fn describe(call: &CallRequest) -> String {
    let Target {
        resource,
        name,
        subresource,
        ..
    } = call.target.clone().unwrap_or_default();
    let body: String = String::from_utf8_lossy(&call.body)
        .chars()
        .take(400)
        .collect();
    format!("{:?} {resource} {name} {subresource} {body}", call.verb())
}

/// A request of an administrator, to any server, and again until it succeeds or its code is among
/// the `accepted`.
pub async fn request(
    who: &str,
    verb: Verb,
    target: Target,
    body: Value,
    accepted: &[i32],
) -> Value {
    let content_type = if verb == Verb::Patch {
        "application/strategic-merge-patch+json"
    } else {
        ""
    }
    .to_owned();
    let body = Bytes::from(body.to_string());
    let call = CallRequest {
        verb: verb.into(),
        target: Some(target),
        body,
        content_type,
        ..CallRequest::default()
    };
    let mut last = Bytes::new();
    for _ in 0..ATTEMPTS {
        let index = rand::random_range(0..SERVERS);
        let response = get(index)
            .0
            .call(("admin", "system:masters"), call.clone())
            .await;
        record::trace(|| format!("{who}: {} {}", response.code, describe(&call)));
        if response.code < 300 || accepted.contains(&response.code) {
            return serde_json::from_slice(&response.body).unwrap_or_default();
        }
        last = response.body;
        machine::sleep(500..1500).await;
    }
    record::violate(format!(
        "{} keeps failing: {}",
        describe(&call),
        String::from_utf8_lossy(&last)
    ));
    Value::Null
}
