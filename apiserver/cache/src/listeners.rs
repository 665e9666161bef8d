//! Listeners that are notified of changes by a call on their own thread. Waking a task for each
//! would cost more than most listeners' work.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

pub trait Listener {
    /// There is something new. It must not take long: others are told after this one.
    fn tell(&self);
}

/// The listeners of one thread for one kind. Only that thread may use it.
pub(super) struct Listeners {
    id: u64,
}

/// Being told, for as long as it is kept.
pub struct Listening {
    at: (u64, u64),
}

thread_local! {
    /// All of this thread, by the id of their [`Listeners`] and the order in which they came.
    static PRESENT: RefCell<BTreeMap<(u64, u64), Rc<dyn Listener>>> = const { RefCell::new(BTreeMap::new()) };
}

static NEXT: AtomicU64 = AtomicU64::new(1);

fn next_number() -> u64 {
    NEXT.fetch_add(1, Ordering::Relaxed)
}

impl Listeners {
    pub fn new() -> Listeners {
        Listeners { id: next_number() }
    }

    pub fn add(&self, listener: Rc<dyn Listener>) -> Listening {
        let at = (self.id, next_number());
        PRESENT.with_borrow_mut(|present| present.insert(at, listener));
        Listening { at }
    }

    /// Tells the next `most` that came after `last`. The number of the last one that was told, if
    /// there was any.
    pub fn tell(&self, last: u64, most: usize) -> Option<u64> {
        let following = (
            Bound::Excluded((self.id, last)),
            Bound::Included((self.id, u64::MAX)),
        );
        // Whoever is told may leave, or bring others.
        let some: Vec<_> = PRESENT.with_borrow(|present| {
            present
                .range(following)
                .take(most)
                .map(|(at, listener)| (at.1, listener.clone()))
                .collect()
        });
        some.iter().for_each(|(_, listener)| listener.tell());
        some.last().map(|(number, _)| *number)
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        // At the thread's end they may have gone before.
        let _ = PRESENT.try_with(|present| present.borrow_mut().remove(&self.at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Note(Rc<RefCell<Vec<char>>>, char);

    impl Listener for Note {
        fn tell(&self) {
            self.0.borrow_mut().push(self.1);
        }
    }

    #[test]
    fn all_who_are_there_are_told_some_at_a_time() {
        let told = Rc::default();
        let (ours, others) = (Listeners::new(), Listeners::new());
        let add = |to: &Listeners, name| to.add(Rc::new(Note(Rc::clone(&told), name)));
        let (_a, b, _x, _c) = (
            add(&ours, 'a'),
            add(&ours, 'b'),
            add(&others, 'x'),
            add(&ours, 'c'),
        );
        let last = ours.tell(0, 2).expect("two");
        assert_eq!(*told.borrow(), ['a', 'b']);
        drop(b);
        let _d = add(&ours, 'd');
        let last = ours.tell(last, 2).expect("two more");
        assert_eq!(*told.borrow(), ['a', 'b', 'c', 'd']);
        assert_eq!(ours.tell(last, 2), None);
        ours.tell(0, 9);
        assert_eq!(*told.borrow(), ['a', 'b', 'c', 'd', 'a', 'c', 'd']);
    }
}
