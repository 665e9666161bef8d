//! The responses of other servers, for as long as they are said to hold.
//!
//! There are two halves. When the young one is full, the old one is dropped and the young one
//! becomes the old: what is asked for goes back into the young half, and the rest is forgotten,
//! without an order to be kept.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::super::response::Response;

/// The most responses in one half of the cache.
const MAX_RESPONSES: usize = 8192;
const MAX_BYTES: usize = 4 << 20;

#[derive(Default)]
pub struct Cache {
    young: HashMap<Box<[u8]>, Kept>,
    old: HashMap<Box<[u8]>, Kept>,
    /// The size of the young half.
    bytes: usize,
}

#[derive(Clone)]
struct Kept {
    response: Arc<Response>,
    since: Instant,
    holds: Duration,
}

impl Cache {
    /// The response and how old it is.
    pub fn get(&mut self, key: &[u8], now: Instant) -> Option<(Arc<Response>, Duration)> {
        let aged = |kept: &Kept| {
            let age = now.saturating_duration_since(kept.since);
            (age < kept.holds).then(|| (kept.response.clone(), age))
        };
        if let Some(kept) = self.young.get(key) {
            return aged(kept);
        }
        let (key, kept) = self.old.remove_entry(key)?;
        let found = aged(&kept)?;
        self.put(key, kept);
        Some(found)
    }

    pub fn responses(&self) -> impl Iterator<Item = &Response> {
        self.young
            .values()
            .chain(self.old.values())
            .map(|kept| &*kept.response)
    }

    pub fn insert(&mut self, key: &[u8], response: Arc<Response>, holds: Duration, now: Instant) {
        if !holds.is_zero() {
            self.put(
                key.into(),
                Kept {
                    response,
                    since: now,
                    holds,
                },
            );
        }
    }

    fn put(&mut self, key: Box<[u8]>, kept: Kept) {
        let size = key.len() + kept.response.size();
        if self.young.len() >= MAX_RESPONSES || self.bytes + size > MAX_BYTES {
            self.old = mem::take(&mut self.young);
            self.bytes = 0;
        }
        self.bytes += size;
        self.young.insert(key, kept);
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::ResponseCode;

    use super::*;

    #[test]
    fn responses_hold_for_their_time_and_the_cache_has_an_end() {
        let mut cache = Cache::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let response = Arc::new(Response::empty(ResponseCode::NoError));
        cache.insert(b"used", response.clone(), Duration::from_secs(30), start);
        cache.insert(b"never", response.clone(), Duration::ZERO, start);
        assert_eq!(
            cache.get(b"used", after(29)).map(|(_, age)| age.as_secs()),
            Some(29)
        );
        assert!(cache.get(b"used", after(30)).is_none());
        assert!(cache.get(b"never", start).is_none());
        cache.insert(b"unused", response.clone(), Duration::from_secs(30), start);
        for number in 0..3 * MAX_RESPONSES {
            cache.insert(
                &number.to_be_bytes(),
                response.clone(),
                Duration::from_secs(30),
                start,
            );
            assert!(cache.get(b"used", start).is_some());
        }
        assert!(cache.get(b"unused", start).is_none());
        assert!(cache.young.len() + cache.old.len() <= 2 * MAX_RESPONSES);
    }
}
