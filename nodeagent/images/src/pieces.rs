//! A blob as a stream that comes whole although connections break. Whether the whole is right is
//! for whoever stores it to tell.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _};
use keelson_process::Backoff;

/// Breaks after each other without a single byte between them.
const MAX_BREAKS: u32 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

pub type Pieces = BoxStream<'static, io::Result<Bytes>>;

/// `reopen` returns what follows so many bytes. It fails with `NotFound` if another attempt is of
/// no use.
pub fn resuming<Opening>(
    size: u64,
    first: Pieces,
    reopen: impl Fn(u64) -> Opening + Send + 'static,
) -> impl futures::Stream<Item = io::Result<Bytes>> + Send
where
    Opening: Future<Output = io::Result<Pieces>> + Send,
{
    async_stream::stream! {
        let mut pieces = first;
        let mut got = 0;
        let mut failures = 0;
        loop {
            let broken = match pieces.next().await {
                Some(Ok(piece)) => {
                    got += piece.len() as u64;
                    if got > size {
                        yield Err(io::Error::other(format!("it is larger than the {size} bytes that its manifest says")));
                        return;
                    }
                    // What is skipped after a break is no progress.
                    if !piece.is_empty() {
                        failures = 0;
                    }
                    yield Ok(piece);
                    continue;
                }
                // A connection may also break between the last byte and the end of the response.
                None | Some(Err(_)) if got >= size => return,
                None => io::Error::from(io::ErrorKind::UnexpectedEof),
                Some(Err(error)) => error,
            };
            loop {
                failures += 1;
                if failures > MAX_BREAKS {
                    yield Err(broken);
                    return;
                }
                tokio::time::sleep(BACKOFF.after(failures)).await;
                match reopen(got).await {
                    Ok(rest) => {
                        tracing::info!(from = got, of = size, "a broken download goes on");
                        pieces = rest;
                        break;
                    }
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        yield Err(error);
                        return;
                    }
                    Err(error) => tracing::debug!(%error, "a broken download cannot go on yet"),
                }
            }
        }
    }
}

/// For servers that ignore the header `Range`.
pub fn skip(pieces: Pieces, bytes: u64) -> Pieces {
    let mut left = bytes;
    pieces
        .map(move |piece| {
            piece.map(|mut piece| {
                let gone = left.min(piece.len() as u64);
                left -= gone;
                piece.split_off(usize::try_from(gone).unwrap_or(piece.len()))
            })
        })
        .boxed()
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    const TEXT: &[u8] = b"a blob that comes in several parts";

    fn parts(from: usize, until: usize, breaks: bool) -> Pieces {
        let pieces = TEXT[from..until]
            .chunks(5)
            .map(|piece| Ok(Bytes::from_static(piece)));
        let end = breaks.then(|| Err(io::Error::from(io::ErrorKind::ConnectionReset)));
        stream::iter(pieces.chain(end).collect::<Vec<_>>()).boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn what_broke_off_goes_on() {
        let again = |from: u64| async move {
            let from = usize::try_from(from).expect("small");
            Ok(if from < 20 {
                parts(from, 20, true)
            } else {
                skip(parts(0, TEXT.len(), false), from as u64)
            })
        };
        let whole: Vec<Bytes> = resuming(TEXT.len() as u64, parts(0, 10, false), again)
            .map(|piece| piece.expect("a piece"))
            .collect()
            .await;
        assert_eq!(whole.concat(), TEXT);

        let never =
            |_| async { Err::<Pieces, _>(io::Error::from(io::ErrorKind::ConnectionRefused)) };
        let last = resuming(TEXT.len() as u64, parts(0, 10, true), never)
            .collect::<Vec<_>>()
            .await
            .pop();
        assert!(last.is_some_and(|last| last.is_err()));

        let broken_at_the_end = resuming(TEXT.len() as u64, parts(0, TEXT.len(), true), never);
        assert!(
            broken_at_the_end
                .all(|piece| async move { piece.is_ok() })
                .await
        );
    }
}
