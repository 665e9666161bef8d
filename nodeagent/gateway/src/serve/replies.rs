//! Responses of the gateway's own.

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};

use super::download::Content;
use super::failure::{BAD_PATH, Failure};

pub fn empty(status: StatusCode) -> Response<Content> {
    let mut response = Response::new(Content::Text(Bytes::new()));
    *response.status_mut() = status;
    response
}

pub fn text(status: StatusCode, text: String) -> Response<Content> {
    let mut response = empty(status).map(|_| Content::Text(text.into()));
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

pub fn redirect(
    status: StatusCode,
    location: impl TryInto<HeaderValue>,
) -> Result<Response<Content>, Failure> {
    let mut response = empty(status);
    response
        .headers_mut()
        .insert(header::LOCATION, location.try_into().map_err(|_| BAD_PATH)?);
    Ok(response)
}
