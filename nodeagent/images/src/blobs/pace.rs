//! How long a node waits for the pieces of a blob from another node. The time that it takes to
//! store them does not count.

use std::io;
use std::time::Duration;

use futures::TryStreamExt as _;
use tokio::time::{Instant, timeout};

use crate::pieces::Pieces;

const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Any network within a site is faster than this, and many uplinks are not.
const BRISK_BYTES_PER_SECOND: f64 = (1 << 20) as f64;
const BRISK_HEAD_START: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Any progress will do, because only nodes have the blob.
    Any,
    /// A registry has the blob too.
    Brisk,
}

impl Pace {
    /// The stream ends with an error when it falls behind.
    pub fn demand(self, mut pieces: Pieces) -> Pieces {
        Box::pin(async_stream::try_stream! {
            let mut credit = if self == Pace::Brisk { BRISK_HEAD_START } else { STALL_TIMEOUT };
            loop {
                let began = Instant::now();
                let next = timeout(credit, pieces.try_next()).await;
                let Some(piece) = next.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "it sends too slowly"))?? else { break };
                if self == Pace::Brisk {
                    let earned = Duration::from_secs_f64(piece.len() as f64 / BRISK_BYTES_PER_SECOND);
                    credit = STALL_TIMEOUT.min(credit.saturating_sub(began.elapsed()) + earned);
                }
                yield piece;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_blob_that_a_registry_has_too_is_given_up_for_its_rate() {
        for (pace, kibibytes, seconds, arrives) in [
            (Pace::Any, 1, 20, true),
            (Pace::Any, 1024, 40, false),
            (Pace::Brisk, 2048, 1, true),
            (Pace::Brisk, 512, 1, false),
        ] {
            let piece = move |_| async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(vec![0; kibibytes << 10].into())
            };
            let store_slowly = async |_| {
                tokio::time::sleep(2 * STALL_TIMEOUT).await;
                Ok(())
            };
            let outcome = pace
                .demand(stream::iter(0..10).then(piece).boxed())
                .try_for_each(store_slowly)
                .await;
            assert_eq!(
                outcome.is_ok(),
                arrives,
                "{pace:?}: {kibibytes} KiB every {seconds} s"
            );
        }
    }
}
