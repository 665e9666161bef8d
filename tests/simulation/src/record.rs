//! What has happened in this run: its trace, its first violation, and a digest by which a replay is
//! compared.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::machine;

pub static IS_TRACING: AtomicBool = AtomicBool::new(false);
static DIGEST: LazyLock<Mutex<DefaultHasher>> = LazyLock::new(Mutex::default);
static VIOLATION: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(watch::Sender::default);

pub fn trace(line: impl FnOnce() -> String) {
    if IS_TRACING.load(Ordering::Relaxed) {
        println!("{:9.3} {}", machine::now().as_secs_f64(), line());
    }
}

pub fn absorb(what: impl Hash) {
    (machine::now(), what).hash(&mut *DIGEST.lock());
}

pub fn digest() -> u64 {
    DIGEST.lock().finish()
}

/// Ends the run.
pub fn violate(what: String) {
    trace(|| format!("VIOLATION {what}"));
    VIOLATION.send_modify(|first| *first = first.take().or(Some(what)));
}

pub async fn violation() -> String {
    let mut violation = VIOLATION.subscribe();
    let first = violation
        .wait_for(Option::is_some)
        .await
        .expect("the sender is static");
    first.clone().unwrap_or_default()
}
