//! WebSocket handshakes with Kubernetes' subprotocols.

use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::response;
use apiserver_cluster::response::{Build, Response};
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, Stream, StreamExt};
use http::{Method, StatusCode, header};
use keelson_objects::status::StatusError;
use tokio::sync::mpsc;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use tungstenite::protocol::frame::{CloseFrame, Frame};

use super::link::{Gone, Link, Output};
use super::messages::{Content, Error, Message, Reader};

/// A token takes the place of a subprotocol where a client, such as a browser, can set no headers;
/// it is in base64url.
const BEARER: &str = "base64url.bearer.authorization.k8s.io.";
/// Frames that wait for the client. They are written together.
const MAX_WAITING_FRAMES: usize = 32;
/// What a closing frame has room for (RFC 6455, section 5.5).
const MAX_REASON_LENGTH: usize = 123;

/// Whether the client asks for a WebSocket where it could have a response without.
pub fn is_wanted(http: &HttpRequest) -> bool {
    http.items(header::UPGRADE)
        .iter()
        .any(|name| name.eq_ignore_ascii_case("websocket"))
}

/// The subprotocols that a client offers.
pub fn offers(http: &HttpRequest) -> Vec<&str> {
    http.items(header::SEC_WEBSOCKET_PROTOCOL)
}

/// Takes over the connection where subprotocols mean nothing. A browser that offers one, as it must
/// beside a token, insists on a response.
pub fn accept_any(http: &HttpRequest, payload: Payload) -> Result<(Response, Link), StatusError> {
    let offer = offers(http)
        .into_iter()
        .find(|offer| !offer.starts_with(BEARER));
    link(http, payload, offer.unwrap_or_default(), Content::Stream)
}

/// Chooses a subprotocol. `supported` is in order of preference, and an empty one is for a client
/// that offers none.
pub(super) fn negotiate(
    http: &HttpRequest,
    supported: &[&'static str],
) -> Result<&'static str, StatusError> {
    let mut offers = offers(http);
    offers.retain(|offer| !offer.starts_with(BEARER));
    choose(&offers, supported).ok_or_else(|| {
        StatusError::bad_request(format!(
            "unable to upgrade: the client offers the subprotocols {offers:?}, and this server speaks {supported:?}"
        ))
    })
}

/// Checks the client's handshake (RFC 6455, section 4.2.1), and returns its key.
fn key_of(http: &HttpRequest) -> Result<&[u8], &'static str> {
    if http.method != Method::GET {
        return Err("a WebSocket is opened by GET");
    }
    if !is_wanted(http)
        || !http
            .items(header::CONNECTION)
            .iter()
            .any(|name| name.eq_ignore_ascii_case("upgrade"))
    {
        return Err("expected the headers `Upgrade: websocket` and `Connection: upgrade`");
    }
    if http.items(header::SEC_WEBSOCKET_VERSION) != ["13"] {
        return Err("expected the header `Sec-WebSocket-Version: 13`");
    }
    let key = http
        .headers
        .get(header::SEC_WEBSOCKET_KEY)
        .map(|key| key.as_bytes());
    key.filter(|key| STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16))
        .ok_or("expected 16 bytes in base64 in the header Sec-WebSocket-Key")
}

