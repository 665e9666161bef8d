//! Where tests put their files.

use std::path::PathBuf;

use super::Result;

/// Names the directory that `deploy/test` keeps if the test fails.
pub const LOGS_VARIABLE: &str = "KEELSON_TEST_LOGS";

pub fn kept_logs() -> Option<PathBuf> {
    std::env::var_os(LOGS_VARIABLE).map(PathBuf::from)
}

/// Its path is short, since sockets lie below it.
pub fn scratch_directory() -> Result<tempfile::TempDir> {
    Ok(tempfile::Builder::new()
        .prefix("e")
        .rand_bytes(4)
        .tempdir()?)
}
