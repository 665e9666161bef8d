//! An HTTPS proxy on loopback in front of pebble. It adds what pebble 2.4 lacks (rate limits and
//! renewal information), counts orders, and can keep a response back. It also serves the mock of
//! Cloudflare.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use keelson_harness::{Result, exchange};
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
    crypto,
};

use super::cloudflare::{self, Cloudflare};
use super::messages::{Request, Response};

pub const ADDRESS: &str = "127.0.0.1:14443";
pub const PEBBLE: &str = "127.0.0.1:14000";
const RENEWAL_INFO: &str = "/renewal-info";

#[derive(Default)]
pub struct State {
    /// The payload of each request for a new order.
    pub orders: Vec<Value>,
    /// The next order whose first host is this gets 429, with this `Retry-After`.
    pub limits: HashMap<&'static str, &'static str>,
    /// The IDs of certificates whose window for renewal has passed.
    pub overdue: Vec<String>,
    /// The next request that begins so, such as `POST /finalize`, is carried out, and gets no
    /// response.
    pub trap: Option<&'static str>,
    /// Its connection stays open until this is reset.
    pub is_holding: bool,
    pub cloudflare: Cloudflare,
}

/// Listens until the test process ends.
pub struct Front {
    state: Mutex<State>,
    released: Condvar,
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl Front {
    /// Pebble has the same certificate.
    pub fn start(identity: &rcgen::CertifiedKey<rcgen::KeyPair>) -> Result<Arc<Front>> {
        let (provider, mut roots) = (
            Arc::new(crypto::aws_lc_rs::default_provider()),
            RootCertStore::empty(),
        );
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let server = server
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
        roots.add(identity.cert.der().clone())?;
        let client =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let client = client.with_root_certificates(roots).with_no_client_auth();
        let (state, released) = Default::default();
        let front = Arc::new(Front {
            state,
            released,
            server: server.into(),
            client: client.into(),
        });
        let (listener, shared) = (TcpListener::bind(ADDRESS)?, front.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let front = shared.clone();
                // The caller tells of a connection that broke.
                std::thread::spawn(move || front.serve(stream));
            }
        });
        Ok(front)
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn release(&self) {
        self.state().is_holding = false;
        self.released.notify_all();
    }

    /// Returns the orders whose first host is `host`.
    pub fn orders(&self, host: &str) -> Vec<Value> {
        self.state()
            .orders
            .iter()
            .filter(|order| order["identifiers"][0]["value"] == host)
            .cloned()
            .collect()
    }

    fn serve(&self, stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(StreamOwned::new(
            ServerConnection::new(self.server.clone())?,
            stream,
        ));
        let request = read(&mut stream)?;
        let Response {
            status,
            headers,
            body,
        } = self.respond(&request)?;
        let (line, mut state) = (
            format!("{} {}", request.method, request.target),
            self.state(),
        );
        if state.trap.take_if(|trap| line.starts_with(*trap)).is_some() {
            state.is_holding = true;
            drop(self.released.wait_while(state, |state| state.is_holding));
            return Ok(());
        }
        drop(state);
        let head = format!(
            "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n",
            body.len()
        );
        stream
            .get_mut()
            .write_all(&[head.as_bytes(), &body].concat())?;
        Ok(stream.get_mut().flush()?)
    }

    fn respond(&self, request: &Request) -> Result<Response> {
        if request.target.starts_with(cloudflare::PREFIX) {
            return self.state().cloudflare.respond(request);
        }
        if let Some(id) = request.target.strip_prefix(&format!("{RENEWAL_INFO}/")) {
            let year = if self.state().overdue.iter().any(|it| it == id) {
                2001
            } else {
                2999
            };
            let window = json!({ "start": format!("{year}-01-01T00:00:00Z"), "end": format!("{year}-01-02T00:00:00Z") });
            return Ok(Response::json(200, &json!({ "suggestedWindow": window })));
        }
        let mut added = json!({});
        if request.target == "/dir" {
            added["renewalInfo"] = format!("https://{ADDRESS}{RENEWAL_INFO}").into();
        } else if request.target == "/order-plz" {
            let signed: Value = serde_json::from_slice(&request.body)?;
            let payload =
                BASE64_URL_SAFE_NO_PAD.decode(signed["payload"].as_str().ok_or("no payload")?)?;
            let (order, mut state) = (serde_json::from_slice::<Value>(&payload)?, self.state());
            state.orders.push(order.clone());
            if let Some(retry_after) = order["identifiers"][0]["value"]
                .as_str()
                .and_then(|it| state.limits.remove(it))
            {
                let problem = json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders" });
                return Ok(Response {
                    headers: format!("retry-after: {retry_after}\r\n"),
                    ..Response::json(429, &problem)
                });
            }
            added["replaces"] = order["replaces"].clone();
        }
        let mut response = self.forward(request)?;
        // ZeroSSL does this, however soon it is done.
        let is_polled = ["/my-order", "/finalize-order", "/authZ", "/chalZ"]
            .iter()
            .any(|it| request.target.starts_with(it));
        if is_polled && response.status == 200 {
            response.headers += "retry-after: 86400\r\n";
        }
        if let Some(added) = added.as_object().filter(|added| !added.is_empty()) {
            let mut body: serde_json::Map<String, Value> = serde_json::from_slice(&response.body)?;
            body.extend(added.clone());
            response.body = serde_json::to_vec(&body)?;
        }
        Ok(response)
    }

    /// Pebble makes its URLs from `Host`.
    fn forward(&self, request: &Request) -> Result<Response> {
        let connection = ClientConnection::new(self.client.clone(), "127.0.0.1".try_into()?)?;
        let stream = TcpStream::connect(PEBBLE)?;
        stream.set_nodelay(true)?;
        let headers =
            ["host", "user-agent", "content-type"].map(|name| Some((name, request.header(name)?)));
        let headers: Vec<_> = headers.into_iter().flatten().collect();
        let stream = StreamOwned::new(connection, stream);
        let response = exchange(
            stream,
            &request.method,
            &request.target,
            &headers,
            &request.body,
        )?;
        let line = |name| Some(format!("{name}: {}\r\n", response.header(name)?));
        let headers = ["content-type", "location", "replay-nonce"]
            .into_iter()
            .filter_map(line)
            .collect();
        Ok(Response {
            status: response.code,
            headers,
            body: response.body,
        })
    }
}

fn read(stream: &mut impl BufRead) -> Result<Request> {
    let mut lines = stream.by_ref().lines();
    let first = lines.next().ok_or("no request")??;
    let mut headers = HashMap::new();
    while let Some((name, value)) = lines.next().ok_or("the head has no end")??.split_once(": ") {
        headers.insert(name.to_lowercase(), value.to_owned());
    }
    let mut body = vec![
        0;
        headers
            .get("content-length")
            .map_or(Ok(0), |length| length.parse())?
    ];
    stream.read_exact(&mut body)?;
    let [method, target, _] = Vec::from_iter(first.split(' '))[..] else {
        return Err("no request line".into());
    };
    Ok(Request {
        method: method.to_owned(),
        target: target.to_owned(),
        headers,
        body,
    })
}
