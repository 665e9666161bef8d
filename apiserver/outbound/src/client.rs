//! HTTP clients, one for each way in which servers are known, each with its connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_process::identity::{TlsMaterial, Trust};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;

use super::connector::{Connector, PodDialer};
use crate::Error;

/// Clients that are kept. One that goes is made again when it is needed.
const CLIENTS: usize = 256;
/// Connections to one destination that wait for their next request, and for how long.
const IDLE: usize = 32;
const IDLE_TIME: Duration = Duration::from_secs(90);

pub type Failure = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, Failure>;

pub fn body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// How a server is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    /// The name that its certificate must have; empty: no TLS.
    pub server_name: String,
    pub trust: Trust,
}

impl Access {
    pub const PLAIN: Access = Access {
        server_name: String::new(),
        trust: Trust {
            ca: Vec::new(),
            anybody: false,
        },
    };
}

#[derive(Clone)]
pub struct Client(legacy::Client<Connector, Body>);

impl Client {
    /// A client for hosts that the server's own configuration names.
    pub fn direct(access: &Access, own: Option<&TlsMaterial>) -> Result<Client, Error> {
        connecting(None, access, own, None)
    }

    /// The URI is a [`Destination`](super::Destination)'s. No redirection is followed.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, legacy::Error> {
        self.start(request).await
    }

    /// Not inlined, or the whole client would be compiled again in each crate that awaits a
    /// response.
    #[inline(never)]
    fn start(&self, request: Request<Body>) -> legacy::ResponseFuture {
        self.0.request(request)
    }
}

/// The pool of clients. The one that was used last stands last.
#[derive(Default)]
pub struct Clients(Mutex<Vec<Kept>>);

struct Kept {
    access: Access,
    /// The certificate that it shows: a renewed one makes a new client.
    shown: Vec<u8>,
    peer: Option<String>,
    client: Client,
}

impl Clients {
    /// Returns the client for these names and certificates, or what is wrong with them.
    pub fn get(
        &self,
        pods: Arc<dyn PodDialer>,
        access: &Access,
        own: Option<&TlsMaterial>,
        peer: Option<&str>,
    ) -> Result<Client, Error> {
        let mut clients = self.0.lock();
        let shown = own.map_or(&[][..], |own| &own.certificate);
        let is_same = |kept: &Kept| {
            kept.access == *access && kept.shown == shown && kept.peer.as_deref() == peer
        };
        let kept = match clients.iter().position(is_same) {
            Some(index) => clients.remove(index),
            None => Kept {
                client: connecting(Some(pods), access, own, peer)?,
                access: access.clone(),
                shown: shown.to_vec(),
                peer: peer.map(str::to_owned),
            },
        };
        if clients.len() == CLIENTS {
            clients.remove(0);
        }
        let client = kept.client.clone();
        clients.push(kept);
        Ok(client)
    }
}

fn connecting(
    pods: Option<Arc<dyn PodDialer>>,
    access: &Access,
    own: Option<&TlsMaterial>,
    peer: Option<&str>,
) -> Result<Client, Error> {
    let tls = match access.server_name.as_str() {
        "" => None,
        name => {
            let config = access
                .trust
                .client_config(own)
                .map_err(Error::configuration)?;
            let name = ServerName::try_from(name.to_owned())
                .map_err(|error| Error::configuration(format!("{name:?}: {error}")))?;
            Some((Arc::new(config), name))
        }
    };
    let client = legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIME)
        .pool_max_idle_per_host(IDLE)
        .build(Connector::new(pods, tls, peer));
    Ok(Client(client))
}
