//! The framing of the copier's messages: two lengths of four bytes each, then a value in JSON, then
//! a payload.

use std::io::{self, Read, Write};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The maximum size of a value or a payload. A restic pack is much smaller, unless it lists a
/// directory with millions of entries.
pub const MAX_BYTES: usize = 256 << 20;

fn bounded(length: usize) -> io::Result<usize> {
    match length {
        ..=MAX_BYTES => Ok(length),
        _ => Err(io::Error::other(format!(
            "a message has more than {} MiB",
            MAX_BYTES >> 20
        ))),
    }
}

/// Returns the lengths and the JSON of a frame, which come before its payload.
pub fn head(value: &impl Serialize, payload_length: usize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    let lengths = (bounded(json.len())? as u64) << 32 | bounded(payload_length)? as u64;
    Ok([&lengths.to_be_bytes()[..], &json].concat())
}

fn buffers(lengths: u64) -> io::Result<[Vec<u8>; 2]> {
    Ok([
        bounded((lengths >> 32) as usize)?,
        bounded(lengths as u32 as usize)?,
    ]
    .map(|length| vec![0; length]))
}

pub fn write(mut to: impl Write, value: &impl Serialize, payload: &[&[u8]]) -> io::Result<()> {
    to.write_all(&head(value, payload.iter().map(|part| part.len()).sum())?)?;
    payload.iter().try_for_each(|part| to.write_all(part))?;
    to.flush()
}

pub fn read<T: DeserializeOwned>(mut from: impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut lengths = [0; 8];
    from.read_exact(&mut lengths)?;
    let [mut json, mut payload] = buffers(u64::from_be_bytes(lengths))?;
    from.read_exact(&mut json)?;
    from.read_exact(&mut payload)?;
    Ok((serde_json::from_slice(&json)?, payload))
}

pub async fn send(
    mut to: impl AsyncWrite + Unpin,
    value: &impl Serialize,
    payload: &[u8],
) -> io::Result<()> {
    to.write_all(&head(value, payload.len())?).await?;
    to.write_all(payload).await
}

pub async fn receive<T: DeserializeOwned>(
    mut from: impl AsyncRead + Unpin,
) -> io::Result<(T, Vec<u8>)> {
    let [mut json, mut payload] = buffers(from.read_u64().await?)?;
    from.read_exact(&mut json).await?;
    from.read_exact(&mut payload).await?;
    Ok((serde_json::from_slice(&json)?, payload))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_frame_is_read_whole_or_not_at_all(value: String, payload: Vec<u8>, cut: prop::sample::Index) {
            let mut frame = Vec::new();
            write(&mut frame, &value, &[&payload, &payload]).unwrap();
            prop_assert_eq!(read::<String>(&frame[..]).unwrap(), (value, payload.repeat(2)));
            prop_assert!(read::<String>(&frame[..cut.index(frame.len())]).is_err());
        }
    }

    #[test]
    fn a_length_beyond_the_limit_is_rejected() {
        assert_eq!(
            read::<()>(&[0xff; 8][..]).unwrap_err().to_string(),
            "a message has more than 256 MiB"
        );
    }
}
