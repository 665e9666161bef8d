//! How the machine's memory is shared among the cluster's objects.
//!
//! - The JSON of cached objects has a share, and what exceeds it goes to a scratch file. So the
//!   server starts with whatever the store holds. Large objects have a share of their own, so that
//!   a few Helm releases do not push the pods out.
//! - Every object also takes memory that cannot go to a file: in the indexes of the store and of
//!   this cache, and in the informers of the other components. This footprint is estimated, and the
//!   pipeline rejects writes beyond its share (`pipeline/capacity.rs`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use apiserver_registry::Kind;
use bytes::Bytes;
use tokio::sync::SetOnce;

use super::scratch::{Extent, Scratch};
use super::{Snapshot, machine};

/// An object is large from this length of its JSON on.
pub(super) const LARGE_BYTES: usize = 32 << 10;
/// A shorter JSON stays in memory, because it takes less than the rest of its entry.
const MIN_SPILLED_BYTES: usize = 512;
/// The machine's memory is divided by these numbers for the JSON of small objects, for that of
/// large ones, and for the footprint.
const SMALL_DIVISOR: usize = 8;
const LARGE_DIVISOR: usize = 32;
const FOOTPRINT_DIVISOR: usize = 3;
/// What any object takes in the store's index, in this cache and in the garbage collector's graph.
const OBJECT_OVERHEAD_BYTES: usize = 1024;

/// The accounts of one API server.
pub struct Memory {
    machine_bytes: AtomicUsize,
    /// A flag has set `machine_bytes`, so it is not measured.
    is_fixed: bool,
    /// The JSON in memory, also that of earlier states which events and paged lists still have.
    small_bytes: AtomicUsize,
    large_bytes: AtomicUsize,
    footprint_bytes: AtomicUsize,
    scratch: Scratch,
    /// The last write to the scratch file has failed, and that was logged.
    is_scratch_failing: AtomicBool,
    damage: SetOnce<String>,
}

/// How much memory the cluster's objects take on one server, by estimate. All numbers are bytes.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub used: usize,
    pub limit: usize,
    pub machine: usize,
}

impl Usage {
    pub fn is_full(&self) -> bool {
        self.used >= self.limit
    }
}

impl Memory {
    /// `machine_bytes` takes the place of the memory of the machine and of this process's cgroups.
    pub fn new(scratch_directory: PathBuf, machine_bytes: Option<usize>) -> Arc<Memory> {
        let memory = Memory {
            machine_bytes: machine_bytes.unwrap_or(usize::MAX).into(),
            is_fixed: machine_bytes.is_some(),
            small_bytes: 0.into(),
            large_bytes: 0.into(),
            footprint_bytes: 0.into(),
            scratch: Scratch::new(scratch_directory),
            is_scratch_failing: false.into(),
            damage: SetOnce::new(),
        };
        memory.measure_machine();
        Arc::new(memory)
    }

    /// Reads the machine's memory again, since a virtual machine or a cgroup can be resized while
    /// the server runs.
    pub(super) fn measure_machine(&self) {
        if !self.is_fixed
            && let Some(bytes) = machine::memory_bytes(Path::new("/"))
        {
            self.machine_bytes
                .store(usize::try_from(bytes).unwrap_or(usize::MAX), Relaxed);
        }
    }

    /// JSON beyond its share counts as used too. There is much of it only while the scratch file
    /// cannot be written.
    pub fn usage(&self) -> Usage {
        let machine = self.machine_bytes.load(Relaxed);
        let small_excess = self
            .small_bytes
            .load(Relaxed)
            .saturating_sub(machine / SMALL_DIVISOR);
        let large_excess = self
            .large_bytes
            .load(Relaxed)
            .saturating_sub(machine / LARGE_DIVISOR);
        let used = self.footprint_bytes.load(Relaxed) + small_excess + large_excess;
        Usage {
            used,
            limit: machine / FOOTPRINT_DIVISOR,
            machine,
        }
    }

    /// Accounts for a kind whose snapshot is replaced.
    pub(super) fn replace_footprint(&self, old: usize, new: usize) {
        // One addition, which may wrap, so that no reader sees both footprints or neither.
        self.footprint_bytes
            .fetch_add(new.wrapping_sub(old), Relaxed);
    }

    /// Returns the account for the JSON of an object of this length.
    pub fn account(&self, length: usize) -> &AtomicUsize {
        if length < LARGE_BYTES {
            &self.small_bytes
        } else {
            &self.large_bytes
        }
    }

