//! A gateway with many objects, on both ports, whose Services each have a backend that tells what
//! it got.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::StatusCode;
use keelson_routing::middleware::{Authority, SignOnServer};
use rustls::pki_types::ServerName;
use tokio::sync::Notify;

use super::super::backend::{Transport, Way};
use super::*;

/// Has the headers that sign-on servers are known for, and sets a cookie.
const SIGNED_ON: &str = "session=ok";
/// The user `ann` has the password `secret`.
pub const USERS: &[u8] = b"ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n";

pub struct Site {
    pub server: Arc<Server>,
    pub backends: Arc<Backends>,
    listeners: [Listener; 2],
}

/// One for each name of a Service, and one named `sso` for each `auth-url` with a host of its own.
#[derive(Default)]
pub struct Backends {
    addresses: tokio::sync::Mutex<HashMap<(String, bool), SocketAddr>>,
    /// Requests for `/held` wait for it.
    pub release: Notify,
    pub held: AtomicUsize,
    /// The last request that asked for a sign-on.
    pub asked: parking_lot::Mutex<Value>,
    /// The last request that each backend has read to its end.
    pub last: parking_lot::Mutex<HashMap<String, Value>>,
    /// What a sign-on that succeeds sets to `ann`.
    identity: parking_lot::Mutex<HashSet<http::HeaderName>>,
}

impl Backends {
    pub async fn address(self: &Arc<Self>, name: &str, tls: bool) -> SocketAddr {
        let mut addresses = self.addresses.lock().await;
        if let Some(known) = addresses.get(&(name.to_owned(), tls)) {
            return *known;
        }
        let (listener, address) = bind().await;
        addresses.insert((name.to_owned(), tls), address);
        let (backends, name, acceptor) =
            (self.clone(), name.to_owned(), tls.then(protocols::acceptor));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream: Box<dyn dial::Stream> = match &acceptor {
                    Some(acceptor) => Box::new(acceptor.accept(stream).await.expect("a handshake")),
                    None => Box::new(stream),
                };
                let (backends, name) = (backends.clone(), name.clone());
                tokio::spawn(async move {
                    let service =
                        service_fn(|request| backends.clone().respond(name.clone(), request));
                    let builder =
                        hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    builder
                        .serve_connection(TokioIo::new(stream), service)
                        .await
                });
            }
        });
        address
    }

    /// The request's header `x-respond` may choose the status.
    async fn respond(
        self: Arc<Self>,
        name: String,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<Full<Bytes>>> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let headers: Value = parts
            .headers
            .keys()
            .map(|name| (name.as_str(), distinct_values(&parts.headers, name)))
            .collect();
        let (uri, checksum) = (
            parts.uri.path_and_query().map(ToString::to_string),
            body.iter().rposition(|it| *it == b'!'),
        );
        let seen = json!({ "service": name, "method": parts.method.as_str(), "uri": uri, "headers": headers,
            "bytes": body.len(), "mark": checksum });
        self.last.lock().insert(name, seen.clone());
        let mut response = Response::builder()
            .header("content-type", "application/json")
            .header("etag", "\"1\"");
        response = response.header("content-digest", "a=:AA==:");
        if headers["x-original-url"].is_string() || headers["x-original-method"].is_string() {
            self.asked.lock().clone_from(&seen);
            response = match if headers["authorization"] == "Bearer ok" {
                Some(SIGNED_ON)
            } else {
                headers["cookie"].as_str()
            } {
                Some(SIGNED_ON) => self
                    .identity
                    .lock()
                    .iter()
                    .fold(response, |it, name| it.header(name, "ann")),
                Some("session=banned") => response.status(403),
                Some("session=odd") => response.status(302),
                _ => response.status(401).header("www-authenticate", "Bearer"),
            };
            response = response
                .header("set-cookie", "renewed=1")
                .header("x-private", "1");
        } else if let Some(status) = headers["x-respond"].as_str() {
            response = response.status(status);
        } else if parts.uri.path() == "/held" {
            let released = self.release.notified();
            self.held.fetch_add(1, Ordering::SeqCst);
            released.await;
        }
        Ok(response.body(seen.to_string().into()).expect("a response"))
    }
}

