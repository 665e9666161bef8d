//! `auth-url`: asks another server about a request, as nginx's `auth_request` does.

use std::time::Duration;

use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body::Body as _;
use keelson_grpc::observation::response::Reason;
use keelson_routing::header_names::is_credential;
use keelson_routing::middleware::{SignOn, Variables};
use keelson_routing::path::Path;
use tokio::time::timeout;

use super::backend::Backend;
use super::download::Content;
use super::failure::Failure;
use super::headers::Client;
use super::peer::Record;
use super::upload::Upload;
use super::{forward, headers, lingering};

/// Whatever goes wrong, the request does not pass, and gets what nginx gives it.
const FAILED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;
const UNFIT: Failure = Failure::new(
    StatusCode::URI_TOO_LONG,
    "the request is too long for the sign-on",
);
/// For the rest of a response, which is read only so that its connection can be used again.
const DRAIN: Duration = Duration::from_secs(1);
const MAX_DRAINED_BYTES: u64 = 64 << 10;

/// The server's decision.
pub struct Reply {
    /// It is 401, 403 or a success.
    pub status: StatusCode,
    pub headers: HeaderMap,
    always_sets_cookie: bool,
}

impl Reply {
    /// Gives the client the server's cookies, as when that has renewed a session.
    pub fn add_cookies_to(&self, response: &mut Response<Content>) {
        if self.always_sets_cookie || response.status().as_u16() < 400 {
            for value in self.headers.get_all(header::SET_COOKIE) {
                response
                    .headers_mut()
                    .append(header::SET_COOKIE, value.clone());
            }
        }
    }
}

pub async fn ask(
    sign_on: &SignOn,
    server: &Backend,
    variables: &Variables<'_>,
    client: Client,
    record: &mut Record,
) -> Result<Reply, Failure> {
    let timeouts = &variables.rule.settings.timeouts;
    server
        .open(timeouts.connect)
        .await
        .map_err(|why| Failure::new(FAILED, why))?;
    let outcome = forward::call(
        subrequest(sign_on, variables)?,
        server,
        &[],
        timeouts,
        client,
        record,
    )
    .await;
    let failed = |why| Failure::new(FAILED, why).because(Reason::SignOnFailed);
    let (response, lease, _) = outcome.map_err(|failure| match failure.status {
        StatusCode::GATEWAY_TIMEOUT => failed("the server of auth-url did not respond in time"),
        _ => failed("the server of auth-url cannot be reached, or sent no valid response"),
    })?;
    let (reply, body) = response.into_parts();
    if !body.is_end_stream() && body.size_hint().lower() <= MAX_DRAINED_BYTES {
        keelson_process::spawn(async move {
            (timeout(DRAIN, lingering::discard(body)).await, drop(lease)).0
        });
    }
    let why = match reply.status.as_u16() {
        200..300 | 401 | 403 => {
            return Ok(Reply {
                status: reply.status,
                headers: reply.headers,
                always_sets_cookie: sign_on.always_sets_cookie,
            });
        }
        ..400 => {
            "the server of auth-url responded with a redirect; name its endpoint for nginx, which responds with 401"
        }
        404 => {
            "the server of auth-url responded with 404; check the path, and that an Ingress serves its host"
        }
        400..500 => "the server of auth-url responded with a 4xx other than 401 and 403",
        _ => "the server of auth-url responded with a 5xx",
    };
    Err(failed(why))
}

/// It has the client's headers, and no body.
fn subrequest(sign_on: &SignOn, variables: &Variables<'_>) -> Result<Request<Upload>, Failure> {
    let mut request = Request::new(Upload::NONE);
    *request.method_mut() = sign_on.method.clone();
    let target = sign_on.target.expand(variables).ok_or(UNFIT)?;
    // With `..` in a variable, a client could choose a page of the server that responds with 200 to
    // everybody.
    let stays =
        |uri: &http::Uri| Path::read(uri.path()).is_some_and(|path| path.sent == uri.path());
    *request.uri_mut() = target.try_into().ok().filter(stays).ok_or(Failure::new(
        StatusCode::BAD_REQUEST,
        "the request makes no URL for the sign-on",
    ))?;
    let own = request.headers_mut();
    own.clone_from(&variables.request.headers);
    // They are about another resource. With them the server might respond with 304 or 416.
    for name in [
        header::CONTENT_LENGTH,
        header::RANGE,
        header::IF_NONE_MATCH,
        header::IF_MODIFIED_SINCE,
        header::IF_MATCH,
        header::IF_UNMODIFIED_SINCE,
    ] {
        own.remove(name);
    }
    // Some servers repeat the headers of a request in their response. They do need the client's
    // credentials.
    let of_response = sign_on
        .response_headers
        .iter()
        .filter(|name| !is_credential(name.as_str()));
    headers::remove_alike(
        own,
        sign_on
            .request_headers
            .iter()
            .map(|(name, _)| name)
            .chain(of_response),
    );
    let host = sign_on
        .server
        .as_ref()
        .map_or(variables.host, |server| &server.host);
    own.insert(header::HOST, host.try_into().map_err(|_| UNFIT)?);
    for (name, value) in headers::expand(&sign_on.request_headers, variables)? {
        if value.is_empty() {
            own.remove(name)
        } else {
            own.insert(name, value)
        };
    }
    // The gateway itself takes these at their word, so no snippet may choose them.
    for name in [header::HOST, headers::REAL_IP]
        .into_iter()
        .filter(|_| sign_on.server.is_none())
    {
        own.insert(
            &name,
            variables.request.headers.get(&name).ok_or(UNFIT)?.clone(),
        );
    }
    own.insert(
        headers::SIGN_ON_FOR,
        variables.host.try_into().map_err(|_| UNFIT)?,
    );
    own.insert(
        headers::HOPS,
        headers::next_hop(&variables.request.headers)?,
    );
    Ok(request)
}
