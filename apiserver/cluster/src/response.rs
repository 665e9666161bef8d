//! The HTTP responses of the REST listener. Their bodies stay on the thread that serves the
//! connection.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::{LocalBoxStream, Stream, StreamExt, TryStreamExt};
use http::response::Builder;
use http::{StatusCode, header};
use hyper::body::{Frame, SizeHint};
use keelson_objects::status::StatusError;
use keelson_process::BoxError;

pub type Response = http::Response<Body>;

pub enum Body {
    Whole(Bytes),
    /// With their length in all, if that is known.
    Chunks(
        LocalBoxStream<'static, Result<Bytes, BoxError>>,
        Option<u64>,
    ),
}

impl Default for Body {
    fn default() -> Body {
        Body::Whole(Bytes::new())
    }
}

impl Body {
    pub fn length(&self) -> Option<u64> {
        match self {
            Body::Whole(bytes) => Some(bytes.len() as u64),
            Body::Chunks(_, length) => *length,
        }
    }
}

impl Stream for Body {
    type Item = Result<Bytes, BoxError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.get_mut() {
            Body::Whole(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(std::mem::take(bytes))))
            }
            Body::Chunks(chunks, _) => chunks.poll_next_unpin(context),
        }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.poll_next(context).map_ok(Frame::data)
    }

    fn is_end_stream(&self) -> bool {
        self.length() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.length()
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

pub fn with_status(code: StatusCode) -> Builder {
    Builder::new().status(code)
}

pub fn ok() -> Builder {
    Builder::new()
}

pub fn json(value: &impl serde::Serialize) -> Result<Response, StatusError> {
    let body = serde_json::to_vec(value).map_err(StatusError::internal)?;
    Ok(ok().content_type("application/json").bytes(body))
}

pub fn text(code: StatusCode, text: impl Into<Bytes>) -> Response {
    with_status(code)
        .content_type("text/plain; charset=utf-8")
        .bytes(text)
}

pub fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// The last steps to a response.
pub trait Build: Sized {
    fn content_type(self, media_type: &'static str) -> Self;

    /// 500 if one of the headers was not valid.
    fn finish(self, body: Body) -> Response;

    fn bytes(self, bytes: impl Into<Bytes>) -> Response {
        self.finish(Body::Whole(bytes.into()))
    }

    fn streaming<Error: Into<BoxError>>(
        self,
        chunks: impl Stream<Item = Result<Bytes, Error>> + 'static,
    ) -> Response {
        self.finish(Body::Chunks(
            chunks.map_err(|error| error.into()).boxed_local(),
            None,
        ))
    }

    fn chunks(self, chunks: impl Stream<Item = Bytes> + 'static, length: Option<u64>) -> Response {
        self.finish(Body::Chunks(chunks.map(Ok).boxed_local(), length))
    }
}

impl Build for Builder {
    fn content_type(self, media_type: &'static str) -> Builder {
        self.header(
            header::CONTENT_TYPE,
            header::HeaderValue::from_static(media_type),
        )
    }

    fn finish(self, body: Body) -> Response {
        self.body(body)
            .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))
    }
}
