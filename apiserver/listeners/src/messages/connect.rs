//! Calls a handler that takes over its request: logs, exec, attach, port-forward, proxies and
//! WebSockets.

use std::task::{Poll, ready};

use apiserver_cluster::connection::{HttpRequest, Payload};
use futures::{StreamExt, stream};
use http::{StatusCode, Version, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use keelson_objects::status::StatusError;

use super::body::was_reset;
use super::message::{Head, Response};
use super::{message, upgrade};

/// `may_upgrade`: the client has asked for a protocol that the handler speaks.
pub(crate) async fn call(
    (head, mut body): (&Head, Incoming),
    may_upgrade: bool,
    handler: impl AsyncFnOnce(HttpRequest, Payload) -> Result<Response, StatusError>,
) -> Result<Response, StatusError> {
    let request = HttpRequest {
        method: head.method.clone(),
        uri: head.uri.clone(),
        version: head.version,
        headers: head.headers.clone(),
        client: head.client.address,
        has_body: head.content_length().is_some() || !body.is_end_stream(),
    };
    let (under_way, version) = (head.under_way.clone(), head.version);
    let body = stream::poll_fn(move |context| {
        let _for_as_long_as_the_body = &under_way;
        Poll::Ready(
            match ready!((&mut body).into_data_stream().poll_next_unpin(context)) {
                None if was_reset(version, &body) => {
                    Some(Err("the client has reset its request".into()))
                }
                piece => piece.map(|piece| piece.map_err(Into::into)),
            },
        )
    });
    let (input, payload) = match may_upgrade && head.version == Version::HTTP_11 {
        true => {
            let (input, pieces) = upgrade::input();
            (Some(input), body.chain(pieces.map(Ok)).boxed_local())
        }
        false => (None, body.boxed_local()),
    };
    let mut response = handler(request, payload).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(input) = input else {
            return Ok(message::text(
                StatusCode::BAD_GATEWAY,
                "the backend switched to a protocol that was not requested\n",
            ));
        };
        response.extensions_mut().insert(input);
        let headers = response.headers_mut();
        headers.insert(
            header::CONNECTION,
            header::HeaderValue::from_static("upgrade"),
        );
        headers.remove(header::CONTENT_LENGTH);
    }
    Ok(response)
}
