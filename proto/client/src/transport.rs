//! The way to the API servers: one HTTP/2 connection to each, made when it is first needed, and a
//! current one.
//!
//! A call that cannot reach the current API server tries the next and stays there. A read is simply
//! repeated; a write is repeated only if the connection could not be made, since otherwise it may
//! have happened. Calls and watches at a server that has been left, by another call or by the
//! failover, end as lost.

use std::collections::HashMap;
use std::error::Error as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keelson_formats::host::without_brackets;
use keelson_grpc::api::api_client::ApiClient;
use keelson_grpc::api::{CallRequest, CallResponse, Verb, WatchRequest, WatchResponse};
use keelson_process::choice::Choice;
use keelson_process::identity::incarnation::Component;
use keelson_process::identity::{Bundle, TlsMaterial, server_verifier};
use parking_lot::Mutex;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status, Streaming};

use crate::{ClientOptions, Error, trace};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A call that takes longer than the API server's own limit has lost its response.
const CALL_TIMEOUT: Duration = Duration::from_secs(65);
/// A peer that responds to no ping for this long is gone.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest response that is taken: a list of a big cluster.
const MAX_RESPONSE: usize = 256 << 20;
/// A watcher that reads slowly holds at most this much of the connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Carries [`crate::Cached::WATCH_VIEW`].
const VIEW_HEADER: &str = "keelson-watch-view";

type Connector = Box<dyn Fn(&Endpoint) -> Channel + Send + Sync>;
static CONNECTOR: OnceLock<Connector> = OnceLock::new();

/// Replaces the network for all clients of the process, once. For `tests/simulation`; not a stable
/// interface.
pub fn connect_through(connector: Connector) {
    CONNECTOR.get_or_init(|| connector);
}

pub(crate) struct Transport {
    pub(crate) choice: Choice,
    lines: Mutex<Lines>,
}

struct Lines {
    options: ClientOptions,
    open: HashMap<Arc<str>, Channel>,
    /// Connections live here, whichever thread needs one first.
    runtime: tokio::runtime::Handle,
}

impl Transport {
    /// Connects nothing yet. Must be called within a tokio runtime.
    pub(crate) fn new(options: ClientOptions) -> Result<Transport, Error> {
        let choice = Choice::new(&options.endpoints);
        let choice =
            choice.ok_or_else(|| Error::Configuration("no endpoint is given".to_owned()))?;
        check(&options)?;
        let lines = Lines {
            options,
            open: HashMap::new(),
            runtime: tokio::runtime::Handle::current(),
        };
        Ok(Transport {
            choice,
            lines: Mutex::new(lines),
        })
    }

    /// Takes other servers or another identity for what begins from now on. What is under way keeps
    /// its connection.
    pub(crate) fn renew(&self, options: ClientOptions) -> Result<(), Error> {
        let mut lines = self.lines.lock();
        if lines.options != options {
            check(&options)?;
            self.choice.replace(&options.endpoints);
            lines.options = options;
            lines.open.clear();
        }
        Ok(())
    }

    pub(crate) fn line(&self, server: &Arc<str>) -> Result<ApiClient<Channel>, Error> {
        Ok(ApiClient::new(self.channel(server)?).max_decoding_message_size(MAX_RESPONSE))
    }

    pub(crate) fn channel(&self, server: &Arc<str>) -> Result<Channel, Error> {
        let mut lines = self.lines.lock();
        if let Some(channel) = lines.open.get(server) {
            return Ok(channel.clone());
        }
        let runtime = lines.runtime.clone();
        let _within = runtime.enter();
        let endpoint = endpoint(server, &lines.options)?;
        let channel = CONNECTOR
            .get()
            .map_or_else(|| endpoint.connect_lazy(), |connect| connect(&endpoint));
        lines.open.insert(server.clone(), channel.clone());
        Ok(channel)
    }

    pub(crate) fn options(&self) -> ClientOptions {
        self.lines.lock().options.clone()
    }

    /// Connections that nobody uses go stale unseen.
    pub(crate) fn close_unused(&self) {
        let used = [self.choice.current(), self.choice.first()];
        self.lines
            .lock()
            .open
            .retain(|server, _| used.contains(server));
    }

    /// A server's response, unless it is left before. One that fails is left.
    pub(crate) async fn response_of<T>(
        &self,
        server: &str,
        response: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let response = tokio::select! {
            biased;
            response = response => response,
            () = self.choice.left(server) => Err(Status::unavailable("it was left for another one")),
        };
        if response.as_ref().is_err_and(is_lost) {
            self.choice.pass_on(server);
        }
        response
    }

