//! Calls a handler that takes over its request: logs, exec, attach, port-forward, proxies and WebSockets.
//!
//! Their interface, [`Connect`](crate::registry::Connect), was released with actix-web's request and response, which are made and
//! taken apart here. Nothing of actix-web's server runs, and bodies are not copied.
//!
//! hyper serves all HTTP, so that there is one parser and one h2 to keep safe. These handlers get actix-web's types, because their
//! interface was released with them.

use std::task::{Poll, ready};

use actix_service::{IntoServiceFactory, Service, ServiceFactory};
use actix_web::body::{BodySize, MessageBody};
use actix_web::{App, FromRequest, HttpRequest, HttpResponse, dev, error::PayloadError, http as released, web};
use futures::{StreamExt, TryStreamExt, stream};
use http::{StatusCode, Version, header};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use keelson_objects::status::StatusError;

use super::body::was_reset;
use super::message;
use super::message::{Body, Build, Head, Response};
use super::upgrade;

/// `may_upgrade`: the client has asked for a protocol that the handler speaks.
pub(crate) async fn call(
    (head, mut body): (&Head, Incoming),
    may_upgrade: bool,
    handler: impl AsyncFnOnce(HttpRequest, web::Payload) -> Result<HttpResponse, StatusError>,
) -> Result<Response, StatusError> {
    let request = request(head, &body).await?;
    let (under_way, version) = (head.under_way.clone(), head.version);
    let body = stream::poll_fn(move |context| {
        let _for_as_long_as_the_body = &under_way;
        Poll::Ready(match ready!((&mut body).into_data_stream().poll_next_unpin(context)) {
            None if was_reset(version, &body) => Some(Err(PayloadError::Incomplete(None))),
            piece => piece.map(|piece| piece.map_err(|error| PayloadError::Io(std::io::Error::other(error)))),
        })
    });
    let (input, payload) = match may_upgrade && head.version == Version::HTTP_11 {
        true => {
            let (input, pieces) = upgrade::input();
            (Some(input), body.chain(pieces.map(Ok)).boxed_local())
        }
        false => (None, body.boxed_local()),
    };
    let payload = web::Payload::from_request(&request, &mut dev::Payload::Stream { payload }).into_inner();
    let mut response = response(handler(request, payload.map_err(StatusError::internal)?).await?);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let Some(input) = input else {
            return Ok(message::text(
                StatusCode::BAD_GATEWAY,
                "the backend switched to a protocol that was not requested\n",
            ));
        };
        response.extensions_mut().insert(input);
        let headers = response.headers_mut();
        headers.insert(header::CONNECTION, header::HeaderValue::from_static("upgrade"));
        headers.remove(header::CONTENT_LENGTH);
    }
    Ok(response)
}

async fn request(head: &Head, body: &Incoming) -> Result<HttpRequest, StatusError> {
    fn invalid(error: impl std::fmt::Display) -> StatusError {
        StatusError::bad_request(error.to_string())
    }
    let mut request = actix_http::Request::new();
    let converted = request.head_mut();
    converted.method = head.method.as_str().parse().map_err(invalid)?;
    converted.uri = head.uri.to_string().parse().map_err(invalid)?;
    converted.peer_addr = head.client.address;
    converted.version = match head.version {
        Version::HTTP_10 => released::Version::HTTP_10,
        Version::HTTP_2 => released::Version::HTTP_2,
        _ => released::Version::HTTP_11,
    };
    for (name, value) in &head.headers {
        let value = released::header::HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?;
        converted.headers.append(name.as_str().parse().map_err(invalid)?, value);
    }
    // Handlers tell by the headers whether there is a body, and HTTP/2 needs none for that.
    if head.version == Version::HTTP_2 && head.content_length().is_none() && !body.is_end_stream() {
        let chunked = released::header::HeaderValue::from_static("chunked");
        converted.headers.insert(released::header::TRANSFER_ENCODING, chunked);
    }
    // Only an application makes an `HttpRequest`. One without routes hands it back with its response.
    let application = App::new().into_factory().new_service(dev::AppConfig::default()).await;
    let application = application.map_err(|()| StatusError::internal("a request cannot be converted"))?;
    Ok(application.call(request).await.map_err(StatusError::internal)?.into_parts().0)
}

fn response(response: HttpResponse) -> Response {
    let mut builder = http::Response::builder().status(response.status().as_u16());
    // How a body is framed is for the connection to say.
    for (name, value) in response.headers().iter().filter(|(name, _)| *name != released::header::TRANSFER_ENCODING) {
        builder = builder.header(name.as_str(), value.as_bytes());
    }
    let mut body = response.into_body();
    let length = match body.size() {
        BodySize::None => return builder.finish(Body::default()),
        BodySize::Sized(length) => Some(length),
        BodySize::Stream => None,
    };
    let chunks = stream::poll_fn(move |context| body.as_pin_mut().poll_next(context));
    builder.finish(Body::Chunks(chunks.map_err(|error| error.to_string().into()).boxed_local(), length))
}
