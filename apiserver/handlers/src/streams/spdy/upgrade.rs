//! SPDY on the connection itself, as client-go's `NewSPDYExecutor` and kubectl before 1.30 ask for
//! it.

use std::future::ready;

use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::response;
use apiserver_cluster::response::{Build, Response};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::LocalBoxStream;
use http::{StatusCode, Version, header};
use keelson_objects::status::StatusError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::streams::IN_FLIGHT;
use crate::streams::link::{Gone, Link, Output};

const SPDY: &str = "SPDY/3.1";
const PROTOCOL: &str = "x-stream-protocol-version";

/// The two sides of a connection. It ends when the last sender is dropped.
pub struct Upgraded {
    pub input: LocalBoxStream<'static, Bytes>,
    pub frames: mpsc::Sender<Bytes>,
}

impl From<Upgraded> for Link {
    fn from(upgraded: Upgraded) -> Link {
        Link {
            input: upgraded.input,
            output: Box::new(upgraded.frames),
        }
    }
}

pub fn is_wanted(http: &HttpRequest) -> bool {
    let upgrade = http
        .headers
        .get(header::UPGRADE)
        .filter(|_| http.version == Version::HTTP_11);
    upgrade.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(SPDY.as_bytes()))
}

/// Takes over the connection, whose input `payload` is, with the first of the client's protocols
/// that is supported.
pub fn accept(
    http: &HttpRequest,
    payload: Payload,
    supported: &[&'static str],
) -> Result<(Response, Upgraded, &'static str), StatusError> {
    let offers = http.items(PROTOCOL);
    let Some(protocol) = offers
        .iter()
        .find_map(|offer| supported.iter().find(|own| *own == offer))
    else {
        return Err(StatusError::bad_request(format!(
            "unable to upgrade: unable to negotiate protocol: client supports {offers:?}, server accepts {supported:?}"
        )));
    };
    let (sender, frames) = mpsc::channel(IN_FLIGHT);
    let head = response::with_status(StatusCode::SWITCHING_PROTOCOLS).header(header::UPGRADE, SPDY);
    let response = head
        .header(PROTOCOL, *protocol)
        .chunks(ReceiverStream::new(frames), None);
    let input = payload
        .scan((), |(), piece| ready(piece.ok()))
        .fuse()
        .boxed_local();
    Ok((
        response,
        Upgraded {
            input,
            frames: sender,
        },
        protocol,
    ))
}

#[async_trait(?Send)]
impl Output for mpsc::Sender<Bytes> {
    async fn send(&mut self, frame: Bytes, _is_text: bool) -> Result<(), Gone> {
        mpsc::Sender::send(self, frame).await.map_err(|_| Gone)
    }

    async fn close(
        self: Box<Self>,
        _input: LocalBoxStream<'static, Bytes>,
        _failure: Option<&str>,
    ) {
    }
}
