//! Fetches blobs from the agents of other nodes, with mutual TLS. A node is not trusted: whoever
//! stores a blob verifies it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::agent_address;
use keelson_client::nodes::is_ready;
use keelson_process::BoxError;
use keelson_process::identity::TlsFiles;
use keelson_pushed_images::protocol::Route;
use keelson_pushed_images::sites::{self, Ready};
use keelson_pushed_images::{Blob, Scope};
use rand::seq::SliceRandom as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::pace::Pace;
use super::store::Store;
use crate::pieces::{Pieces, resuming, skip};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// So many nodes are asked for a layer. If a firewall drops the requests, this is all that the pull
/// loses.
const MAX_ASKED: usize = 16;
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

pub struct Peers {
    pub own_name: String,
    pub identity: TlsFiles,
    pub nodes: Informer<Node>,
    pub store: Arc<Store>,
}

impl Peers {
    /// Orders holders for a fetch by their distance, and equally near ones by chance, which spreads
    /// the load.
    pub fn in_order(&self, mut holders: Vec<String>) -> Vec<String> {
        holders.shuffle(&mut rand::rng());
        self.ready()
            .sort_by_distance(&self.own_node(), &mut holders);
        holders
    }

    fn ready(&self) -> Ready {
        Ready(
            self.nodes
                .store()
                .values()
                .filter(|node| is_ready(node))
                .map(|node| locate(node))
                .collect(),
        )
    }

    fn own_node(&self) -> sites::Node {
        let known = self.nodes.get("", &self.own_name).map(|node| locate(&node));
        known.unwrap_or_else(|| sites::Node::new(&self.own_name, |_| None, false))
    }

    /// Returns the first other node of this site that says that it has a blob.
    pub async fn find(&self, route: &Route) -> Option<String> {
        let (own, Ready(mut others)) = (self.own_node(), self.ready());
        others.retain(|node| node.name != own.name && node.site == own.site);
        others.shuffle(&mut rand::rng());
        let ask = |node: sites::Node| async move {
            self.request(Method::HEAD, &node.name, route, 0, Pace::Brisk)
                .await
                .ok()
                .map(|_| node.name)
        };
        let replies = FuturesUnordered::from_iter(others.into_iter().take(MAX_ASKED).map(ask));
        timeout(
            SEARCH_TIMEOUT,
            replies.filter_map(std::future::ready).next(),
        )
        .await
        .ok()?
    }

    /// Opens a layer that a registry has too. The stream has exactly `size` bytes, or ends with an
    /// error, also when it is slow.
    pub async fn open_pulled(&self, node: &str, route: &Route, size: u64) -> io::Result<Pieces> {
        let pieces = self
            .request(Method::GET, node, route, 0, Pace::Brisk)
            .await?;
        let give_up = |_| async {
            Err(io::Error::new(
                io::ErrorKind::NotFound,
                "it is slow, or has broken off",
            ))
        };
        Ok(resuming(size, pieces, give_up).boxed())
    }

    /// Opens a blob of a pushed image at an offset. The stream goes on after a break, and has
    /// exactly the rest or ends with an error.
    pub async fn open_pushed(
        self: &Arc<Self>,
        node: &str,
        scope: &Scope,
        blob: &Blob,
        from: u64,
    ) -> io::Result<Pieces> {
        let source = (
            self.clone(),
            node.to_owned(),
            scope.clone(),
            blob.digest.clone(),
        );
        let open = move |received| {
            let (peers, node, scope, digest) = source.clone();
            async move {
                if node == peers.own_name {
                    return peers
                        .store
                        .clone()
                        .open(scope, digest, from + received)
                        .await;
                }
                peers
                    .request(
                        Method::GET,
                        &node,
                        &Route::Pushed(scope, digest),
                        from + received,
                        Pace::Any,
                    )
                    .await
            }
        };
        Ok(resuming(blob.size.saturating_sub(from), open(0).await?, open).boxed())
    }

    /// Fails with `NotFound` if the node has responded without the blob.
    async fn request(
        &self,
        method: Method,
        node: &str,
        route: &Route,
        from: u64,
        pace: Pace,
    ) -> io::Result<Pieces> {
        let mut request = http::Request::builder()
            .method(method)
            .uri(route.path())
            .header(http::header::HOST, node);
        if from > 0 {
            request = request.header(http::header::RANGE, format!("bytes={from}-"));
        }
        let response = timeout(RESPONSE_TIMEOUT, self.send(node, request))
            .await?
            .map_err(io::Error::other)?;
        let unwanted = match response.status() {
            StatusCode::PARTIAL_CONTENT => 0,
            StatusCode::OK => from,
            status => {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("it responds with {status}"),
                ));
            }
        };
        let pieces = response
            .into_body()
            .into_data_stream()
            .map_err(io::Error::other)
            .boxed();
        Ok(skip(pace.demand(pieces), unwanted))
    }

    async fn send(
        &self,
        node: &str,
        request: http::request::Builder,
    ) -> Result<http::Response<Incoming>, BoxError> {
        let address = self
            .nodes
            .get("", node)
            .and_then(|node| agent_address(&node))
            .ok_or("it is not in the cluster")?;
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // Another node may have the address by now, so the certificate must have this one's name.
        let connector = TlsConnector::from(Arc::new(self.identity.client_config()?));
        let stream = connector
            .connect(node.to_owned().try_into()?, stream)
            .await?;
        Ok(
            keelson_process::send_request(stream, request.body(Empty::<bytes::Bytes>::new())?)
                .await?,
        )
    }
}

fn locate(node: &Node) -> sites::Node {
    let label = |key: &str| node.metadata.labels.as_ref()?.get(key).map(String::as_str);
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let is_overlay = |address: &_| keelson_mesh::is_overlay_address(name, *address);
    sites::Node::new(
        name,
        label,
        keelson_client::cloud::node_ips(node)
            .first()
            .is_some_and(is_overlay),
    )
}
