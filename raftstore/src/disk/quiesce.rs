//! Keeps sled from a deadlock, and its queue of writes within one batch. All of this is from the
//! source of sled 0.34.7.
//!
//! One pool of seven threads writes sled's buffers and truncates its file, in the order of one
//! queue. Each write ends by taking the lock of the `SegmentAccountant`. A batch that needs more
//! room holds that lock while it waits for a pending truncation (`bump_tip`). If seven writes are
//! ahead of the truncation, they take all threads and nothing ever goes on.
//!
//! A truncation is queued at the end of a write (`sa_stabilize`), once crossbeam-epoch has run what
//! earlier writes deferred. What a batch's own writes defer cannot run before it ends, since it
//! stays pinned. So a batch meets no truncation behind its writes if all earlier writes are done,
//! what they deferred has run, and one more write has acted on that.
//!
//! sled does not say when a write has acted, only when it is on the disk. So this is no proof: a
//! thread of the pool could still stand between the two, in each of two rounds, and then for as
//! long as a batch takes to queue megabytes.

use std::sync::Arc;
use std::time::Duration;

/// With this `idgen_persist_interval`, `generate_id` is a write of a few bytes that changes no
/// record. An empty batch would not do: if its write fails, sled does not wake who waits for it
/// (`exit_reservation`).
pub const WRITE_EACH_ID: u64 = 1;

/// Call it before each batch.
pub fn quiesce(database: &sled::Db) -> sled::Result<()> {
    database.flush()?;
    // A write wakes `flush` just before it defers. The second round is for a thread that lost its
    // CPU in between.
    for _ in 0..2 {
        run_deferred();
        database.generate_id()?;
        database.flush()?;
    }
    Ok(())
}

/// Runs all that sled has left to crossbeam-epoch so far, which also frees the pages that were
/// replaced. By itself crossbeam-epoch runs a little at every 128th operation of a thread, so a
/// thread of few and large batches would free less than it replaces.
pub fn run_deferred() {
    const STEPS_BETWEEN_PAUSES: usize = 256;
    let marker = Arc::new(());
    let deferred = marker.clone();
    crossbeam_epoch::pin().defer(move || drop(deferred));
    loop {
        for _ in 0..STEPS_BETWEEN_PAUSES {
            crossbeam_epoch::pin().flush();
            if Arc::strong_count(&marker) == 1 {
                return;
            }
        }
        // Another thread is pinned, for as long as its one operation of sled takes.
        std::thread::sleep(Duration::from_micros(100));
    }
}
