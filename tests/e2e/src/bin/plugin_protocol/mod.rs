//! gRPC for the tests' plugins. Fields go by their numbers in the specifications, so that nothing
//! is shared with the agent's messages.

use bytes::Bytes;
use http::{HeaderMap, Response};
use http_body_util::{BodyExt as _, Full};
use prost::encoding::decode_varint;
use tonic::body::Body;

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub fn put(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &content.as_ref().to_vec(), &mut encoded);
    encoded
}

/// The texts or messages of one field of a message.
pub fn fields(mut message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let (key, value) = (
                decode_varint(&mut message).ok()?,
                decode_varint(&mut message).ok()?,
            );
            let (content, rest) =
                message.split_at_checked(if key & 7 == 2 { value as usize } else { 0 })?;
            message = rest;
            if key >> 3 == number {
                return Some(content);
            }
        }
    })
}

pub fn field(message: &[u8], number: u64) -> Option<&[u8]> {
    fields(message, number).next()
}

pub fn frame(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message]
        .concat()
        .into()
}

pub fn response(message: &[u8]) -> Result<Response<Body>> {
    let trailers = HeaderMap::from_iter([(tonic::Status::GRPC_STATUS, 0.into())]);
    let body = Full::new(frame(message)).with_trailers(std::future::ready(Some(Ok(trailers))));
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(Body::new(body))?)
}
