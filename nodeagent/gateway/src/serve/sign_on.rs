//! `auth-url`: asks another server about a request, as nginx's `auth_request` does.

use std::time::Duration;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body::Body as _;
use keelson_routing::middleware::{SignOn, Template, Variables};
use keelson_routing::rule::Timeouts;
use tokio::time::timeout;

use super::asked::Asked;
use super::backend::Backend;
use super::download::Content;
use super::failure::Failure;
use super::peer::Record;
use super::replies::{redirect, text};
use super::upload::Upload;
use super::{forward, headers, lingering};

/// Whatever goes wrong, the request does not pass, and gets what nginx gives it.
const FAILED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;
const UNFIT: Failure = Failure(StatusCode::URI_TOO_LONG, "the request is too long for the sign-on");
/// For the rest of a response, which is read only so that its connection can be used again.
const DRAIN: Duration = Duration::from_secs(1);
const LARGEST_DRAINED: u64 = 64 << 10;

pub enum Verdict {
    Allowed(Cookies),
    Denied(Box<Response<Content>>),
}

/// Those that the server sets, as when it has renewed a session.
pub struct Cookies {
    values: Vec<HeaderValue>,
    are_for_errors: bool,
}

impl Cookies {
    pub fn add_to(self, response: &mut Response<Content>) {
        if self.are_for_errors || response.status().as_u16() < 400 {
            self.values.into_iter().for_each(|value| _ = response.headers_mut().append(header::SET_COOKIE, value));
        }
    }
}

/// Takes from a client's request the headers that the backend trusts to be the server's.
pub fn remove_forged(sign_on: &SignOn, request: &mut HeaderMap) {
    headers::remove_alike(request, sign_on.response_headers.iter());
}

/// If the request may pass, it has the server's headers afterwards.
pub async fn ask(
    sign_on: &SignOn,
    server: &Backend,
    asked: &Asked<'_>,
    request: &mut Parts,
    timeouts: &Timeouts,
    record: &mut Record,
) -> Result<Verdict, Failure> {
    server.open(timeouts.connect).await.map_err(|why| Failure(FAILED, why))?;
    let outgoing = subrequest(sign_on, &asked.variables(request))?;
    let outcome = forward::call(outgoing, server, &[], timeouts, asked.client, record).await;
    let (response, lease, _) = outcome.map_err(|Failure(status, _)| match status {
        StatusCode::GATEWAY_TIMEOUT => Failure(FAILED, "the server of auth-url did not respond in time"),
        _ => Failure(FAILED, "the server of auth-url cannot be reached, or sent no valid response"),
    })?;
    let (reply, body) = response.into_parts();
    if !body.is_end_stream() && body.size_hint().lower() <= LARGEST_DRAINED {
        tokio::spawn(async move { (timeout(DRAIN, lingering::discard(body)).await, drop(lease)).0 });
    }
    let values = reply.headers.get_all(header::SET_COOKIE).iter().cloned().collect();
    let cookies = Cookies { values, are_for_errors: sign_on.always_sets_cookie };
    let mut response = match (reply.status, &sign_on.sign_in) {
        (status, _) if status.is_success() => {
            for name in &sign_on.response_headers {
                let given = reply.headers.get_all(name).iter().filter(|value| !value.is_empty());
                given.for_each(|value| _ = request.headers.append(name, value.clone()));
            }
            return Ok(Verdict::Allowed(cookies));
        }
        (StatusCode::UNAUTHORIZED, Some(url)) => {
            redirect(StatusCode::FOUND, url.expand(&asked.variables(request)).ok_or(UNFIT)?)?
        }
        (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
            let mut response = text(status, format!("{status}\n"));
            let challenges = reply.headers.get_all(header::WWW_AUTHENTICATE).iter();
            challenges.for_each(|value| _ = response.headers_mut().append(header::WWW_AUTHENTICATE, value.clone()));
            response
        }
        (status, _) => {
            let why = match status.as_u16() {
                ..400 => {
                    "the server of auth-url responded with a redirect; name its endpoint for nginx, which responds with 401"
                }
                404 => "the server of auth-url responded with 404; check the path",
                400..500 => "the server of auth-url responded with a 4xx other than 401 and 403",
                _ => "the server of auth-url responded with a 5xx",
            };
            return Err(Failure(FAILED, why));
        }
    };
    cookies.add_to(&mut response);
    Ok(Verdict::Denied(Box::new(response)))
}

/// It has the client's headers, and no body.
fn subrequest(sign_on: &SignOn, variables: &Variables<'_>) -> Result<Request<Upload>, Failure> {
    let mut request = Request::new(Upload::NONE);
    *request.method_mut() = sign_on.method.clone();
    let target = sign_on.target.expand(variables).ok_or(UNFIT)?;
    *request.uri_mut() =
        target.try_into().map_err(|_| Failure(StatusCode::BAD_REQUEST, "the request makes no URL for the sign-on"))?;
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
    headers::remove_alike(own, sign_on.request_headers.iter().map(|(name, _)| name));
    let host = sign_on.server.as_ref().map_or(variables.host, |server| &server.host);
    own.insert(header::HOST, host.try_into().map_err(|_| UNFIT)?);
    let (mut size, expand) = (0, |value: &Template| HeaderValue::try_from(value.expand(variables)?).ok());
    for (name, value) in &sign_on.request_headers {
        let value = expand(value).filter(|value| size + value.len() <= 256 << 10).ok_or(UNFIT)?;
        size += value.len();
        if value.is_empty() {
            own.remove(name)
        } else {
            own.insert(name, value)
        };
    }
    // The gateway itself takes these at their word, so no snippet may choose them.
    for name in [header::HOST, headers::REAL_IP].into_iter().filter(|_| sign_on.server.is_none()) {
        own.insert(&name, variables.request.headers.get(&name).ok_or(UNFIT)?.clone());
    }
    own.insert(headers::HOPS, headers::next_hop(&variables.request.headers)?);
    Ok(request)
}
