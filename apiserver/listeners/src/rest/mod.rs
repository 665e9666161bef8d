//! The REST listener: HTTPS with HTTP/1.1 and HTTP/2, client certificates optional.
//!
//! actix-server accepts connections and deals them out to its worker threads, on which hyper serves
//! each [`connection`](super::connection).

mod aggregated;
mod connection;
mod large;
mod routes;

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use actix_server::{Server, ServerHandle};
use connection::{HTTP_2, Worker};
use keelson_process::{Process, Shutdown, supervised};
use routes::Router;
use socket2::SockRef;
use tokio::{sync::Semaphore, task::JoinHandle};
use tokio_rustls::TlsAcceptor;

use super::gate::Gate;
use crate::messages::heads;

/// Connections at once, of each worker.
const CONNECTIONS: usize = 20_000;
/// Connections that wait to be accepted: all clients come at once after a restart.
const BACKLOG: i32 = 1024;
/// Seconds for the requests that are under way when the listener stops.
const SHUTDOWN_TIMEOUT: u64 = 2;

/// The socket, which stays open while the HTTP server behind it is replaced.
pub struct Listener {
    pub address: SocketAddr,
    socket: TcpListener,
    acceptor: TlsAcceptor,
    router: Arc<Router>,
    shutdown: Shutdown,
    workers: usize,
    running: Option<Running>,
}

type Running = (ServerHandle, JoinHandle<std::io::Result<()>>);

impl Listener {
    /// Connections wait until [`keep`](Self::keep) runs.
    pub fn bind(
        address: SocketAddr,
        mut tls: rustls::ServerConfig,
        gate: Arc<Gate>,
        process: Process,
        workers: usize,
    ) -> std::io::Result<Listener> {
        tls.alpn_protocols = vec![HTTP_2.to_vec(), b"http/1.1".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let socket = TcpListener::bind(address)?;
        // Adjusts what bind has begun (listen(2)).
        SockRef::from(&socket).listen(BACKLOG)?;
        let (address, shutdown) = (socket.local_addr()?, process.shutdown.clone());
        let router = Arc::new(Router::new(gate, process));
        Ok(Listener {
            address,
            socket,
            acceptor,
            router,
            shutdown,
            workers,
            running: None,
        })
    }

    /// Starts the HTTP server, and another one if that panics. The server goes on when this is
    /// dropped.
    pub async fn keep(&mut self) {
        let router = self.router.clone();
        let ended = tokio::select! {
            ended = supervised!("rest-listener", self.until_ended()) => ended,
            () = supervised!("document-expiry", router.pages.expire_regularly()) => Ok(()),
        };
        if let Err(error) = ended {
            self.shutdown
                .fail(format!("the REST listener failed: {error}"));
        }
    }

    /// Lets the requests finish that are under way.
    pub async fn stop(self) {
        drop(self.socket);
        if let Some((handle, _)) = self.running {
            handle.stop(true).await;
        }
    }

    async fn until_ended(&mut self) -> std::io::Result<()> {
        let running = self.running.take().map_or_else(|| self.start(), Ok)?;
        let ended = (&mut self.running.insert(running).1).await;
        self.running = None;
        ended.unwrap_or_else(|error| {
            error
                .try_into_panic()
                .map_or(Ok(()), |panic| std::panic::resume_unwind(panic))
        })
    }

    fn start(&self) -> std::io::Result<Running> {
        let mut builder = Server::build()
            .workers(self.workers)
            .max_concurrent_connections(CONNECTIONS);
        builder = builder.disable_signals().shutdown_timeout(SHUTDOWN_TIMEOUT);
        let (acceptor, router, stopping) = (
            self.acceptor.clone(),
            self.router.clone(),
            builder.graceful_shutdown_signal(),
        );
        let large_heads = Arc::new(Semaphore::new(heads::LARGE_AT_ONCE));
        let of_worker = move || {
            tokio::task::spawn_local(keelson_process::liveness::event_loop(
                "a thread of the REST listener",
            ));
            let (worker, stopping) = (
                Worker::new(acceptor.clone(), router.clone(), large_heads.clone()),
                stopping.clone(),
            );
            actix_service::fn_service(move |socket| {
                let (worker, stopping) = (worker.clone(), stopping.clone());
                async move {
                    worker.serve(socket, stopping.notified()).await;
                    Ok::<(), ()>(())
                }
            })
        };
        let server = builder
            .listen("rest", self.socket.try_clone()?, of_worker)?
            .run();
        Ok((server.handle(), keelson_process::spawn(server)))
    }
}