/// Takes over the connection.
pub(super) fn link(
    http: &HttpRequest,
    payload: Payload,
    protocol: &str,
    content: Content,
) -> Result<(Response, Link), StatusError> {
    let key = key_of(http)
        .map_err(|why| StatusError::bad_request(format!("unable to upgrade: {why}")))?;
    let mut head = response::with_status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::UPGRADE, "websocket")
        .header(
            header::SEC_WEBSOCKET_ACCEPT,
            tungstenite::handshake::derive_accept_key(key),
        );
    if !protocol.is_empty() {
        head = head.header(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    let (session, frames) = mpsc::channel(MAX_WAITING_FRAMES);
    let response = head.streaming(encoded(frames));
    let reading = (session.clone(), payload, Reader::new(content));
    let input = stream::unfold(reading, |(session, mut payload, mut reader)| async move {
        loop {
            match reader.next() {
                Ok(None) => reader.push(&payload.next().await?.ok()?),
                Ok(Some(Message::Data(data))) => return Some((data, (session, payload, reader))),
                // A client that has gone may have sent more before it went.
                Ok(Some(Message::Ping(data))) => {
                    drop(mpsc::Sender::send(&session, Frame::pong(data)).await)
                }
                Ok(Some(Message::Close)) => return None,
                Err(error) => {
                    let code = if error == Error::TooLong {
                        CloseCode::Size
                    } else {
                        CloseCode::Protocol
                    };
                    // The client may be gone, which is as good an end as any.
                    let _ = mpsc::Sender::send(&session, closing(code, &error.to_string())).await;
                    return None;
                }
            }
        }
    });
    Ok((
        response,
        Link {
            input: input.fuse().boxed_local(),
            output: Box::new(session),
        },
    ))
}

/// Returns the bytes for the client. They end with a closing frame, even if a sender is left.
fn encoded(frames: mpsc::Receiver<Frame>) -> impl Stream<Item = tungstenite::Result<Bytes>> {
    stream::try_unfold(Some(frames), |frames| async move {
        let (Some(mut frames), mut waiting) = (frames, Vec::new()) else {
            return Ok(None);
        };
        if frames.recv_many(&mut waiting, MAX_WAITING_FRAMES).await == 0 {
            return Ok(None);
        }
        let mut bytes = Vec::with_capacity(waiting.iter().map(Frame::len).sum());
        for frame in waiting {
            let is_last = frame.header().opcode == OpCode::Control(Control::Close);
            frame.format(&mut bytes)?;
            if is_last {
                return Ok(Some((bytes.into(), None)));
            }
        }
        Ok(Some((bytes.into(), Some(frames))))
    })
}

fn closing(code: CloseCode, reason: &str) -> Frame {
    let reason: String = reason
        .chars()
        .filter(char::is_ascii)
        .take(MAX_REASON_LENGTH)
        .collect();
    Frame::close(Some(CloseFrame {
        code,
        reason: reason.into(),
    }))
}

#[async_trait(?Send)]
impl Output for mpsc::Sender<Frame> {
    async fn send(&mut self, message: Bytes, is_text: bool) -> Result<(), Gone> {
        let frame = match is_text {
            true => Frame::message(
                String::from_utf8_lossy(&message).into_owned(),
                OpCode::Data(Data::Text),
                true,
            ),
            false => Frame::message(message, OpCode::Data(Data::Binary), true),
        };
        mpsc::Sender::send(self, frame).await.map_err(|_| Gone)
    }

    async fn close(self: Box<Self>, _input: LocalBoxStream<'static, Bytes>, failure: Option<&str>) {
        let code = if failure.is_some() {
            CloseCode::Error
        } else {
            CloseCode::Normal
        };
        // The client may be gone, which is as good an end as any.
        let _ = mpsc::Sender::send(&self, closing(code, failure.unwrap_or_default())).await;
    }
}

fn choose(offers: &[&str], supported: &[&'static str]) -> Option<&'static str> {
    let offers = if offers.is_empty() { &[""] } else { offers };
    supported
        .iter()
        .find(|protocol| offers.contains(*protocol))
        .copied()
}

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn the_newest_common_protocol_is_spoken() {
        let supported = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
        assert_eq!(
            choose(&["v4.channel.k8s.io", "v5.channel.k8s.io"], &supported),
            Some("v5.channel.k8s.io")
        );
        assert_eq!(
            choose(&["v4.channel.k8s.io"], &supported),
            Some("v4.channel.k8s.io")
        );
        assert_eq!(choose(&["channel.k8s.io"], &supported), None);
        assert_eq!(choose(&[], &supported), None);
        assert_eq!(choose(&[], &["v4.channel.k8s.io", ""]), Some(""));
    }
}
