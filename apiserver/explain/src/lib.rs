//! The cluster explains itself: `keelson why`, `network flows`, `plan` and `trace`, with the rights
//! of who asks. The listeners have the routes.
//!
//! `why` and `plan` are plain functions over a [`view::View`] of the watch cache, and run on
//! threads of their own. What only the scheduler, the controllers or a node's agent can decide or
//! see is asked of them (`advisers`, `view::components`).

#![forbid(unsafe_code)]

pub mod advisers;
mod backups;
mod budgets;
mod flows;
mod memory;
mod model;
mod objects;
mod paths;
mod plan;
mod policies;
mod trace;
mod view;
mod why;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use backups::backups;
pub use flows::flows;
pub use plan::plan;
pub use trace::trace;
pub use view::machines::ask_supervisor;
pub use view::servers::for_server as observed;
pub use view::spans::for_server as spans;
pub use why::why;

/// What the handlers share.
#[derive(Default)]
pub struct Explain {
    /// Below it are the span files of this machine's processes.
    traces: Option<PathBuf>,
    pub history: Option<Arc<apiserver_history::History>>,
    pub advisers: Arc<advisers::Advisers>,
}

impl Explain {
    /// `keelson up` gives each process a directory of its name, side by side. Any other
    /// `--trace-dir` is read alone.
    pub fn new(trace_dir: Option<&Path>) -> Explain {
        let shared = |own: &Path| {
            own.parent()
                .filter(|_| own.ends_with("traces/apiserver"))
                .unwrap_or(own)
                .to_owned()
        };
        Explain {
            traces: trace_dir.map(shared),
            ..Explain::default()
        }
    }
}