fn distinct_values(headers: &HeaderMap, name: &http::HeaderName) -> String {
    let mut values = Vec::from_iter(
        headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes())),
    );
    values.dedup();
    values.join(" | ")
}

/// `nginx/` in a key stands for the prefix of ingress-nginx. Each path has its type, itself and its
/// Service, separated by blanks.
pub fn ingress(host: &str, number: usize, annotations: &Value, paths: &[impl AsRef<str>]) -> Value {
    let annotations = annotations.as_object().into_iter().flatten();
    let annotations = annotations.map(|(key, value)| {
        (
            key.replace("nginx/", "nginx.ingress.kubernetes.io/"),
            value.clone(),
        )
    });
    let paths = paths.iter().map(|line| {
        let [kind, path, service] = Vec::from_iter(line.as_ref().split(' '))[..] else { panic!("{}", line.as_ref()) };
        json!({ "path": path, "pathType": kind, "backend": { "service": { "name": service, "port": { "number": 80 } } } })
    });
    json!({
        "metadata": { "namespace": "shop", "name": format!("{host}-{number}"), "annotations": annotations.collect::<Value>(),
            "creationTimestamp": format!("2026-01-01T00:00:{number:02}Z") },
        "spec": { "ingressClassName": "ours", "rules": [{ "host": host, "http": { "paths": paths.collect::<Value>() } }] },
    })
}

pub fn objects(ingresses: &[Value]) -> Objects {
    let class = json!({ "metadata": { "name": "ours" }, "spec": { "controller": keelson_routing::CONTROLLER } });
    Objects {
        ingress_classes: vec![serde_json::from_str(&class.to_string()).expect("a class")],
        ingresses: ingresses
            .iter()
            .map(|it| serde_json::from_value(it.clone()).expect("an Ingress"))
            .collect(),
        ..Objects::default()
    }
}

/// With a Gateway on port 80, and an HTTPRoute of `app.test` that has these rules.
pub fn with_route(mut objects: Objects, rules: &Value) -> Objects {
    let gateway = json!({ "gatewayClassName": "a", "listeners": [{ "name": "http", "protocol": "HTTP", "port": 80 }] });
    objects.gateway_classes = vec![object(
        "GatewayClass",
        json!({ "controllerName": keelson_routing::CONTROLLER }),
    )];
    objects.gateways = vec![object("Gateway", gateway)];
    objects.routes = vec![object(
        "HTTPRoute",
        json!({ "parentRefs": [{ "name": "a" }], "hostnames": ["app.test"], "rules": rules }),
    )];
    objects
}

/// It is named `shop/a`.
pub fn object<K: serde::de::DeserializeOwned>(kind: &str, spec: Value) -> Arc<K> {
    let object =
        json!({ "kind": kind, "metadata": { "namespace": "shop", "name": "a" }, "spec": spec });
    serde_json::from_str(&object.to_string()).expect("an object")
}

