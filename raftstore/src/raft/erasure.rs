//! Takes every copy of what was compacted out of this member's files, as is needed after Secrets
//! were encrypted.
//!
//! A compacted value lives on in three places: in records that the compaction has not reached yet,
//! in sled's free segments, and in the Raft log, also in the unwritten end of a journal file that
//! was used before. Each step can be repeated, so after a crash the caller asks again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keelson_process::BoxError;

use super::{Consensus, off_thread};
use crate::mvcc::Compaction;

/// How long erasure waits for the compaction, and again for the log's purge. A snapshot transfer
/// can delay the first, and a lagging follower the second.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Consensus {
    /// Erases from this member's files all data whose compaction was committed before the call:
    /// finishes the compaction, defragments the database and purges the old log files. A member
    /// that lags needs a snapshot afterwards.
    pub async fn erase_compacted(&self) -> Result<(), BoxError> {
        self.read_barrier()
            .await
            .map_err(|rejection| rejection.to_string())?;
        self.log().start_new_file().await?;
        let progress = self.log().progress();
        let last_in_old_files = progress.written.load(Ordering::Acquire);

        let compacted = async {
            self.machine().wait_applied(last_in_old_files).await;
            while !Compaction::pending(&self.machine().state())?.is_done() {
                let machine = self.machine().clone();
                if !off_thread::run(move || machine.compact_step()).await?? {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
            Ok::<_, BoxError>(())
        };
        let late =
            "the compaction does not finish, perhaps because a snapshot is being sent; try again";
        tokio::time::timeout(TIMEOUT, compacted)
            .await
            .map_err(|_| late)??;

        let machine = self.machine().clone();
        off_thread::run(move || machine.defragment()).await??;

        let purged = async {
            while progress.old_files.load(Ordering::Acquire) > 0 {
                if self.checkpointed() < last_in_old_files {
                    self.checkpoint().await?;
                } else {
                    self.purge_log(last_in_old_files).await?;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(TIMEOUT, purged)
            .await
            .map_err(|_| "another member still needs the log; try again")?
    }
}
