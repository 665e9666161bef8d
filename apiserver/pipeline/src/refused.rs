//! The warnings of a request that is refused. They often explain it: a misspelled field is why the
//! right one is missing.
//!
//! An error is a Status, which has no field for them, and many functions pass it on. So they are
//! kept in the task.

use std::cell::RefCell;

tokio::task_local! {
    static LEFT: RefCell<Vec<String>>;
}

/// Nothing comes of it where nobody gathers them.
pub(super) fn leave(warnings: Vec<String>) {
    let _ = LEFT.try_with(|left| left.borrow_mut().extend(warnings));
}

/// What `work` comes to, and the warnings that it left.
pub async fn gather<T>(work: impl Future<Output = T> + Unpin) -> (T, Vec<String>) {
    LEFT.scope(RefCell::default(), async {
        (work.await, LEFT.with(RefCell::take))
    })
    .await
}