pub struct Got {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Got {
    /// What the backend saw. Null if none has responded.
    pub fn seen(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Sends one request over HTTP/1.1.
pub async fn exchange<B>(stream: Box<dyn dial::Stream>, request: Request<B>) -> Got
where
    B: http_body::Body<Data = Bytes, Error = !> + Send + 'static,
{
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .expect("HTTP");
    tokio::spawn(connection);
    let (parts, body) = sender
        .send_request(request)
        .await
        .expect("a response")
        .into_parts();
    Got {
        status: parts.status,
        headers: parts.headers,
        body: body.collect().await.expect("a body").to_bytes(),
    }
}

/// `line` has the method and the target. The host is `app.test` unless the headers have one.
pub fn request(line: &str, headers: &[(&str, &str)]) -> Request<Full<Bytes>> {
    let (method, target) = line.split_once(' ').expect("a method and a target");
    let host = [("host", "app.test")]
        .into_iter()
        .filter(|_| headers.iter().all(|(name, _)| *name != "host"));
    let builder = host
        .chain(headers.iter().copied())
        .fold(Request::builder(), |it, (name, value)| {
            it.header(name, value)
        });
    builder
        .method(method)
        .uri(target)
        .body(Full::default())
        .expect("a request")
}

impl Site {
    /// With one Ingress of `app.test` for the Service `web`.
    pub async fn with(annotations: Value) -> Site {
        Site::of(
            "",
            &objects(&[ingress("app.test", 0, &annotations, &["Prefix / web"])]),
        )
        .await
    }

    pub async fn with_rules(rules: Value) -> Site {
        Site::of("", &with_route(Objects::default(), &rules)).await
    }

    pub fn backend(&self, service: &str) -> Arc<Backend> {
        self.server.routes.load().backends[&ObjectKey::new("shop", service)][0]
            .1
            .clone()
    }

    pub async fn of(flags: &str, objects: &Objects) -> Site {
        let (server, backends, runtime) = (
            server(flags),
            Arc::<Backends>::default(),
            tokio::runtime::Handle::current(),
        );
        let mut routes = Routes {
            table: plan(objects, &[], &Default::default(), &Default::default()).table,
            ..Routes::default()
        };
        let passed = routes
            .table
            .frontends
            .values()
            .any(|frontend| frontend.passthrough("app.test").is_some());
        routes.add_backends(&Routes::default());
        for (BackendKey { target, .. }, backend) in routes.backends.values().flatten() {
            let (name, protocol) = (&target.service.name, target.protocol.unwrap_or_default());
            backend.set(
                protocol,
                [backends.address(name, protocol.tls || passed).await],
                name,
            );
        }
        for (rule, sign_on) in routes
            .table
            .middlewares()
            .filter_map(|(rule, it)| Some((rule, it.sign_on.as_ref()?)))
        {
            backends
                .identity
                .lock()
                .extend(sign_on.response_headers.iter().cloned());
            let backend = sign_on
                .server
                .as_ref()
                .map_or_else(|| Backend::to_itself(None), |_| Backend::default());
            if let Some(SignOnServer { host, tls, .. }) = &sign_on.server {
                let protocol = keelson_routing::rule::Protocol {
                    http2: false,
                    tls: *tls,
                };
                backend.set_by(
                    Transport::new(protocol, Way::Named(host.clone()), None),
                    [backends.address("sso", *tls).await],
                    "",
                );
            }
            routes.sign_on.insert(
                SignOnKey::of(
                    rule,
                    sign_on,
                    &keelson_routing::table::Site {
                        address: None,
                        port: 443,
                    },
                ),
                Arc::new(backend),
            );
        }
        server.routes.store(Arc::new(routes));
        let listeners = [80, 443].map(|port| {
            let socket = listener::bind(LOOPBACK.into(), 0).expect("a free port");
            Listener::on(&server, &runtime, socket, port).expect("it listens")
        });
        Site {
            server,
            backends,
            listeners,
        }
    }

    /// Each Secret that a rule names has this CA, or [`USERS`].
    pub fn trust(&self, authority: Option<Authority>) {
        let authority = authority.map(Arc::new);
        self.trust_by_name(|_| authority.clone());
    }

    pub fn trust_by_name(&self, authority: impl Fn(&str) -> Option<Arc<Authority>>) {
        let (routes, users) = (self.server.routes.load(), Arc::new(Users::new(USERS)));
        let passwords = routes
            .table
            .rules()
            .filter_map(|rule| Some(rule.settings.basic_auth.as_ref()?.secret.clone()));
        let of_clients = routes
            .table
            .middlewares()
            .filter_map(|(_, it)| Some(it.client_auth.as_ref()?.secret.clone()));
        self.server.secrets.store(Arc::new(Secrets {
            users: passwords.map(|secret| (secret, users.clone())).collect(),
            authorities: of_clients
                .filter_map(|secret| Some((secret.clone(), authority(&secret.name)?)))
                .collect(),
            ..Secrets::default()
        }));
    }

    pub fn address(&self, tls: bool) -> SocketAddr {
        self.listeners[usize::from(tls)].address
    }

    pub async fn connect(&self, tls: bool) -> Box<dyn dial::Stream> {
        Box::new(
            TcpStream::connect(self.address(tls))
                .await
                .expect("it listens"),
        )
    }

    pub async fn secure(&self) -> Box<dyn dial::Stream> {
        let name = ServerName::try_from("app.test").expect("a name");
        dial::encrypt(self.connect(true).await, name, false)
            .await
            .expect("a handshake")
    }

    pub async fn send(&self, line: &str, headers: &[(&str, &str)]) -> Got {
        exchange(self.connect(false).await, request(line, headers)).await
    }
}
