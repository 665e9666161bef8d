//! How often each actor was restarted: in `/metrics`, and in the file that `keelson status` reads.
//!
//! The counters belong to the process as a whole, because informers and connections start loops
//! without knowing its frame.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde::{Deserialize, Serialize};

use crate::metrics::Metrics;

/// The environment variable that names a file, which the process writes whenever an actor is
/// restarted. A file can be read without credentials, and also of a process that no longer
/// responds.
pub const ACTORS_FILE: &str = "KEELSON_ACTORS_FILE";
/// Restarts are counted by name for this many actors, and for the rest as "others". Each pod has an
/// actor, and pods come and go.
const MAX_ACTORS: usize = 512;
/// The recorded cause of a restart is cut to this many characters.
const MAX_CAUSE_CHARS: usize = 300;

/// The metric that counts restarts by actor and cause.
static RESTARTS: LazyLock<Family<[(&str, String); 2], Counter>> = LazyLock::new(Family::default);
/// The file given to [`report_to`], which takes precedence over [`ACTORS_FILE`].
static OWN_FILE: OnceLock<PathBuf> = OnceLock::new();
static ACTORS: Mutex<BTreeMap<String, ActorStatus>> = Mutex::new(BTreeMap::new());

/// The restart statistics of all actors with one name.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct ActorStatus {
    /// How many loops of this name run.
    pub loops: u32,
    pub restarts: u64,
    pub last_cause: String,
}

/// Reads the restart statistics from an [`ACTORS_FILE`], by actor name. A missing file gives an
/// empty map.
pub fn read_actors(file: &Path) -> BTreeMap<String, ActorStatus> {
    std::fs::read(file)
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default()
}

/// Makes this process write its restart statistics to `file`. The supervisor uses it, since it has
/// no [`Process`](crate::Process) and no parent that sets [`ACTORS_FILE`].
pub fn report_to(file: PathBuf) -> std::io::Result<()> {
    let _ = OWN_FILE.set(file);
    super::faults::listen()
}

/// Adds the counter of restarts to the process's metrics.
pub(super) fn register(metrics: &Metrics) {
    let help = "Number of restarts of supervised actors, by cause: panic, error or stuck";
    metrics.register("role_restarts", help, RESTARTS.clone());
}

/// Records a restart in the metric, and in the file that `keelson status` reads.
pub(super) fn count_restart(name: &str, kind: &str, cause: &str) {
    RESTARTS
        .get_or_create(&[("role", name.to_owned()), ("cause", kind.to_owned())])
        .inc();
    let mut actors = ACTORS.lock();
    let name = if actors.len() < MAX_ACTORS || actors.contains_key(name) {
        name
    } else {
        "others"
    };
    let actor = actors.entry(name.to_owned()).or_default();
    actor.restarts += 1;
    actor.last_cause = cause.chars().take(MAX_CAUSE_CHARS).collect();
    let file = OWN_FILE
        .get()
        .cloned()
        .or_else(|| std::env::var_os(ACTORS_FILE).map(PathBuf::from));
    let Some(file) = file else { return };
    let json = serde_json::to_vec(&*actors).expect("names and numbers are always JSON");
    if let Err(error) = keelson_files::Volatile.write(&file, &json, 0o644) {
        tracing::warn!(%error, file = %file.display(), "`keelson status` will not show that an actor was restarted");
    }
}

/// Counts a loop as running until it is dropped.
pub(super) struct Running(String);

impl Running {
    pub fn new(name: &str) -> Self {
        ACTORS.lock().entry(name.to_owned()).or_default().loops += 1;
        Self(name.to_owned())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut actors = ACTORS.lock();
        let Some(actor) = actors.get_mut(&self.0) else {
            return;
        };
        actor.loops -= 1;
        if (actor.loops, actor.restarts) == (0, 0) {
            actors.remove(&self.0);
        }
    }
}

/// Extracts the message from a panic's payload.
pub(super) fn message_of(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "without a message".to_owned()
    }
}
