//! The record by which copies of a volume are compared, on nodes and in backups. Nothing here does
//! I/O.
//!
//! A *lineage* is the history of a copy's data, as DRBD's generation identifiers and PostgreSQL's
//! timelines are. It is a chain of *periods* of writing, each with a random ID. A period begins
//! when the volume is created, restored or rolled back, and at its first use after its disk was
//! mounted. Each backup and each update of the standby is a *step* within the period. So no clock
//! is needed to tell which of two copies has more.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The number of ancestors that a record keeps, so that it fits into an extended attribute. Copies
/// whose link has been forgotten count as unrelated, and both are kept.
const MAX_ANCESTORS: usize = 32;
/// The lineage ID of copies from releases that kept no records. Such copies are ordered by their
/// time.
const UNRECORDED: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Position {
    id: u64,
    step: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lineage {
    head: Position,
    /// The positions from which this lineage and its ancestors have branched off, the latest first.
    ancestors: Vec<Position>,
}

/// How one copy stands to another.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Order {
    Same,
    /// The other copy has come from this one by further writes.
    Ancestor,
    Descendant,
    /// Each copy has writes that the other lacks.
    Diverged,
    /// The copies have no period in common, or have forgotten it.
    Unrelated,
}

impl Lineage {
    /// Returns the lineage of an empty volume. IDs are random.
    pub fn new(id: u64) -> Lineage {
        Lineage {
            head: Position { id, step: 0 },
            ancestors: Vec::new(),
        }
    }

    /// Returns the stand-in for a backup that was taken at this time without a record.
    pub fn unrecorded(time: Timestamp) -> Lineage {
        Lineage::new(UNRECORDED).at_step(time.as_microsecond().unsigned_abs())
    }

    pub fn id(&self) -> u64 {
        self.head.id
    }

    /// Returns a new lineage that begins with this one's data.
    pub fn branch(&self, id: u64) -> Lineage {
        Lineage {
            ancestors: self.positions().take(MAX_ANCESTORS).collect(),
            ..Lineage::new(id)
        }
    }

    /// Returns the lineage of a copy's next period. A copy without a record continues the backups
    /// that have none.
    pub fn of_next_period(found: Option<&Lineage>, id: u64) -> Lineage {
        found
            .unwrap_or(&Lineage::new(UNRECORDED).at_step(u64::MAX))
            .branch(id)
    }

    pub fn next_step(&self) -> Lineage {
        self.clone().at_step(self.head.step.saturating_add(1))
    }

    /// Returns false for a record that is longer than any that a node writes.
    pub fn is_valid(&self) -> bool {
        self.ancestors.len() <= MAX_ANCESTORS
    }

    pub fn compare(&self, other: &Lineage) -> Order {
        let reaches = |from: &Lineage, to: Position| {
            from.positions()
                .any(|it| it.id == to.id && it.step >= to.step)
        };
        // Any two copies may descend from backups without a record.
        let is_common = |id| {
            other.descends_from(id) && (id != UNRECORDED || [self.id(), other.id()].contains(&id))
        };
        match (reaches(self, other.head), reaches(other, self.head)) {
            (true, true) => Order::Same,
            (true, false) => Order::Descendant,
            (false, true) => Order::Ancestor,
            (false, false) if self.positions().any(|own| is_common(own.id)) => Order::Diverged,
            (false, false) => Order::Unrelated,
        }
    }

    /// Returns true if this copy has all writes of the other one.
    pub fn continues(&self, other: &Lineage) -> bool {
        matches!(self.compare(other), Order::Same | Order::Descendant)
    }

    /// Returns true if this copy is known to lack writes that the other one has.
    pub fn is_behind(&self, other: &Lineage) -> bool {
        matches!(self.compare(other), Order::Ancestor | Order::Diverged)
    }

    pub fn descends_from(&self, id: u64) -> bool {
        self.positions().any(|own| own.id == id)
    }

    /// Returns the lineage of the next backup of a copy whose record is `found`. `earlier` has the
    /// lineages of the volume's backups, the newest last.
    pub fn of_next_backup(
        found: Option<&Lineage>,
        earlier: &[Lineage],
        is_image: bool,
        new_id: u64,
    ) -> Lineage {
        let Some(found) = found else {
            let last = earlier.last().cloned().unwrap_or(Lineage::new(UNRECORDED));
            // A failover and a conversion of release 0.7.0 made an image without a record. A
            // directory that has lost its record may be a new one.
            let is_same_data = is_image || last.id() == UNRECORDED;
            return if is_same_data {
                last.at_step(u64::MAX).branch(new_id)
            } else {
                Lineage::new(new_id)
            };
        };
        let next = found.next_step();
        let has_gone_back_in_time = earlier.iter().any(|backup| backup.continues(&next));
        if has_gone_back_in_time {
            found.branch(new_id)
        } else {
            next
        }
    }

