//! A workload makes a new pod for each that is refused, as fast as it hears of it. So it hears of
//! repeated rejections later and later: the pod has its event at once, and stays Pending until its
//! time.

use std::collections::HashMap;

use jiff::{SignedDuration, Timestamp};

use super::backoff::{Backoff, Policy};

const POLICY: Policy = Policy {
    initial: SignedDuration::from_secs(1),
    maximum: SignedDuration::from_secs(300),
};

/// The back-off after rejected pods, keyed by the UID of the pods' controller.
#[derive(Default)]
pub struct Rejections(HashMap<String, Backoff>);

impl Rejections {
    /// When the owner may hear of a rejection. Pods that come together wait together.
    pub fn add(&mut self, owner: &str, now: Timestamp) -> Timestamp {
        self.0
            .retain(|_, wait| now.duration_since(wait.since) <= POLICY.maximum * 2);
        let wait = match self.0.get(owner).copied() {
            Some(wait) if wait.until() > now => wait,
            known => Backoff::after_failure(known, now, POLICY),
        };
        self.0.insert(owner.to_owned(), wait);
        wait.until()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_never_gives_up_makes_twenty_pods_in_its_first_hour() {
        let mut rejections = Rejections::default();
        let times = std::iter::successors(Some(Timestamp::UNIX_EPOCH), |now| {
            Some(rejections.add("set", *now))
        });
        assert_eq!(times.take_while(|now| now.as_second() < 3600).count(), 20);
        let now = Timestamp::from_second(3600).expect("a time");
        assert_eq!(
            [rejections.add("other", now), rejections.add("other", now)].map(Timestamp::as_second),
            [3601, 3601]
        );
    }
}
