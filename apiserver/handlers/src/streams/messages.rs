//! What a WebSocket client sends (RFC 6455, section 5), as a pure part: bytes in, messages out.
//!
//! tungstenite passes a message on only when it holds all of it. Here a long message is passed on
//! in pieces as it comes, so a connection never holds much.

use bytes::{Buf, Bytes, BytesMut};

use super::PIECE;

/// As containerd's streaming server takes them.
const MAX_MESSAGE_LENGTH: u64 = 32 << 20;
const MAX_CONTROL_LENGTH: u64 = 125;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// What the messages of a subprotocol are.
#[derive(Clone, Copy, PartialEq)]
pub enum Content {
    /// Parts of one stream of bytes.
    Stream,
    /// The first byte names a channel, and so each piece begins with it.
    Channels,
}

#[derive(Debug, PartialEq)]
pub enum Message {
    /// Text too: some send everything as text, as upstream lets them.
    Data(Bytes),
    Ping(Bytes),
    Close,
}

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("a message is larger than {} MiB", MAX_MESSAGE_LENGTH >> 20)]
    TooLong,
    #[error("{0}")]
    Protocol(&'static str),
}

struct Frame {
    opcode: u8,
    is_last: bool,
    /// Rotated, so that its first byte is for the next byte of the frame.
    mask: [u8; 4],
    left: usize,
}

pub struct Reader {
    buffer: BytesMut,
    frame: Option<Frame>,
    /// What the frames of an unfinished message have announced.
    length: Option<u64>,
    piece: Vec<u8>,
    /// Bytes with which each piece begins.
    repeated: usize,
}

impl Reader {
    pub fn new(content: Content) -> Reader {
        let repeated = usize::from(content == Content::Channels);
        Reader {
            buffer: BytesMut::new(),
            frame: None,
            length: None,
            piece: Vec::new(),
            repeated,
        }
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// None until more bytes come.
    pub fn next(&mut self) -> Result<Option<Message>, Error> {
        loop {
            if self.frame.is_none() {
                self.frame = self.head()?;
            }
            let Some(frame) = &mut self.frame else {
                return Ok(None);
            };
            if frame.opcode >= CLOSE {
                if self.buffer.len() < frame.left {
                    return Ok(None);
                }
                let (opcode, mut content) = (frame.opcode, Vec::new());
                frame.unmask(&mut self.buffer, frame.left, &mut content);
                self.frame = None;
                match opcode {
                    CLOSE => return Ok(Some(Message::Close)),
                    PING => return Ok(Some(Message::Ping(content.into()))),
                    _ => continue,
                }
            }
            let room = self.repeated + PIECE - self.piece.len();
            let count = frame.left.min(self.buffer.len()).min(room);
            frame.unmask(&mut self.buffer, count, &mut self.piece);
            if frame.left > 0 && count < room {
                return Ok(None);
            }
            if frame.left > 0 {
                let next = self.piece[..self.repeated].to_vec();
                return Ok(Some(Message::Data(
                    std::mem::replace(&mut self.piece, next).into(),
                )));
            }
            if self.frame.take().is_some_and(|frame| frame.is_last) {
                self.length = None;
                return Ok(Some(Message::Data(std::mem::take(&mut self.piece).into())));
            }
        }
    }

    fn head(&mut self) -> Result<Option<Frame>, Error> {
        let [first, second, ..] = self.buffer[..] else {
            return Ok(None);
        };
        if second & 0x80 == 0 {
            return Err(Error::Protocol("a client has to mask its frames"));
        }
        let bytes_of_length = match second & 0x7f {
            126 => 2,
            127 => 8,
            _ => 0,
        };
        if self.buffer.len() < 2 + bytes_of_length + 4 {
            return Ok(None);
        }
        self.buffer.advance(2);
        let length = if bytes_of_length == 0 {
            u64::from(second & 0x7f)
        } else {
            self.buffer.get_uint(bytes_of_length)
        };
        let (opcode, is_last) = (first & 0x7f, first & 0x80 != 0);
        match (opcode, self.length) {
            (CLOSE | PING | PONG, _) if is_last && length <= MAX_CONTROL_LENGTH => {}
            (TEXT | BINARY, None) => self.length = Some(length),
            (CONTINUATION, Some(before)) => self.length = Some(before.saturating_add(length)),
            _ => {
                return Err(Error::Protocol(
                    "a frame is of an unknown type, malformed, or out of order",
                ));
            }
        }
        if self.length > Some(MAX_MESSAGE_LENGTH) {
            return Err(Error::TooLong);
        }
        Ok(Some(Frame {
            opcode,
            is_last,
            mask: self.buffer.get_u32().to_be_bytes(),
            left: length as usize,
        }))
    }
}

impl Frame {
    /// Moves so many bytes of the frame.
    fn unmask(&mut self, from: &mut BytesMut, count: usize, to: &mut Vec<u8>) {
        let start = to.len();
        to.extend_from_slice(&from[..count]);
        let (words, rest) = to[start..].as_chunks_mut::<4>();
        for word in words {
            *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(self.mask)).to_ne_bytes();
        }
        rest.iter_mut()
            .zip(self.mask)
            .for_each(|(byte, mask)| *byte ^= mask);
        from.advance(count);
        self.mask.rotate_left(count % 4);
        self.left -= count;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LAST: u8 = 0x80;

