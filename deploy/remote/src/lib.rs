//! The REST API of any cluster, with the rights of a kubeconfig. It needs neither root nor a
//! cluster on this machine.
//!
//! What a response holds is other people's text: print it through [`keelson_terminal::output`].

#![forbid(unsafe_code)]

mod credentials;
mod discovery;
pub mod manifests;
mod options;

use std::sync::Mutex;
use std::time::Duration;

use credentials::Session;
pub use credentials::USER_AGENT;
pub use discovery::{Resource, Target, resources_named, split_object};
use keelson_formats::kubeconfig::{self, Context};
use keelson_terminal::{Error, Result, in_time};
pub use options::{Options, variable};
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, Response, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A little longer than the API server's own, whose error says more.
const TIMEOUT: Duration = Duration::from_secs(70);
const KEELSON_API: &str = "/keelson/v1/";

pub struct Remote {
    context: Context,
    /// Replaced when the server no longer takes its credentials.
    session: Mutex<Session>,
    /// From `--namespace`, else from the kubeconfig's context, else `default`.
    pub namespace: String,
}

/// The path of a route of Keelson's own API, with its query.
pub fn keelson_path(route: &str, query: &[(&str, &str)]) -> String {
    with_query(&format!("{KEELSON_API}{route}"), query)
}

/// Appends the parameters that are not empty.
pub fn with_query(path: &str, query: &[(&str, &str)]) -> String {
    let mut url = Url::parse("https://server").expect("a constant URL");
    url.query_pairs_mut()
        .extend_pairs(query.iter().filter(|(_, value)| !value.is_empty()));
    format!("{path}?{}", url.query().unwrap_or_default())
}

impl Remote {
    /// Reads the kubeconfig and runs its credential plugin, if it has one. Nothing is sent yet.
    pub async fn connect(options: &Options) -> Result<Remote> {
        let mut context = Context::read(&options.kubeconfigs()?, options.context.as_deref())
            .map_err(explained)?;
        if let Some(user) = &options.as_user {
            context.user.as_user = user.clone();
            context.user.as_groups = options.as_groups.clone();
        }
        let session = Mutex::new(Session::open(&context).await?);
        let of_context = Some(context.namespace.clone()).filter(|namespace| !namespace.is_empty());
        let namespace = options
            .namespace
            .clone()
            .or(of_context)
            .unwrap_or_else(|| "default".to_owned());
        Ok(Remote {
            context,
            session,
            namespace,
        })
    }

    /// One request, whatever its status. `path` has its query. The response's body has no timeout,
    /// so it may be a watch.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> Result<Response> {
        let what = format!("reach {}", self.context.cluster.server);
        let attempt = async |session: Session| {
            let request = session
                .request(method.clone(), path)
                .headers(headers.clone())
                .body(body.clone());
            in_time(&what, TIMEOUT, async {
                request.send().await.map_err(|error| with_causes(&error))
            })
            .await
        };
        let session = self
            .session
            .lock()
            .expect("nothing panics under the lock")
            .clone();
        let response = attempt(session).await?;
        if response.status() != StatusCode::UNAUTHORIZED || !Session::can_renew(&self.context) {
            return Ok(response);
        }
        let session = Session::open(&self.context).await?;
        *self.session.lock().expect("nothing panics under the lock") = session.clone();
        attempt(session).await
    }

    /// JSON there and back. A status other than success is an error with the server's message.
    pub async fn call<Reply: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Reply> {
        let json = HeaderValue::from_static("application/json");
        let headers = HeaderMap::from_iter([(ACCEPT, json.clone()), (CONTENT_TYPE, json)]);
        let body = body
            .map(|body| body.to_string().into_bytes())
            .unwrap_or_default();
        decode(path, self.send(method, path, headers, body).await?).await
    }

    pub async fn get<Reply: DeserializeOwned>(&self, path: &str) -> Result<Reply> {
        self.call(Method::GET, path, None).await
    }
}

/// The JSON of a successful response to a request for `path`, or the message of its Status.
pub async fn decode<Reply: DeserializeOwned>(path: &str, response: Response) -> Result<Reply> {
    let status = response.status();
    let body = in_time("read the response", TIMEOUT, response.bytes()).await?;
    if status.is_success() {
        return serde_json::from_slice(&body)
            .map_err(|error| Error::tried("read the response", error));
    }
    let failure: Value = serde_json::from_slice(&body).unwrap_or_default();
    let route = path.split('?').next().unwrap_or(path);
    Err(match failure["message"].as_str() {
        _ if status == StatusCode::UNAUTHORIZED => {
            Error::new("the API server does not accept the kubeconfig's credentials")
                .hint("log in again, or get a new kubeconfig with `keelson kubeconfig` on a server")
        }
        Some(message) => Error::new(message),
        None if status == StatusCode::NOT_FOUND && path.starts_with(KEELSON_API) => Error::new(format!(
            "the API server does not serve {route}"
        ))
        .hint(
            "this command needs a Keelson cluster as new as this binary: check the context, or run `keelson upgrade`",
        ),
        None => Error::new(format!("{route}: {status}")),
    })
}

/// The same for a caller that tells errors apart by their status.
pub async fn with_status(path: &str, response: Response) -> Result<Value, (StatusCode, Error)> {
    let code = response.status();
    decode(path, response).await.map_err(|error| (code, error))
}

/// reqwest's own message names only the URL.
fn with_causes(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |cause| cause.source());
    causes
        .last()
        .map_or_else(|| error.to_string(), ToString::to_string)
}

fn explained(cause: kubeconfig::Error) -> Error {
    let error = Error::new(cause.to_string());
    match cause {
        kubeconfig::Error::NoCurrentContext { .. } => error.hint("give --context"),
        kubeconfig::Error::Missing { .. } => {
            error.hint("`kubectl config view` shows what there is")
        }
        _ => error,
    }
}
