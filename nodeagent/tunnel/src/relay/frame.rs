//! The frames on a connection to a relay. On the wire, each frame follows its length.

use bytes::{Buf as _, Bytes};
use tokio_util::codec::LengthDelimitedCodec;

/// The maximum size of a frame. It has space for a WireGuard message together with the longest name
/// of a node.
pub const MAX_BYTES: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Heartbeat,
    /// The node at the other end sends this payload to the named node.
    To(String, Bytes),
    /// The relay at the other end passes this payload on from the named node.
    From(String, Bytes),
    /// Asks a server at which addresses the named node has replied to its probes.
    Query(String),
    /// The server's response has these addresses as JSON.
    Addresses(String, Bytes),
}

pub fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .length_field_type::<u16>()
        .max_frame_length(MAX_BYTES)
        .new_codec()
}

impl Frame {
    /// Encodes the frame, or returns `None` if it is too large. A relay must not lose one
    /// connection because of a payload that came by another.
    pub fn encode(&self) -> Option<Bytes> {
        let (kind, node, payload) = match self {
            Frame::Heartbeat => return Some(Bytes::from_static(&[0, 0])),
            Frame::To(node, payload) => (1, node, payload),
            Frame::From(node, payload) => (2, node, payload),
            Frame::Query(node) => (3, node, &Bytes::new()),
            Frame::Addresses(node, payload) => (4, node, payload),
        };
        let bytes = [
            &[kind, u8::try_from(node.len()).ok()?],
            node.as_bytes(),
            payload,
        ]
        .concat();
        (bytes.len() <= MAX_BYTES).then(|| bytes.into())
    }

    /// Decodes a frame. Returns `None` if it is malformed, or of a kind that a later release has
    /// added.
    pub fn decode(mut bytes: Bytes) -> Option<Frame> {
        let (kind, length) = (
            bytes.try_get_u8().ok()?,
            usize::from(bytes.try_get_u8().ok()?),
        );
        let node = str::from_utf8(bytes.get(..length)?).ok()?.to_owned();
        bytes.advance(length);
        match kind {
            0 => Some(Frame::Heartbeat),
            1 => Some(Frame::To(node, bytes)),
            2 => Some(Frame::From(node, bytes)),
            3 if bytes.is_empty() => Some(Frame::Query(node)),
            4 => Some(Frame::Addresses(node, bytes)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_frame_survives_its_encoding_or_is_too_large(node in "[a-z.]{1,253}", length in 0..MAX_BYTES) {
            let (fits, payload) = (2 + node.len() + length <= MAX_BYTES, Bytes::from(vec![7; length]));
            for frame in [Frame::To(node.clone(), payload.clone()), Frame::From(node, payload)] {
                prop_assert_eq!(frame.encode().and_then(Frame::decode), fits.then_some(frame));
            }
        }

        #[test]
        fn any_bytes_are_a_frame_or_are_skipped(bytes in prop::collection::vec(0..6_u8, 0..8)) {
            let frame = Frame::decode(bytes.clone().into()).filter(|frame| *frame != Frame::Heartbeat);
            prop_assert!(frame.is_none_or(|frame| frame.encode() == Some(bytes.into())));
        }
    }
}
