//! The two installations of containerd and runc that tests run on. A test finds its own through
//! `PATH`.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// `deploy/test` names the directory with containerd 2 and a current runc in this variable, if it
/// has one.
const DIRECTORY_VARIABLE: &str = "CONTAINERD_2";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Runtime {
    /// Whatever the machine has installed.
    Own,
    Containerd2,
}

pub fn containerd_2() -> Option<OsString> {
    env::var_os(DIRECTORY_VARIABLE).filter(|directory| !directory.is_empty())
}

impl Runtime {
    pub fn search_path(self) -> OsString {
        let first = containerd_2().filter(|_| self == Self::Containerd2);
        Vec::from_iter(first.into_iter().chain(env::var_os("PATH"))).join(":".as_ref())
    }

    /// Returns the folder for the logs of a test, which may run on both.
    pub fn logs(self, all_logs: &Path, name: &str) -> PathBuf {
        match self {
            Self::Own => all_logs.join(name),
            Self::Containerd2 => all_logs.join(format!("{name}-on-containerd-2")),
        }
    }
}