    pub(crate) async fn call(&self, call: CallRequest) -> Result<CallResponse, Error> {
        let reads = matches!(call.verb(), Verb::Get | Verb::List);
        let mut attempts = 0;
        loop {
            let server = self.choice.current();
            let mut line = self.line(&server)?;
            let mut request = Request::new(call.clone());
            request.set_timeout(CALL_TIMEOUT);
            trace::inject(request.metadata_mut());
            let began = tokio::time::Instant::now();
            let outcome = self
                .response_of(&server, Box::pin(line.call(request)))
                .await;
            let code = outcome
                .as_ref()
                .ok()
                .map(|response| response.get_ref().code);
            crate::metrics::called(&server, call.verb(), code, began.elapsed());
            let status = match outcome {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            attempts += 1;
            let repeatable = is_lost(&status) && (reads || never_connected(&status));
            if !repeatable || attempts >= self.choice.all().len() + usize::from(reads) {
                return Err(transport_error(&server, &status));
            }
        }
    }

    /// The stream, and the server that it comes from.
    pub(crate) async fn watch(
        &self,
        watch: WatchRequest,
        view: Option<&'static str>,
    ) -> Result<(Streaming<WatchResponse>, Arc<str>), Error> {
        let server = self.choice.current();
        let mut line = self.line(&server)?;
        let mut request = Request::new(watch);
        if let Some(view) = view {
            request
                .metadata_mut()
                .insert(VIEW_HEADER, MetadataValue::from_static(view));
        }
        trace::inject(request.metadata_mut());
        match self
            .response_of(&server, Box::pin(line.watch(request)))
            .await
        {
            Ok(response) => Ok((response.into_inner(), server)),
            Err(status) => Err(transport_error(&server, &status)),
        }
    }
}

impl ClientOptions {
    /// Returns a new channel to another component, with this identity. It connects at its first
    /// use.
    pub fn channel_to(&self, url: &str) -> Result<Channel, Error> {
        Ok(endpoint(url, self)?.connect_lazy())
    }
}

fn check(options: &ClientOptions) -> Result<(), Error> {
    options
        .endpoints
        .iter()
        .try_for_each(|name| endpoint(name, options).map(drop))
}

fn endpoint(name: &str, options: &ClientOptions) -> Result<Endpoint, Error> {
    let configuration =
        |error: &dyn std::fmt::Display| Error::Configuration(format!("endpoint {name}: {error}"));
    let mut endpoint = Endpoint::from_shared(name.to_owned())
        .and_then(|endpoint| endpoint.user_agent(options.user_agent.clone()))
        .map_err(|error| configuration(&error))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    if name.starts_with("https://") {
        // tonic would take the brackets around an IPv6 address for a part of the name.
        let server_name = without_brackets(endpoint.uri().host().unwrap_or_default());
        let mut tls = ClientTlsConfig::new()
            .domain_name(server_name)
            .timeout(CONNECT_TIMEOUT);
        if let (Some(certificate), Some(key)) = (&options.certificate, &options.key) {
            tls = tls.identity(Identity::from_pem(certificate, key));
            // A component speaks only with the API servers of its own incarnation of the cluster.
            if let Some(ca) = options
                .ca
                .clone()
                .filter(|_| Component::of_pem(certificate).is_some())
            {
                let material = TlsMaterial {
                    ca,
                    certificate: certificate.clone(),
                    key: key.clone(),
                };
                let verifier = server_verifier(&material).map_err(|error| configuration(&error))?;
                return endpoint
                    .tls_config_with_verifier(tls, verifier)
                    .map_err(|error| configuration(&error));
            }
        }
        if let Some(ca) = &options.ca {
            let verifier = Bundle::of_cluster(ca)
                .map_err(|error| configuration(&error))?
                .server_verifier();
            return endpoint
                .tls_config_with_verifier(tls, verifier)
                .map_err(|error| configuration(&error));
        }
        endpoint = endpoint
            .tls_config(tls)
            .map_err(|error| configuration(&error))?;
    }
    Ok(endpoint)
}

/// The server was not reached or went away, rather than refused.
fn is_lost(status: &Status) -> bool {
    use tonic::Code;
    matches!(
        status.code(),
        Code::Unavailable
            | Code::Cancelled
            | Code::Unknown
            | Code::DeadlineExceeded
            | Code::Internal
    )
}

fn never_connected(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

pub(crate) fn transport_error(server: &str, status: &Status) -> Error {
    let mut message = format!("{}: {}", status.code(), status.message());
    let mut cause = status.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !message.contains(&text) {
            message = format!("{message}: {text}");
        }
        cause = error.source();
    }
    Error::Transport {
        endpoint: server.to_owned(),
        message,
    }
}
