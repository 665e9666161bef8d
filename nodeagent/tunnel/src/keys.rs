//! The node's WireGuard key, and when it is replaced.
//!
//! A new key is published first. The node uses it once its own watch shows it, which is when the
//! peers see it too. So a node that cannot reach the API keeps the key that its peers know.

use gotatun::x25519;
use keelson_mesh::PublicKey;
use nix::time::ClockId;
use serde::{Deserialize, Serialize};

const LIFETIME_SECONDS: i64 = 7 * 24 * 3600;
/// The largest step of the wall clock that does not replace the key. WireGuard retries a handshake
/// after five seconds, so a smaller step does no harm.
const TOLERATED_STEP_SECONDS: i64 = 5;

/// A WireGuard key pair. It does not implement `Debug`, so that no log can show the private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPair {
    pub private: [u8; 32],
    pub public: PublicKey,
}

impl KeyPair {
    pub fn generate() -> KeyPair {
        let private: [u8; 32] = rand::random();
        KeyPair {
            private,
            public: PublicKey(
                x25519::PublicKey::from(&x25519::StaticSecret::from(private)).to_bytes(),
            ),
        }
    }
}

/// Readings of the wall clock and of CLOCK_BOOTTIME, in seconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clocks {
    pub wall: i64,
    pub since_boot: i64,
}

impl Clocks {
    pub fn now() -> Clocks {
        let seconds = |clock: ClockId| clock.now().expect("Linux has this clock").tv_sec();
        Clocks {
            wall: seconds(ClockId::CLOCK_REALTIME),
            since_boot: seconds(ClockId::CLOCK_BOOTTIME),
        }
    }

    /// Returns the time of the boot by the wall clock. Only a step of the wall clock changes it.
    fn boot_time(self) -> i64 {
        self.wall - self.since_boot
    }
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    pub current: Option<KeyPair>,
    next: Option<KeyPair>,
    in_use_since: Clocks,
}

impl Keys {
    /// Advances the rotation, given the key that the Node shows. Returns the key that the Node
    /// should show.
    pub fn reconcile(&mut self, published: Option<PublicKey>, now: Clocks) -> PublicKey {
        if let Some(next) = self.next.take_if(|next| Some(next.public) == published) {
            (self.current, self.in_use_since) = (Some(next), now);
        }
        let is_old = now.since_boot - self.in_use_since.since_boot >= LIFETIME_SECONDS;
        // A peer ignores handshakes that are older than the last one of the same key. A step
        // forward counts too, since it may be undone.
        let has_clock_stepped =
            (now.boot_time() - self.in_use_since.boot_time()).abs() > TOLERATED_STEP_SECONDS;
        let is_due = is_old || has_clock_stepped || self.next.is_some();
        match &self.current {
            Some(current) if Some(current.public) == published && !is_due => current.public,
            _ => self.next.get_or_insert_with(KeyPair::generate).public,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Clocks = Clocks {
        wall: 1_000_000,
        since_boot: 100,
    };

    fn later(wall: i64, since_boot: i64) -> Clocks {
        Clocks {
            wall: START.wall + wall,
            since_boot: START.since_boot + since_boot,
        }
    }

    #[test]
    fn a_key_is_replaced_when_it_is_due_but_used_until_the_next_one_is_published() {
        for (why, is_published, now, is_replaced) in [
            ("a day has passed", true, later(86_401, 86_400), false),
            (
                "a week has passed",
                true,
                later(LIFETIME_SECONDS, LIFETIME_SECONDS),
                true,
            ),
            ("the clock was set back", true, later(-3600, 10), true),
            ("the annotation was removed", false, START, true),
        ] {
            let (mut keys, in_use) = (Keys::default(), |keys: &Keys| {
                keys.current.as_ref().map(|pair| pair.public)
            });
            let first = keys.reconcile(None, START);
            assert_eq!(keys.reconcile(Some(first), START), first);

            let published = is_published.then_some(first);
            let second = keys.reconcile(published, now);
            assert_eq!(second != first, is_replaced, "{why}");
            assert_eq!(
                (keys.reconcile(published, now), in_use(&keys)),
                (second, Some(first)),
                "{why}"
            );
            assert_eq!(
                (keys.reconcile(Some(second), now), in_use(&keys)),
                (second, Some(second)),
                "{why}"
            );
        }
    }
}
