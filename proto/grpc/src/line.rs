//! keelson.store.v1's pipeline without HTTP/2, between processes of one machine.
//!
//! Over a socket in the file system nothing is lost or reordered, there is one stream, and the
//! kernel holds back who writes too much: HTTP/2 would add nothing but its own work, which for a
//! small call is as much as all the rest.
//!
//! ```text
//! client: PREFACE                    store: PREFACE
//! client: length, PipelineRequest    store: length, PipelineResponse    (lengths: 32 bits, big-endian)
//! ```
//! A store that does not know the preface closes the connection, and its client goes on with gRPC.

use std::io;
use std::marker::PhantomData;

use bytes::{Buf as _, BufMut as _, BytesMut};
use prost::Message;
use tokio_util::codec::{Decoder, Encoder};

/// Its first byte tells it from HTTP/2's, its last one from a later version's.
pub const PREFACE: &[u8; 18] = b"KEELSON PIPELINE 1";

const LENGTH_BYTES: usize = 4;
/// A buffer that has held a message of this size is replaced afterwards, so that a connection does
/// not keep its memory.
const LARGE_MESSAGE: usize = 256 << 10;
/// The capacity of the replacement, which is tokio's initial one.
const NEW_BUFFER: usize = 8 << 10;

/// Messages of one type in each direction.
pub struct Messages<Sent, Received> {
    largest: usize,
    /// Whether the write buffer has grown for a large message.
    has_sent_large: bool,
    types: PhantomData<fn(Sent) -> Received>,
}

impl<Sent, Received> Messages<Sent, Received> {
    /// A message that comes may have up to `largest` bytes.
    pub fn up_to(largest: usize) -> Self {
        Self {
            largest,
            has_sent_large: false,
            types: PhantomData,
        }
    }
}

impl<Sent: Message, Received> Encoder<Sent> for Messages<Sent, Received> {
    type Error = io::Error;

    fn encode(&mut self, message: Sent, into: &mut BytesMut) -> io::Result<()> {
        let length = message.encoded_len();
        let told = u32::try_from(length)
            .map_err(|_| io::Error::other("a message is larger than 4 GiB"))?;
        if length >= LARGE_MESSAGE {
            self.has_sent_large = true;
        } else if self.has_sent_large && into.is_empty() {
            self.has_sent_large = false;
            *into = BytesMut::with_capacity(NEW_BUFFER);
        }
        into.reserve(LENGTH_BYTES + length);
        into.put_u32(told);
        message.encode(into).map_err(io::Error::other)
    }
}

impl<Sent, Received: Message + Default> Decoder for Messages<Sent, Received> {
    type Item = Received;
    type Error = io::Error;

    fn decode(&mut self, from: &mut BytesMut) -> io::Result<Option<Received>> {
        let Some(length) = from.first_chunk() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.largest {
            let error = format!(
                "a message of {length} bytes, and {} are allowed",
                self.largest
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, error));
        }
        let missing = (LENGTH_BYTES + length).saturating_sub(from.len());
        if missing > 0 {
            from.reserve(missing);
            return Ok(None);
        }
        from.advance(LENGTH_BYTES);
        let message = Received::decode(from.split_to(length).freeze());
        if length >= LARGE_MESSAGE {
            let rest = std::mem::replace(from, BytesMut::with_capacity(NEW_BUFFER));
            from.extend_from_slice(&rest);
        }
        message
            .map(Some)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Call, PipelineRequest};

    type Requests = Messages<PipelineRequest, PipelineRequest>;

    #[test]
    fn messages_come_whole_however_they_are_cut_and_large_ones_not_at_all() {
        let message = |id| PipelineRequest {
            calls: vec![Call {
                id,
                ..Default::default()
            }],
        };
        let (mut line, mut sent) = (Requests::up_to(64), BytesMut::new());
        for message in [message(1), PipelineRequest::default(), message(2)] {
            line.encode(message, &mut sent).expect("a small one");
        }
        let (mut received, mut buffer) = (Vec::new(), BytesMut::new());
        for byte in sent {
            buffer.put_u8(byte);
            received.extend(line.decode(&mut buffer).expect("well-formed"));
        }
        assert_eq!(
            received,
            [message(1), PipelineRequest::default(), message(2)]
        );

        let mut large = BytesMut::from(&[0, 0, 0, 65][..]);
        let error = line.decode(&mut large).expect_err("too large");
        assert_eq!(
            error.to_string(),
            "a message of 65 bytes, and 64 are allowed"
        );
        let mut broken = BytesMut::from(&[0, 0, 0, 1, 0xff][..]);
        assert_eq!(
            line.decode(&mut broken).expect_err("no message").kind(),
            io::ErrorKind::InvalidData
        );
    }

    #[test]
    fn buffers_shrink_after_a_large_message() {
        let call = Call {
            traceparent: "x".repeat(1 << 20),
            ..Default::default()
        };
        let (mut line, mut sent) = (Requests::up_to(2 << 20), BytesMut::new());
        line.encode(PipelineRequest { calls: vec![call] }, &mut sent)
            .expect("a large one");
        let mut received = sent.clone();
        line.decode(&mut received)
            .expect("well-formed")
            .expect("whole");
        sent.clear();
        line.encode(PipelineRequest::default(), &mut sent)
            .expect("a small one");
        assert!(!sent.try_reclaim(LARGE_MESSAGE) && !received.try_reclaim(LARGE_MESSAGE));
    }
}
