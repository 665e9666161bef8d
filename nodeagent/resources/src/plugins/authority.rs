//! Makes the requests of gRPC clients acceptable to hyper.
//!
//! A Go client that dials a socket by its path, as NVIDIA's and Intel's device plugins do, sends
//! that path as the `:authority` of its requests. The `h2` crate resets such a stream, and has no
//! option to accept it. So a client's frames pass through here, and each header block is written
//! again without that field.

use std::io;

use loona_hpack::{Decoder, Encoder};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_LENGTH: usize = 24;
/// The limits that a server has unless it announces others (RFC 9113, section 6.5.2).
const MAX_FRAME: usize = 16_384;
const MAX_TABLE: usize = 4096;

const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

struct Frame {
    kind: u8,
    flags: u8,
    stream: [u8; 4],
    payload: Vec<u8>,
}

/// Copies what a client sends to `server`. It ends with an error, also when the client has closed
/// the connection.
pub async fn relay(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut preface = [0; PREFACE_LENGTH];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    let (mut decoder, mut encoder) = (Decoder::new(), Encoder::new());
    decoder.set_max_allowed_table_size(MAX_TABLE);
    loop {
        let mut frame = Frame::read(&mut client).await?;
        if frame.kind == HEADERS {
            let block = header_block(&frame, &mut client).await?;
            frame.payload = without_authority(&block, &mut decoder, &mut encoder)?;
            frame.flags = frame.flags & END_STREAM | END_HEADERS;
        }
        server.write_all(&frame.bytes()).await?;
    }
}

/// The compressed fields of a HEADERS frame, and of the frames that continue it.
async fn header_block(first: &Frame, client: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let is_padded = first.flags & PADDED != 0;
    let start = usize::from(is_padded) + if first.flags & PRIORITY != 0 { 5 } else { 0 };
    let padding = first
        .payload
        .first()
        .filter(|_| is_padded)
        .map_or(0, |length| usize::from(*length));
    let fields = first
        .payload
        .get(start..first.payload.len().saturating_sub(padding));
    let mut block = fields
        .ok_or_else(|| io::Error::other("a HEADERS frame is shorter than its padding"))?
        .to_vec();
    let mut flags = first.flags;
    while flags & END_HEADERS == 0 {
        let next = Frame::read(client).await?;
        if next.kind != CONTINUATION || block.len() + next.payload.len() > MAX_FRAME {
            return Err(io::Error::other(
                "a header block is incomplete or too large",
            ));
        }
        block.extend(next.payload);
        flags = next.flags;
    }
    Ok(block)
}

fn without_authority(
    block: &[u8],
    decoder: &mut Decoder<'_>,
    encoder: &mut Encoder<'_>,
) -> io::Result<Vec<u8>> {
    let (mut fields, mut size) = (Vec::new(), 0);
    let decoded = decoder.decode_with_cb(block, |name, value| {
        size += name.len() + value.len() + 32;
        if size <= MAX_FRAME && *name != *b":authority" {
            fields.push((name.into_owned(), value.into_owned()));
        }
    });
    decoded.map_err(io::Error::other)?;
    if size > MAX_FRAME {
        return Err(io::Error::other("the headers of a request are too large"));
    }
    Ok(encoder.encode(
        fields
            .iter()
            .map(|(name, value)| (name.as_slice(), value.as_slice())),
    ))
}

impl Frame {
    async fn read(client: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
        let mut head = [0; 9];
        client.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > MAX_FRAME {
            return Err(io::Error::other(
                "a frame is too large, or the client does not speak HTTP/2",
            ));
        }
        let mut payload = vec![0; length];
        client.read_exact(&mut payload).await?;
        Ok(Frame {
            kind,
            flags,
            stream,
            payload,
        })
    }

    fn bytes(&self) -> Vec<u8> {
        let length = (self.payload.len() as u32).to_be_bytes();
        [
            &length[1..],
            &[self.kind, self.flags],
            &self.stream,
            &self.payload,
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    /// Two requests, of which the first is padded and continued, and the second refers to the
    /// fields of the first.
    fn requests() -> Vec<u8> {
        let fields: [(&[u8], &[u8]); 3] = [
            (b":authority", b"/var/lib/kubelet/kubelet.sock"),
            (b":path", b"/Register"),
            (b"te", b"trailers"),
        ];
        let mut encoder = Encoder::new();
        let (first, second) = (encoder.encode(fields), encoder.encode(fields));
        let frame = |kind, flags, payload: &[u8]| Frame {
            kind,
            flags,
            stream: [0, 0, 0, 1],
            payload: payload.into(),
        };
        let frames = [
            frame(HEADERS, PADDED, &[&[2], &first[..5], &[0, 0]].concat()),
            frame(CONTINUATION, END_HEADERS, &first[5..]),
            frame(HEADERS, END_HEADERS | END_STREAM, &second),
        ];
        [
            PREFACE.to_vec(),
            frames.iter().flat_map(Frame::bytes).collect(),
        ]
        .concat()
    }

    #[tokio::test]
    async fn only_the_authority_is_taken_out() {
        let mut relayed = Vec::new();
        relay(requests().as_slice(), &mut relayed)
            .await
            .expect_err("the input ends");
        let (mut rest, mut decoder) = (&relayed[PREFACE_LENGTH..], Decoder::new());
        for flags in [END_HEADERS, END_HEADERS | END_STREAM] {
            let frame = Frame::read(&mut rest).await.expect("a frame");
            let names: Vec<_> = decoder
                .decode(&frame.payload)
                .expect("fields")
                .into_iter()
                .map(|one| one.0)
                .collect();
            assert_eq!(
                (frame.flags, names),
                (flags, vec![b":path".to_vec(), b"te".to_vec()])
            );
        }
    }

    #[tokio::test]
    async fn damaged_input_ends_the_connection_and_nothing_else() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..300 {
            let mut input = requests();
            for _ in 0..3 {
                let index = random.random_range(PREFACE_LENGTH..input.len());
                input[index] = random.random();
            }
            assert!(relay(input.as_slice(), Vec::new()).await.is_err());
        }
    }
}
