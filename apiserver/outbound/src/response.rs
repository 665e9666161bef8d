//! Reads a webhook's response.

use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;

use crate::Error;

/// More than the largest patch of the largest object.
pub const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// How much of an error page is told.
const SHOWN: usize = 1024;

/// Its code and its body.
#[keelson_process::boxed]
pub async fn receive(response: Response<Incoming>) -> Result<(u16, Bytes), Error> {
    let code = response.status().as_u16();
    match Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await
    {
        Ok(body) => Ok((code, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge),
        Err(error) => Err(Error::Connection(error)),
    }
}

/// As upstream's clients read a response that is none.
pub fn complaint(code: u16, body: &[u8]) -> String {
    let told = String::from_utf8_lossy(&body[..body.len().min(SHOWN)]);
    let told = told.trim();
    match code {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        403 => told.to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        405 => "the server does not allow this method on the requested resource".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later"
            .to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        500.. => {
            format!("an error on the server ({told:?}) has prevented the request from succeeding")
        }
        _ => format!(
            "the server responded with the status code {code} but did not return more information"
        ),
    }
}
