//! The raftstore process with points to be killed at and bugs to be found: for tests, and for
//! nothing else.

use std::process::ExitCode;

fn main() -> ExitCode {
    raftstore::process()
}

/// The other half of the planted bug `unsynced-state`: the call by which sled writes its pages out
/// does nothing.
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(
    file: libc::c_int,
    offset: i64,
    length: i64,
    flags: libc::c_uint,
) -> libc::c_int {
    if std::env::var_os("RAFTSTORE_BUG").is_some_and(|bug| bug == "unsynced-state") {
        return 0;
    }
    // SAFETY: the system call takes plain numbers.
    unsafe { libc::syscall(libc::SYS_sync_file_range, file, offset, length, flags) as libc::c_int }
}
