//! What each client has used of the limits of each Ingress.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use keelson_grpc::observation::response::Reason;
use keelson_routing::meta::Origin;
use keelson_routing::middleware::Limits;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::failure::Failure;
use super::slots::host_of;

/// The most clients tracked per namespace, so that a flood of addresses at one tenant does not
/// evict another tenant's clients.
const MAX_CLIENTS: usize = 65_536;
/// ingress-nginx responds so, and not with 429.
const TOO_FAST: Failure = Failure::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "this client has exceeded the rate limit",
)
.because(Reason::RateLimit);
const TOO_MANY: Failure = Failure::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "this client has too many requests in flight",
)
.because(Reason::ConnectionLimit);

type Key = (Arc<Origin>, IpAddr);

/// The rate-limiting state of clients, keyed by namespace.
#[derive(Default)]
pub struct Limiter(Mutex<HashMap<Arc<str>, Clients>>);

#[derive(Default)]
struct Clients {
    usage: HashMap<Key, Usage>,
    /// The number at which those are forgotten that have nothing to their account.
    swept_at: usize,
}

struct Usage {
    /// For each rate, when the client's next request would be due at an even pace (the generic cell
    /// rate algorithm).
    due: [Instant; 2],
    in_flight: u32,
}

/// Counts as in flight until it is dropped.
pub struct Admitted(Arc<Limiter>, Key);

impl Limiter {
    pub fn admit(
        self: &Arc<Self>,
        origin: &Arc<Origin>,
        limits: &Limits,
        client: IpAddr,
        now: Instant,
    ) -> Result<Option<Admitted>, Failure> {
        if limits.exempt.iter().any(|range| range.contains(&client)) {
            return Ok(None);
        }
        let (mut all, key) = (self.0.lock(), (origin.clone(), host_of(client)));
        let clients = all.entry(origin.key.namespace.clone()).or_default();
        if clients.usage.len() >= clients.swept_at {
            clients.sweep(now);
        }
        let usage = clients.usage.entry(key.clone()).or_insert(Usage {
            due: [now; 2],
            in_flight: 0,
        });
        let mut next = usage.due;
        for ((due, next), rate) in usage.due.iter_mut().zip(&mut next).zip(limits.rates) {
            let Some(rate) = rate else { continue };
            // It may have been earned under a stricter limit.
            *due = (*due).clamp(now, now + rate.burst + rate.interval);
            if *due - now > rate.burst {
                return Err(TOO_FAST);
            }
            *next = *due + rate.interval;
        }
        usage.due = next;
        let Some(most) = limits.concurrent else {
            return Ok(None);
        };
        if usage.in_flight >= most {
            return Err(TOO_MANY);
        }
        usage.in_flight += 1;
        Ok(Some(Admitted(self.clone(), key)))
    }

    /// Gives back the memory of namespaces that have no limits any more.
    pub fn keep(&self, is_limited: impl Fn(&str) -> bool) {
        self.0.lock().retain(|namespace, _| is_limited(namespace));
    }
}

impl Clients {
    /// If too many remain, as in nginx some get a new allowance: those with the least to their
    /// account.
    fn sweep(&mut self, now: Instant) {
        let latest = |usage: &Usage| usage.due[0].max(usage.due[1]);
        self.usage
            .retain(|_, usage| usage.in_flight > 0 || latest(usage) > now);
        if self.usage.len() > MAX_CLIENTS / 2 {
            let mut all = Vec::from_iter(self.usage.values().map(latest));
            let surplus = all.len() - MAX_CLIENTS / 2;
            let threshold = *all.select_nth_unstable(surplus).1;
            self.usage
                .retain(|_, usage| usage.in_flight > 0 || latest(usage) > threshold);
        }
        self.swept_at = 2 * self.usage.len().max(128);
        self.usage.shrink_to(self.swept_at);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let Admitted(limiter, key) = self;
        if let Some(usage) = limiter
            .0
            .lock()
            .get_mut(&key.0.key.namespace)
            .and_then(|it| it.usage.get_mut(key))
        {
            usage.in_flight = usage.in_flight.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use keelson_client::ObjectKey;
    use keelson_routing::meta::Kind;
    use keelson_routing::middleware::Rate;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn passed(
        limiter: &Arc<Limiter>,
        namespace: &str,
        client: u32,
        count: usize,
        now: Instant,
    ) -> usize {
        let origin = Arc::new(Origin {
            kind: Kind::Ingress,
            key: ObjectKey::new(namespace, "web"),
        });
        let limits = Limits {
            rates: [
                Some(Rate {
                    interval: SECOND / 2,
                    burst: 5 * SECOND,
                }),
                None,
            ],
            ..Limits::default()
        };
        (0..count)
            .filter(|_| {
                limiter
                    .admit(&origin, &limits, Ipv4Addr::from(client).into(), now)
                    .is_ok()
            })
            .count()
    }

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate() {
        let (limiter, now) = (Arc::default(), Instant::now());
        assert_eq!(
            [0, 0, 1, 60].map(|later| passed(&limiter, "a", 1, 100, now + later * SECOND)),
            [11, 0, 2, 11]
        );
        assert_eq!(passed(&limiter, "a", 2, 100, now), 11);
    }

    #[test]
    fn ten_times_as_many_addresses_as_are_kept_free_no_greedy_client() {
        let (limiter, now) = (Arc::default(), Instant::now());
        let greedy = || ["a", "b"].map(|namespace| passed(&limiter, namespace, 0, 100, now));
        assert_eq!(greedy(), [11, 11]);
        (1..10 * MAX_CLIENTS as u32).for_each(|client| _ = passed(&limiter, "a", client, 1, now));
        assert!(limiter.0.lock()["a"].usage.len() <= MAX_CLIENTS);
        assert_eq!(greedy(), [0, 0]);
    }
}
