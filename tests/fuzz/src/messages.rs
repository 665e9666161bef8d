//! SPDY frames, and what a joining machine sends. Both parsers are private to their binaries, so
//! their files are included here.

// Only the parts of those files that read are used.
#![allow(dead_code)]

#[path = "../../../apiserver/handlers/src/streams/spdy/dictionary.rs"]
mod dictionary;
#[path = "../../../apiserver/handlers/src/streams/spdy/error.rs"]
mod error;
#[path = "../../../apiserver/handlers/src/streams/spdy/frame.rs"]
mod frame;
#[path = "../../../apiserver/handlers/src/streams/spdy/headers.rs"]
mod headers;
#[path = "../../../deploy/membership/src/join/line.rs"]
mod line;

use error::Error;
use frame::{Frame, Reader};

use crate::texts;

/// The size to which `frame` cuts long data, as in the API server.
const PIECE: usize = 32 << 10;

fn frames<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<Frame>, Option<Error>) {
    let (mut reader, mut frames) = (Reader::new(), Vec::new());
    for piece in pieces {
        reader.push(piece);
        loop {
            match reader.next() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

/// How the network cuts the bytes makes no difference.
pub fn spdy(input: &[u8]) {
    assert_eq!(frames([input].into_iter()), frames(input.chunks(5)));
}

pub fn spdy_seeds() -> Vec<Vec<u8>> {
    let frames = [
        frame::reply(1, true),
        frame::reply(3, false),
        frame::pong(1),
        frame::fin(1),
        frame::reset(3, 1),
    ];
    vec![frames.concat()]
}

pub fn join(input: &[u8]) {
    if let Ok(token) = String::from_utf8_lossy(input).parse::<line::Token>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
    if let Ok(request) = serde_json::from_slice::<line::Request>(input) {
        let written = serde_json::to_vec(&request).expect("what was read can be written");
        assert!(serde_json::from_slice::<line::Request>(&written).is_ok());
    }
}

pub fn join_seeds() -> Vec<Vec<u8>> {
    let token = [line::ID, line::SECRET, line::AUTHORITY]
        .map(|bytes| "a0".repeat(bytes))
        .join(".");
    let request = r#"{"protocol":3,"version":"0.1.0","id":"a0","secret":"a0","node":"n","address":"::1","now":1,"signing_request":"","slot":2}"#;
    texts(&[&token, request])
}
