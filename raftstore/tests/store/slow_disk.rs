//! The state's database on a disk that takes its writes more slowly than they come.

use std::ops::Bound;
use std::process::Command;

use raftstore::disk::{Batch, SledStorage, Storage as _};

const TEST: &str = "slow_disk::large_batches_do_not_deadlock_while_the_file_shrinks";
/// Set for the copy of the test that runs under strace.
const DELAYED: &str = "RAFTSTORE_TEST_DELAYED";

/// `disk::quiesce` describes the deadlock. It needs a race, so there are many attempts.
#[test]
fn large_batches_do_not_deadlock_while_the_file_shrinks() {
    if std::env::var_os(DELAYED).is_some() {
        return (1_000..1_500).step_by(20).for_each(grow_and_shrink);
    }
    let mut strace = Command::new("strace");
    strace.args(["-f", "--seccomp-bpf", "--trace=sync_file_range,ftruncate"]);
    strace.arg("--inject=sync_file_range:delay_exit=8ms");
    strace
        .arg(std::env::current_exe().expect("this executable"))
        .args(["--exact", TEST]);
    let output = strace
        .env(DELAYED, "1")
        .output()
        .expect("strace is installed");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("ftruncate("),
        "the file never shrank"
    );
}

/// Leaves segments at the end of the file that become free during the last two batches.
fn grow_and_shrink(records: u32) {
    let directory = tempfile::tempdir().expect("a directory");
    let storage = SledStorage::open(directory.path(), 64 << 20).expect("a database");
    let put = |records: u32| {
        let mut batch = Batch::default();
        (0..records).for_each(|key| batch.put(key.to_be_bytes(), vec![0; 2_700]));
        storage.write(batch).expect("written");
    };
    for _ in 0..2 {
        put(records);
        put(records);
        storage.sync().expect("synced");
        let mut batch = Batch::default();
        (0..records).for_each(|key| batch.remove(key.to_be_bytes()));
        storage.write(batch).expect("removed");
        storage.sync().expect("synced");
    }
    put(60);
    storage.sync().expect("synced");
    put(records);
    put(records);
    assert_eq!(
        storage.scan(Bound::Unbounded, Bound::Unbounded).count(),
        records as usize
    );
}