    fn frame(first: u8, content: &[u8]) -> Vec<u8> {
        const MASK: [u8; 4] = [1, 22, 133, 244];
        let length = match content.len() {
            length @ ..126 => vec![0x80 | length as u8],
            length @ ..65_536 => [&[0xfe][..], &(length as u16).to_be_bytes()].concat(),
            length => [&[0xff][..], &(length as u64).to_be_bytes()].concat(),
        };
        let masked = content
            .iter()
            .zip(MASK.iter().cycle())
            .map(|(byte, mask)| byte ^ mask);
        [first]
            .into_iter()
            .chain(length)
            .chain(MASK)
            .chain(masked)
            .collect()
    }

    fn read(content: Content, bytes: &[u8], at_once: usize) -> Result<Vec<Message>, Error> {
        let (mut reader, mut messages) = (Reader::new(content), Vec::new());
        for bytes in bytes.chunks(at_once) {
            reader.push(bytes);
            while let Some(message) = reader.next()? {
                messages.push(message);
            }
            assert!(reader.buffer.len() + reader.piece.len() < PIECE + 200);
        }
        Ok(messages)
    }

    #[test]
    fn control_frames_may_stand_between_fragments() {
        let frames = [
            (TEXT, "ab"),
            (LAST | PING, "?"),
            (LAST | PONG, "!"),
            (LAST, "c"),
            (LAST | CLOSE, ""),
        ];
        let bytes = frames
            .map(|(first, content)| frame(first, content.as_bytes()))
            .concat();
        let expected = vec![
            Message::Ping("?".into()),
            Message::Data("abc".into()),
            Message::Close,
        ];
        assert_eq!(read(Content::Channels, &bytes, 1), Ok(expected));
    }

    #[test]
    fn the_head_of_a_frame_decides() {
        let full = frame(BINARY, &vec![0; MAX_MESSAGE_LENGTH as usize]);
        assert!(
            read(
                Content::Stream,
                &[&full[..], &frame(LAST, b""), &full].concat(),
                1000
            )
            .is_ok()
        );
        assert_eq!(
            read(
                Content::Stream,
                &[&full, &frame(LAST, b"x")[..6]].concat(),
                1000
            ),
            Err(Error::TooLong)
        );
        let (unmasked, long_ping) = (vec![LAST | TEXT, 0], frame(LAST | PING, &[0; 126]));
        for wrong in [
            unmasked,
            long_ping,
            frame(LAST, b""),
            frame(TEXT, b"").repeat(2),
            frame(0xc1, b""),
        ] {
            assert!(
                matches!(read(Content::Stream, &wrong, 1), Err(Error::Protocol(_))),
                "{wrong:?}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn pieces_depend_on_neither_fragments_nor_reads(
            length in prop_oneof![2..4 * PIECE, PIECE - 1..PIECE + 3],
            fragment in prop_oneof![1..4 * PIECE, PIECE..PIECE + 2],
            at_once in 1..PIECE,
        ) {
            let message = Vec::from_iter((0..length).map(|index| (7 + index % 241) as u8));
            let opcodes = [BINARY].into_iter().chain(std::iter::repeat(CONTINUATION));
            let mut bytes = Vec::from_iter(opcodes.zip(message.chunks(fragment)).flat_map(|(first, it)| frame(first, it)));
            bytes.extend(frame(LAST, b""));
            for (content, (repeated, rest)) in [(Content::Stream, message.split_at(0)), (Content::Channels, message.split_at(1))] {
                let expected = rest.chunks(PIECE).map(|piece| Message::Data([repeated, piece].concat().into()));
                prop_assert!(read(content, &bytes, at_once) == Ok(expected.collect()));
            }
        }
    }
}
