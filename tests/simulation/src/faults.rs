//! Which fault comes when. They are drawn at writes, so that they meet the controllers at work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;

use crate::{machine, record};

/// The most faults in one run.
const MAX_FAULTS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// The process is killed, and this write is not sent.
    CrashBefore,
    /// The process is killed when this write has committed.
    CrashAfter,
    LostRequest,
    LostResponse,
    /// The process is told that the request failed, and it arrives seconds later.
    LateRequest,
    /// The process hangs until another one leads, and then goes on as if it still led.
    TwoLeaders,
    /// The watches of one resource show nothing for a while, and then all that happened.
    StaleWatch,
    /// The same, but then they expire: the process reads the present state, and never sees what
    /// came between.
    UnseenEvents,
    /// One API server's cache falls behind.
    StaleServer,
    /// The process's connection breaks, and it comes to a server whose cache is older than what it
    /// has seen.
    TimeTravel,
}

use Fault::*;
const OF_WRITES: [Fault; 6] = [
    CrashBefore,
    CrashAfter,
    LostRequest,
    LostResponse,
    LateRequest,
    TwoLeaders,
];
const OF_VIEWS: [Fault; 4] = [StaleWatch, UnseenEvents, StaleServer, TimeTravel];

#[derive(Default)]
struct Plan {
    /// Each run has some kinds only: what takes several faults of one kind would be rare otherwise.
    kinds: Vec<Fault>,
    left: usize,
    /// The resources that were written in this run.
    written: BTreeSet<String>,
    injected: BTreeMap<String, u64>,
    /// When the last fault that lasts will be over.
    over: Duration,
}

static PLAN: LazyLock<Mutex<Plan>> = LazyLock::new(Mutex::default);

/// With `only` that kind, or else with some that the seed chooses.
pub fn begin(only: Option<Fault>) {
    let mut kinds = Vec::from_iter(only);
    while only.is_none() && kinds.len() < 2 {
        kinds = OF_WRITES
            .into_iter()
            .chain(OF_VIEWS)
            .filter(|_| rand::random_bool(0.5))
            .collect();
    }
    *PLAN.lock() = Plan {
        kinds,
        left: MAX_FAULTS,
        ..Plan::default()
    };
}

/// No more are drawn.
pub fn end() {
    PLAN.lock().left = 0;
}

/// How many there were of each kind.
pub fn injected() -> BTreeMap<String, u64> {
    PLAN.lock().injected.clone()
}

/// A time, this many seconds from now, before which the run is not expected to settle.
pub fn lasting(seconds: std::ops::Range<u64>) -> Duration {
    let until = machine::now()
        + Duration::from_millis(rand::random_range(seconds.start * 1000..seconds.end * 1000));
    let mut plan = PLAN.lock();
    plan.over = plan.over.max(until);
    until
}

pub fn over() -> Duration {
    PLAN.lock().over
}

/// For a write of a component.
pub fn at_write(resource: &str) -> Option<Fault> {
    let aimed_at = crate::bugs::PLANTED
        .get()
        .and_then(|bug| bug.needs_faults_at());
    draw(
        resource,
        aimed_at.map_or(
            0.12,
            |aimed_at| if aimed_at == resource { 0.5 } else { 0.0 },
        ),
        |_| true,
    )
}

/// For a write of the user, which is never lost, but may go unseen.
pub fn at_users_write(resource: &str) -> Option<Fault> {
    draw(resource, 0.25, |fault| OF_VIEWS.contains(fault))
}

fn draw(resource: &str, chance: f64, fits: fn(&Fault) -> bool) -> Option<Fault> {
    let mut plan = PLAN.lock();
    plan.written.insert(resource.to_owned());
    if plan.left == 0 || !rand::random_bool(chance) {
        return None;
    }
    let fault = plan
        .kinds
        .iter()
        .copied()
        .filter(fits)
        .choose(&mut rand::rng())?;
    plan.left -= 1;
    *plan.injected.entry(format!("{fault:?}")).or_default() += 1;
    record::trace(|| format!("FAULT {fault:?} at a write to {resource}"));
    Some(fault)
}

/// The resource whose watches are to be disturbed: the one that is being written, or another one in
/// use.
pub fn victim(written: &str) -> String {
    let other = PLAN.lock().written.iter().choose(&mut rand::rng()).cloned();
    other
        .filter(|_| rand::random_bool(0.5))
        .unwrap_or_else(|| written.to_owned())
}
