//! Heartbeats to a member whose round trip is longer than the heartbeat interval.
//!
//! openraft sends no heartbeat until the last one has returned, and a leader takes no writes unless
//! a quorum has acknowledged something lately. Here a heartbeat returns after one interval at the
//! latest. It stays in flight, and its response stands in for that of a later one.
//!
//! That prolongs the leader's lease by one round trip. The lease only decides whether the leader
//! accepts proposals and rejects candidates. Commits count stored entries, and reads are confirmed
//! by [`following`](super::following).

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{AppendError, AppendResult};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::types::{LogId, TypeConfig, Vote};

/// A heartbeat is dropped after this many intervals, which also bounds how many are in flight.
const MAX_AGE_IN_INTERVALS: u32 = 32;

pub type Response = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

#[derive(Clone, Copy, PartialEq)]
pub struct Heartbeat {
    pub vote: Vote,
    pub previous: Option<LogId>,
    pub sent: Instant,
}

/// Returns true if the response to `earlier` also holds for `current`.
fn stands_in(earlier: &Heartbeat, response: &Response, current: &Heartbeat) -> bool {
    earlier.vote == current.vote
        && match response {
            Ok(Ok(_) | Err(AppendError::HigherVote(_))) => true,
            // openraft takes a conflict to be about the entry that the current heartbeat names.
            Ok(Err(AppendError::Conflict { .. })) => earlier.previous == current.previous,
            Err(_) => false,
        }
}

/// The heartbeats that are in flight to one member.
#[derive(Default)]
pub struct Heartbeats(FuturesUnordered<BoxFuture<'static, (Heartbeat, Option<Response>)>>);

impl Heartbeats {
    /// Makes the `call`. Returns its response, or after half of the interval a late response to an
    /// earlier call, or after the whole interval an error.
    pub async fn send(
        &mut self,
        current: Heartbeat,
        interval: Duration,
        call: impl Future<Output = Response> + Send + 'static,
    ) -> Response {
        let deadline = current.sent + MAX_AGE_IN_INTERVALS * interval;
        self.0.push(Box::pin(async move {
            (current, timeout_at(deadline, call).await.ok())
        }));
        let mut late = None;
        loop {
            tokio::select! {
                biased;
                Some((heartbeat, response)) = self.0.next() => match response {
                    Some(response) if heartbeat == current => return response,
                    Some(response) if stands_in(&heartbeat, &response, &current) => late = Some(response),
                    _ => {}
                },
                () = sleep_until(current.sent + interval / 2), if late.is_some() => {
                    return late.expect("the branch is only enabled with a response");
                }
                () = sleep_until(current.sent + interval) => {
                    let error = NetworkError::from_string("no response within the interval");
                    return Err(RPCError::Network(error));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(60);

    /// Sends a heartbeat as openraft does, and returns whether it counts as acknowledged.
    async fn beat(heartbeats: &mut Heartbeats, term: u64, round_trip: Duration) -> bool {
        let heartbeat = Heartbeat {
            vote: Vote::new_committed(term, 1),
            previous: None,
            sent: Instant::now(),
        };
        let call = async move {
            tokio::time::sleep(round_trip).await;
            Ok(Ok(None))
        };
        let response = heartbeats.send(heartbeat, INTERVAL, call).await;
        assert!(heartbeat.sent.elapsed() <= INTERVAL);
        sleep_until(heartbeat.sent + INTERVAL).await;
        response.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_counts_once_and_only_in_its_term() {
        let (mut heartbeats, far) = (Heartbeats::default(), Duration::from_millis(150));
        for (term, is_acknowledged) in [
            (1, false),
            (1, false),
            (1, true),
            (1, true),
            (2, false),
            (2, false),
            (2, true),
        ] {
            assert_eq!(beat(&mut heartbeats, term, far).await, is_acknowledged);
        }
        for number in 0..100 {
            assert_eq!(
                beat(&mut heartbeats, 2, Duration::from_secs(3600)).await,
                number < 2
            );
        }
        assert!(heartbeats.0.len() <= MAX_AGE_IN_INTERVALS as usize + 1);
    }
}
