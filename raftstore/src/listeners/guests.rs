//! The connections of nodes and controllers on the peer port. They reach the promises and nothing
//! else, and take no member's slot.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use keelson_grpc::promises::promises_server::PromisesServer;
use keelson_process::Shutdown;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio_rustls::server::TlsStream;
use tower::Service as _;

use super::serving::body::Incoming;
use super::serving::{Handler, Reply, serve};
use crate::promises::{Caller, Promises};

/// A further connection ends the oldest of its name, so neither a node's dead connections nor
/// another node can lock it out.
const CONNECTIONS_PER_NAME: usize = 4;

pub struct Guests {
    promises: Arc<Promises>,
    max_connections: usize,
    connections: Mutex<HashMap<String, VecDeque<AbortHandle>>>,
}

impl Guests {
    pub fn new(promises: Arc<Promises>, max_connections: usize) -> Arc<Guests> {
        Arc::new(Guests {
            promises,
            max_connections,
            connections: Mutex::default(),
        })
    }

    /// Serves the connection in a task of its own. Returns false if the certificate's name is no
    /// guest's.
    pub(super) fn admit(
        &self,
        name: &str,
        stream: TlsStream<TcpStream>,
        shutdown: Shutdown,
    ) -> bool {
        let Some(service) = self.promises.service_for(name) else {
            return false;
        };
        let mut connections = self.connections.lock();
        connections.retain(|_, tasks| {
            tasks.retain(|task| !task.is_finished());
            !tasks.is_empty()
        });
        let is_full =
            connections.values().map(VecDeque::len).sum::<usize>() >= self.max_connections;
        let own = connections.entry(name.to_owned()).or_default();
        if is_full || own.len() >= CONNECTIONS_PER_NAME {
            let Some(oldest) = own.pop_front() else {
                tracing::warn!(
                    name,
                    "too many nodes ask for promises; raise the limit on open files"
                );
                return true;
            };
            oldest.abort();
        }
        own.push_back(keelson_process::spawn(serve(stream, service, shutdown)).abort_handle());
        true
    }
}

impl Handler for PromisesServer<Caller> {
    fn handle(&self, request: http::Request<Incoming>) -> Reply {
        self.clone().call(request)
    }
}
