//! How one rollout follows another of its kind.
//!
//! A new rollout carries the last rollout that had worked. So an attempt that fails costs neither
//! the way back from that rollout, nor the turns that it still owes to workers that were off.

use super::{Change, Rollout};

/// The number of abandoned upgrades that a rollout remembers. A machine that misses more of them in
/// a row gets the next upgrade that works.
const MAX_ABANDONED: usize = 16;

impl Rollout {
    pub fn with_earlier(&self) -> impl Iterator<Item = &Rollout> {
        std::iter::once(self).chain(self.earlier.as_deref())
    }

    /// Returns the earlier rollout, if this one has gone back to it.
    pub fn reinstated(&self) -> Option<&Rollout> {
        self.earlier
            .as_deref()
            .filter(|_| self.is_back && self.is_finished)
    }

    /// Returns the rollout whose change the machines are to have.
    pub fn in_force(&self) -> Option<&Rollout> {
        if self.failure.is_none() {
            Some(self)
        } else {
            self.earlier.as_deref()
        }
    }

    /// Returns this new rollout as the successor of `last`, which has ended.
    pub fn after(mut self, last: Option<&Rollout>) -> Rollout {
        let Some(last) = last else { return self };
        let earlier = match last.in_force() {
            // The same change is tried again, on further machines.
            Some(in_force) if in_force.id() == self.id() => in_force.earlier.as_deref(),
            in_force => in_force,
        };
        self.earlier = earlier.map(|earlier| {
            Box::new(Rollout {
                earlier: None,
                ..earlier.clone()
            })
        });
        self.abandoned = last.left_over();
        self
    }

    /// Returns the rollout that takes the cluster one step back, or `None` if there is no such
    /// step. An attempt that never reached its end does not count as a step. Once a complete change
    /// has been undone, a repeated command must not go further back.
    pub fn undoing(&self) -> Option<Rollout> {
        let mut undoing = match self.is_undone() {
            false => self.clone(),
            true if self.was_complete => return None,
            true => Rollout {
                abandoned: self.left_over(),
                ..*self.earlier.clone()?
            },
        };
        undoing.cancel();
        Some(undoing)
    }

    /// Returns the revisions of the shared settings that this rollout, or going back from it, may
    /// need.
    pub fn revisions(&self) -> Vec<&String> {
        let mut all = Vec::new();
        for rollout in self.with_earlier() {
            if let Change::Settings { from, to } = &rollout.change {
                all.extend(from.iter().chain([to]));
            }
        }
        all
    }

    fn id(&self) -> &String {
        match &self.change {
            Change::Upgrade { id, .. } | Change::Settings { to: id, .. } => id,
        }
    }

    /// Returns the IDs of the upgrades that no machine should have, but that a machine which was
    /// away may still have.
    fn left_over(&self) -> Vec<String> {
        let own = (self.is_upgrade() && self.is_back).then(|| self.id());
        own.into_iter()
            .chain(&self.abandoned)
            .take(MAX_ABANDONED)
            .cloned()
            .collect()
    }
}