    fn at_step(mut self, step: u64) -> Lineage {
        self.head.step = step;
        self
    }

    fn positions(&self) -> impl Iterator<Item = Position> {
        [self.head]
            .into_iter()
            .chain(self.ancestors.iter().copied())
    }
}

/// What the restore of a lost volume does about a copy that it finds under the volume's name.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    /// The copy has the backup's data or newer data, and stays.
    Current,
    /// The copy is the one in use and stays, but nothing shows that it has the backup's data.
    Doubtful,
    /// The copy is the one in use, and lacks data of the backup. Only a person may replace it.
    Behind,
    /// The copy is not the one in use, and is set aside.
    Leftover,
}

impl Verdict {
    /// Decides on a copy on the volume's own node.
    pub fn at_home(found: Option<&Lineage>, backup: &Lineage) -> Verdict {
        match found {
            Some(found) if found.continues(backup) => Verdict::Current,
            Some(found) if found.is_behind(backup) => Verdict::Behind,
            _ => Verdict::Doubtful,
        }
    }

    /// Decides on a copy on another node. `last_restore` is the ID of the lineage that the volume's
    /// last restore has begun.
    ///
    /// A current copy is there if the restore was interrupted, or if the objects are from before a
    /// move.
    pub fn elsewhere(
        found: Option<&Lineage>,
        backup: &Lineage,
        last_restore: Option<u64>,
    ) -> Verdict {
        let is_current = |found: &Lineage| {
            found.continues(backup) && last_restore.is_none_or(|id| found.descends_from(id))
        };
        if found.is_some_and(is_current) {
            Verdict::Current
        } else {
            Verdict::Leftover
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each copy is a clone of an earlier one with one more write, in a new period or as the
        /// next step of a period that no other copy has continued.
        #[test]
        fn the_order_of_two_copies_is_that_of_their_writes(choices in prop::collection::vec(any::<(usize, bool)>(), 0..30)) {
            let mut copies = vec![(Lineage::new(1), 1u64)];
            for (choice, is_step) in choices {
                let (parent, writes) = copies[choice % copies.len()].clone();
                let step = Some(parent.next_step()).filter(|next| is_step && copies.iter().all(|it| it.0 != *next));
                copies.push((step.unwrap_or(parent.branch(copies.len() as u64 + 1)), writes | 1 << copies.len()));
            }
            for ((one, own), (other, theirs)) in copies.iter().flat_map(|one| copies.iter().map(move |other| (one, other))) {
                let expected = match (own & theirs == *theirs, own & theirs == *own) {
                    (true, true) => Order::Same,
                    (true, false) => Order::Descendant,
                    (false, true) => Order::Ancestor,
                    (false, false) => Order::Diverged,
                };
                prop_assert_eq!(one.compare(other), expected);
            }
        }
    }

    #[test]
    fn copies_without_a_remembered_common_period_are_unrelated() {
        let [one, other] = [1, 2].map(|id| Lineage::of_next_period(None, id));
        assert_eq!(one.compare(&other), Order::Unrelated);
        assert!(one.continues(&Lineage::unrecorded(Timestamp::MAX)));
        let much_later = (3..99).fold(one.clone(), |lineage, id| lineage.branch(id));
        assert!(much_later.is_valid() && much_later.compare(&one) == Order::Unrelated);
    }

    #[test]
    fn a_copy_on_another_node_stays_only_if_no_restore_has_superseded_it() {
        let [january, june] = [1, 6].map(|step| Lineage::new(1).at_step(step));
        for (found, last_restore, verdict) in [
            (Some(june.clone()), None, Verdict::Current),
            (Some(june), Some(2), Verdict::Leftover),
            (Some(january.branch(2)), Some(2), Verdict::Current),
            (None, None, Verdict::Leftover),
        ] {
            assert_eq!(
                Verdict::elsewhere(found.as_ref(), &january, last_restore),
                verdict,
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_copy_without_a_record_continues_its_backups_unless_it_may_be_a_new_directory() {
        let (old, recorded) = (Lineage::unrecorded(Timestamp::MAX), Lineage::new(1));
        for (last, is_image, continues) in [
            (&old, false, true),
            (&recorded, true, true),
            (&recorded, false, false),
        ] {
            assert_eq!(
                Lineage::of_next_backup(None, std::slice::from_ref(last), is_image, 2)
                    .continues(last),
                continues
            );
        }
    }
}