    /// Writes the JSON to the scratch file if its share of memory is used up. Returns `None` if it
    /// has to stay in memory.
    pub(super) fn spill(&self, json: &[u8]) -> Option<Extent> {
        let divisor = if json.len() < LARGE_BYTES {
            SMALL_DIVISOR
        } else {
            LARGE_DIVISOR
        };
        let has_room = self.account(json.len()).load(Relaxed) + json.len()
            <= self.machine_bytes.load(Relaxed) / divisor;
        if has_room || json.len() < MIN_SPILLED_BYTES {
            return None;
        }
        let written = self.scratch.write(json);
        let was_failing = self.is_scratch_failing.swap(written.is_err(), Relaxed);
        if let Err(error) = &written
            && !was_failing
        {
            tracing::warn!(%error, "objects stay in memory beyond their share; make room on that disk, or set --scratch-dir");
        }
        written.ok()
    }

    /// Reads spilled JSON.
    ///
    /// # Panics
    /// If the disk fails. No reader could go on without the object, and the server then ends to
    /// fill its cache anew.
    pub(crate) fn load(&self, extent: Extent) -> Bytes {
        self.scratch.read(extent).unwrap_or_else(|error| {
            let _ = self.damage.set(error.to_string());
            panic!("a cached object cannot be read: {error}")
        })
    }

    pub(super) fn free(&self, extent: Extent) {
        self.scratch.free(extent);
    }

    /// Resolves with the cause when spilled JSON could not be read.
    pub async fn damaged(&self) -> &str {
        self.damage.wait().await
    }
}

/// Estimates the memory that the objects of a kind take outside their cached JSON.
#[derive(Clone, Copy)]
pub(super) struct Footprint {
    /// The bytes that all processes hold for 100 bytes of JSON.
    percent_of_json: usize,
}

impl Footprint {
    pub fn of(kind: &Kind) -> Footprint {
        // The numbers are rounded from how the components' resident memory grows with 600 objects
        // of a kind.
        let percent_of_json = match (&*kind.group, &*kind.resource) {
            // A component holds such an object only while it uses that very one.
            (group, _) if kind.form.is_some() && group != "gateway.networking.k8s.io" => 0,
            ("", "secrets" | "configmaps" | "events") | ("events.k8s.io", _) => 0,
            // This server holds the schemas that are in use, without their descriptions, and the
            // compressed OpenAPI documents.
            ("apiextensions.k8s.io", _) => 50,
            ("", "pods") => 350,
            // The controllers, the proxy, the gateway and the agent each hold these.
            ("", "services" | "endpoints") | ("discovery.k8s.io", _) => 1000,
            // The controllers hold most other kinds in parsed form.
            _ => 450,
        };
        Footprint { percent_of_json }
    }

    pub fn bytes(self, snapshot: &Snapshot) -> usize {
        snapshot.len() * OBJECT_OVERHEAD_BYTES
            + snapshot.index_bytes
            + snapshot.json_bytes * self.percent_of_json / 100
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::json::Json;

    const MACHINE_BYTES: usize = 32 << 20;

    fn admitted(memory: &Arc<Memory>, length: usize, count: usize) -> Vec<Json> {
        let admit = |number: usize| {
            let mut json = Json::from(Bytes::from(vec![number as u8; length]));
            json.admit(memory);
            json
        };
        (0..count).map(admit).collect()
    }

    #[test]
    fn json_beyond_its_share_leaves_memory_and_reads_the_same() {
        let memory = Memory::new(std::env::temp_dir(), Some(MACHINE_BYTES));
        let (large, small) = (
            admitted(&memory, 256 << 10, 40),
            admitted(&memory, 16 << 10, 300),
        );
        assert_eq!(
            (
                memory.large_bytes.load(Relaxed),
                memory.small_bytes.load(Relaxed)
            ),
            (1 << 20, 4 << 20)
        );
        for (number, json) in large.iter().enumerate().chain(small.iter().enumerate()) {
            assert!(json.bytes() == vec![number as u8; json.length()]);
        }
        assert_eq!(memory.usage().used, 0);
        drop((large, small));
        assert_eq!(
            (
                memory.large_bytes.load(Relaxed),
                memory.small_bytes.load(Relaxed)
            ),
            (0, 0)
        );
    }

    #[test]
    fn without_a_scratch_file_the_excess_counts_against_the_limit() {
        let memory = Memory::new("/nonexistent".into(), Some(MACHINE_BYTES));
        let large = admitted(&memory, 256 << 10, 40);
        assert_eq!(large[39].bytes()[0], 39);
        assert_eq!(memory.usage().used, 9 << 20);
    }

    #[test]
    fn damaged_json_is_not_served_and_ends_the_server() {
        let memory = Memory::new(std::env::temp_dir(), Some(0));
        let spilled = admitted(&memory, 1000, 1);
        assert_eq!(memory.damaged().now_or_never(), None);
        memory.scratch.damage();
        assert!(
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| spilled[0].bytes())).is_err()
        );
        assert!(
            memory
                .damaged()
                .now_or_never()
                .unwrap()
                .contains("other bytes than were written")
        );
    }
}
