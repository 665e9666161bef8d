//! Serves the [routes of images](Route): API servers manage the node's copies, and other nodes read
//! blobs.

use futures::TryStreamExt as _;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use keelson_process::BoxError;
use keelson_pushed_images::protocol::{CHUNK_BYTES, Route};
use nodeagent_pods::context::Context;
use serde_json::json;
use tonic::body::Body;

/// The API server sets this on what it passes on for a user of `nodes/proxy`, who has no right to
/// images.
const PROXIED: &str = "x-forwarded-uri";

/// `node` is the one that the caller's certificate names.
pub async fn respond(
    context: &Context,
    is_api_server: bool,
    node: Option<&str>,
    request: Request<Incoming>,
) -> Response<Body> {
    let is_member = node
        .zip(context.nodes.as_ref())
        .is_some_and(|(name, nodes)| nodes.get("", name).is_some());
    let is_allowed = |route: &Route| match route {
        Route::Pushed(..) | Route::Pulled(..) => is_member,
        _ => is_api_server && !request.headers().contains_key(PROXIED),
    };
    let (status, body) = match Route::parse(request.uri().path()).filter(is_allowed) {
        None => (
            StatusCode::FORBIDDEN,
            whole("only API servers and nodes may use this path"),
        ),
        Some(route) => {
            let from = offset(&request).filter(|_| matches!(route, Route::Pushed(..)));
            match serve(context, route, from.unwrap_or(0), request).await {
                Ok(body) => (
                    if from.is_some() {
                        StatusCode::PARTIAL_CONTENT
                    } else {
                        StatusCode::OK
                    },
                    body,
                ),
                Err(error) => (StatusCode::UNPROCESSABLE_ENTITY, whole(error.to_string())),
            }
        }
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

fn offset(request: &Request<Incoming>) -> Option<u64> {
    request
        .headers()
        .get(http::header::RANGE)?
        .to_str()
        .ok()?
        .strip_prefix("bytes=")?
        .strip_suffix('-')?
        .parse()
        .ok()
}

async fn serve(
    context: &Context,
    route: Route,
    from: u64,
    request: Request<Incoming>,
) -> Result<Body, BoxError> {
    let holder = context.pushed.clone().ok_or("this agent holds no images")?;
    let (store, is_head) = (holder.peers.store.clone(), request.method() == Method::HEAD);
    let body = Limited::new(request.into_body(), CHUNK_BYTES as usize)
        .collect()
        .await?
        .to_bytes();
    let streamed = |pieces: nodeagent_images::blobs::Pieces| {
        if is_head {
            Body::empty()
        } else {
            Body::new(StreamBody::new(pieces.map_ok(Frame::data)))
        }
    };
    let reply = match route {
        Route::Missing(scope) => {
            json!(
                store
                    .with(&scope, move |files| files
                        .missing(serde_json::from_slice(&body)?))
                    .await?
            )
        }
        Route::Write(scope, blob, offset) => {
            json!(
                store
                    .with(&scope, move |files| files.write(&blob, offset, &body))
                    .await?
            )
        }
        // A long copy outlives the request that has asked for it.
        Route::Hold => {
            json!(keelson_process::spawn(holder.hold(serde_json::from_slice(&body)?)).await??)
        }
        Route::Survey => json!(holder.survey(serde_json::from_slice(&body)?).await?),
        Route::Read(scope, digest, offset) => {
            return Ok(whole(
                store
                    .with(&scope, move |files| files.read_chunk(&digest, offset))
                    .await?,
            ));
        }
        Route::Pushed(scope, digest) => {
            return Ok(streamed(store.open(scope, digest, from).await?));
        }
        Route::Pulled(layer, image) => {
            return Ok(streamed(
                context
                    .runtime
                    .pulled_layer(&image, layer.as_str())
                    .await?
                    .ok_or("not found")?,
            ));
        }
    };
    Ok(whole(reply.to_string()))
}

fn whole(bytes: impl Into<bytes::Bytes>) -> Body {
    Body::new(Full::new(bytes.into()))
}
