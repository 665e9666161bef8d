//! A WebSocket to the API server, as the admin.

pub use tungstenite::Message;
use tungstenite::client::IntoClientRequest as _;

use super::{Api, Result};

/// Opens `path` in one of Kubernetes' subprotocols, says what there is to say, and reads messages
/// to the end.
pub fn websocket(api: &Api, path: &str, protocol: &str, words: &[Message]) -> Result<Vec<Message>> {
    let mut request = format!("wss://{}{path}", api.address).into_client_request()?;
    request
        .headers_mut()
        .insert("Sec-WebSocket-Protocol", protocol.parse()?);
    let (mut socket, _) =
        tungstenite::client(request, api.connect()?).map_err(|error| format!("{path}: {error}"))?;
    for word in words {
        socket.send(word.clone())?;
    }
    let mut messages = Vec::new();
    loop {
        match socket.read() {
            Ok(Message::Close(_)) | Err(tungstenite::Error::ConnectionClosed) => {
                return Ok(messages);
            }
            Ok(message) => messages.push(message),
            Err(error) => return Err(error.into()),
        }
    }
}
