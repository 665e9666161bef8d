//! Fetches blobs from the agents of other nodes, with mutual TLS. A node is not trusted: whoever stores a blob verifies it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::agent_address;
use keelson_images::protocol::Route;
use keelson_process::BoxError;
use keelson_process::identity::TlsFiles;
use rand::seq::SliceRandom as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use super::store::{Pieces, Store};

/// A node is given up when it sends nothing for this long, or is slower than this rate.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// So many nodes are asked for a layer. If a firewall drops the requests, this is all that the pull loses.
const MAX_ASKED: usize = 16;
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

pub struct Peers {
    pub own_name: String,
    pub identity: TlsFiles,
    pub nodes: Informer<Node>,
    pub store: Arc<Store>,
}

impl Peers {
    /// Orders holders for a fetch: this node, then the ready ones by chance, which spreads the load, then the others.
    pub fn in_order(&self, mut holders: Vec<String>) -> Vec<String> {
        holders.shuffle(&mut rand::rng());
        holders.sort_by_cached_key(|name| {
            (*name != self.own_name, !self.nodes.get("", name).is_some_and(|node| is_ready(&node)))
        });
        holders
    }

    /// Returns the first other node that says that it has a blob.
    pub async fn find(&self, route: &Route) -> Option<String> {
        let mut others = Vec::from_iter(
            self.nodes.store().values().filter(|node| is_ready(node)).filter_map(|node| node.metadata.name.clone()),
        );
        others.retain(|name| *name != self.own_name);
        others.shuffle(&mut rand::rng());
        let ask = |node: String| async move { self.request(Method::HEAD, &node, route).await.ok().map(|_| node) };
        let replies = FuturesUnordered::from_iter(others.into_iter().take(MAX_ASKED).map(ask));
        timeout(SEARCH_TIMEOUT, replies.filter_map(std::future::ready).next()).await.ok()?
    }

    /// The stream has exactly `size` bytes, or ends with an error.
    pub async fn open(&self, node: &str, route: &Route, size: u64) -> io::Result<Pieces> {
        let mut pieces = match route {
            Route::Pushed(scope, digest) if node == self.own_name => {
                self.store.clone().open(scope.clone(), digest.clone()).await?
            }
            _ => timeout(STALL_TIMEOUT, self.request(Method::GET, node, route)).await?.map_err(io::Error::other)?,
        };
        Ok(Box::pin(async_stream::try_stream! {
            let (began, mut received) = (Instant::now(), 0);
            let deadline = |received| Instant::now().min(began + Duration::from_secs(received / MIN_BYTES_PER_SECOND)) + STALL_TIMEOUT;
            while let Some(piece) = timeout_at(deadline(received), pieces.try_next()).await?? {
                received += piece.len() as u64;
                if received > size {
                    break;
                }
                yield piece;
            }
            if received != size {
                Err(io::Error::other("its copy has another size"))?;
            }
        }))
    }

    async fn request(&self, method: Method, node: &str, route: &Route) -> Result<Pieces, BoxError> {
        let address =
            self.nodes.get("", node).and_then(|node| agent_address(&node)).ok_or("it is not in the cluster")?;
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // Another node may have the address by now, so the certificate must have this one's name.
        let connector = TlsConnector::from(Arc::new(self.identity.client_config()?));
        let stream = connector.connect(node.to_owned().try_into()?, stream).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        keelson_process::spawn(connection);
        let request = http::Request::builder().method(method).uri(route.path()).header(http::header::HOST, node);
        let response = sender.send_request(request.body(Empty::<bytes::Bytes>::new())?).await?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body().into_data_stream().map_err(io::Error::other).boxed()),
            status => Err(format!("it responds with {status}").into()),
        }
    }
}

fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
