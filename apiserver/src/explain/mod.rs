//! The cluster explains itself: what `keelson trace` shows, with the rights of who asks. `doors/keelson.rs` has the routes.

mod parameters;
mod trace;

use std::path::{Path, PathBuf};

pub(crate) use parameters::Parameters;
pub(crate) use trace::trace;

/// What the handlers share.
#[derive(Default)]
pub(crate) struct Explain {
    /// Below it are the span files of this machine's processes.
    traces: Option<PathBuf>,
}

impl Explain {
    /// `keelson up` gives each process a directory of its name, side by side. Any other `--trace-dir` is read alone.
    pub fn new(trace_dir: Option<&Path>) -> Explain {
        let shared = |own: &Path| own.parent().filter(|_| own.ends_with("traces/apiserver")).unwrap_or(own).to_owned();
        Explain { traces: trace_dir.map(shared) }
    }
}
