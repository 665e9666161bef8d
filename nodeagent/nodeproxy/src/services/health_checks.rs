//! healthCheckNodePort: load balancers ask each node whether it has endpoints of a Service with
//! externalTrafficPolicy Local.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use keelson_client::ObjectKey;
use keelson_process::{Process, Shutdown};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::planner::HealthCheck;

/// Connections of one Service's balancers that are served at once.
const CONNECTIONS: usize = 32;
const CONNECTION_TIME: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);

pub struct HealthChecks {
    process: Process,
    listeners: HashMap<ObjectKey, Listener>,
}

struct Listener {
    check: Arc<Mutex<HealthCheck>>,
    closing: Shutdown,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.closing.begin();
    }
}

impl HealthChecks {
    pub fn new(process: Process) -> HealthChecks {
        HealthChecks {
            process,
            listeners: HashMap::new(),
        }
    }

    /// Responds for a Service as `wanted` says, or no longer.
    pub fn set(&mut self, service: &ObjectKey, wanted: Option<HealthCheck>) {
        let Some(wanted) = wanted else {
            self.listeners.remove(service);
            return;
        };
        if let Some(listener) = self
            .listeners
            .get(service)
            .filter(|listener| listener.check.lock().port == wanted.port)
        {
            *listener.check.lock() = wanted;
            return;
        }
        let closing = self.process.shutdown.child();
        let (port, closed) = (wanted.port, closing.clone());
        let check = Arc::new(Mutex::new(wanted));
        let responder = Responder {
            service: service.clone(),
            check: check.clone(),
            process: self.process.clone(),
        };
        keelson_process::spawn(async move {
            keelson_process::supervised!(
                "service-health-checks",
                serve(port, responder.clone(), closed.clone())
            )
            .await
        });
        self.listeners
            .insert(service.clone(), Listener { check, closing });
    }
}

#[derive(Clone)]
struct Responder {
    service: ObjectKey,
    check: Arc<Mutex<HealthCheck>>,
    process: Process,
}

async fn serve(port: u16, responder: Responder, closing: Shutdown) {
    let listener = loop {
        // A listener that is just being closed, or another process, has the port.
        match listen(port).await {
            Ok(listener) => break listener,
            Err(error) => {
                tracing::warn!(%error, port, service = %responder.service, "cannot open the health check of a Service");
            }
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            () = closing.begun() => return,
        }
    };
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let slot = slots
            .clone()
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let stream = tokio::select! {
            accepted = listener.accept() => accepted,
            () = closing.begun() => return,
        };
        let Ok((stream, _)) = stream else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let responder = responder.clone();
        keelson_process::spawn(async move {
            let _slot = slot;
            // A peer that breaks off is its own affair.
            let _ = tokio::time::timeout(CONNECTION_TIME, responder.converse(stream)).await;
        });
    }
}

/// On all addresses of the node, of both families where it has them.
async fn listen(port: u16) -> std::io::Result<TcpListener> {
    match TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))).await {
        Err(error) if error.kind() != std::io::ErrorKind::AddrInUse => {
            TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).await
        }
        listening => listening,
    }
}

impl Responder {
    async fn converse(self, stream: TcpStream) -> Result<(), hyper::Error> {
        let own = stream
            .local_addr()
            .map_or(Ipv4Addr::UNSPECIFIED.into(), |own| own.ip());
        let service = service_fn(|_| {
            let response = self.respond(own);
            async move { Ok::<_, !>(response) }
        });
        let mut http = http1::Builder::new();
        // Go's way to write them; some balancers compare.
        http.title_case_headers(true);
        http.timer(TokioTimer::new())
            .header_read_timeout(Duration::from_secs(10))
            .max_buf_size(16 * 1024);
        http.serve_connection(TokioIo::new(stream), service).await
    }

    fn respond(&self, own: IpAddr) -> Response<String> {
        let endpoints = self.check.lock().endpoints_at(own);
        let healthy = self.process.health.is_ready();
        let status = if endpoints > 0 && healthy {
            StatusCode::OK
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        Response::builder()
            .status(status)
            .header("Content-Type", "application/json")
            .header("X-Content-Type-Options", "nosniff")
            .header("X-Load-Balancing-Endpoint-Weight", endpoints)
            .body(body(&self.service, endpoints, healthy))
            .expect("a status and such headers make a response")
    }
}

/// As kube-proxy writes it.
fn body(service: &ObjectKey, endpoints: usize, healthy: bool) -> String {
    let ObjectKey { namespace, name } = service;
    format!(
        "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
         \t\"localEndpoints\": {endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_is_kube_proxys() {
        let expected = "{\n\t\"service\": {\n\t\t\"namespace\": \"shop\",\n\t\t\"name\": \"web\"\n\t},\n\
                        \t\"localEndpoints\": 2,\n\t\"serviceProxyHealthy\": true\n}";
        assert_eq!(body(&ObjectKey::new("shop", "web"), 2, true), expected);
    }
}
