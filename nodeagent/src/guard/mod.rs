//! The guard: a process that renews the node's lease, and kills the fenced pods while it has none.
//!
//! It is a process of its own so that pods outlive a restart of the agent, and not a hang. It runs
//! only while there are [`Orders`]. Killing, renewing and reading files each have a thread, and it
//! logs nothing: a disk that hangs must delay neither of the first two.

pub mod exchange;
mod renewal;
pub mod watchdog;

use std::fs::File;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use exchange::{Exchange, Orders, Report};
use keelson_fencing::holder::{Holder, Watchdog};
use keelson_process::BoxError;
use nodeagent_volumes::kernel::boot_time;
use parking_lot::Mutex;
use renewal::State;
use watchdog::Device;

/// The first argument with which the agent's binary is the guard. The second is the directory of
/// the [`Exchange`].
pub const ARGUMENT: &str = "fencing-guard";
const PERIOD: Duration = Duration::from_millis(200);

pub fn if_asked() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let directory = arguments
        .next()
        .filter(|first| first == ARGUMENT)
        .and(arguments.next())?;
    Some(match run(Path::new(&directory)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{ARGUMENT}: {error}");
            ExitCode::FAILURE
        }
    })
}

fn run(directory: &Path) -> Result<(), BoxError> {
    let exchange = Exchange::new(directory);
    let Some(orders) = exchange.read::<Orders>()? else {
        return Ok(());
    };
    // Until its handler is installed, SIGTERM would end the guard with the watchdog armed.
    // `keelson down` repeats the signal.
    // SAFETY: the call takes two integers, and installs no handler.
    unsafe { libc::signal(libc::SIGTERM, libc::SIG_IGN) };
    keelson_files::overwrite(orders.settings.cgroup.join("cgroup.procs"), "0")?;
    let lock = File::open(directory)?;
    lock.try_lock().map_err(|_| "another guard runs")?;
    // A page that has been used must not have to come from a disk again. Without CAP_IPC_LOCK this
    // fails, and the guard does without.
    // SAFETY: the call takes an integer.
    unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    let report = exchange.read::<Report>().ok().flatten().unwrap_or_default();
    let state = Arc::new(Mutex::new(State::new(orders, Holder::resume(report.lease))));
    let report = Arc::new(Mutex::new(report));
    let (own_state, own_report) = (state.clone(), report.clone());
    let enforcer = std::thread::spawn(move || enforce(&own_state, &own_report));
    let own_state = state.clone();
    let renewer = std::thread::spawn(move || renewal::run(&own_state));
    loop {
        std::thread::sleep(PERIOD);
        let (has_ended, report) = (enforcer.is_finished(), report.lock().clone());
        // If the files fail, the agent sees no lease and stops the pods. Until it does, they need
        // the guard.
        let _ = exchange.write(&report);
        match exchange.read::<Orders>() {
            Ok(Some(orders)) => state.lock().orders = orders,
            Ok(None) => state.lock().is_ending = true,
            Err(_) => {}
        }
        if has_ended {
            return Ok(());
        }
        if renewer.is_finished() {
            return renewer.join().map_err(|_| "the renewals have failed")?;
        }
    }
}

/// Kills and reports until the guard is to end, and none of its pods has a process.
fn enforce(state: &Mutex<State>, report: &Mutex<Report>) {
    let mut watchdog = report.lock().watchdog;
    let mut device = Device::left_in(watchdog);
    let mut has_rehearsed = false;
    loop {
        // The clock is read first: a pause after that must not make a renewed lease look expired.
        let now = boot_time();
        let (orders, mut lease, mut errors, is_ending) = {
            let state = state.lock();
            (
                state.orders.clone(),
                state.holder.lease,
                state.errors.clone(),
                state.is_ending,
            )
        };
        let is_done = is_ending && !orders.pods.values().any(|pod| pod.has_processes());
        watchdog = watchdog.next(orders.wants_watchdog() && !is_done, lease.held(now));
        let outcome = device.apply(watchdog, orders.settings.watchdog.as_deref());
        if let Err(error) = outcome {
            // The cluster would detach these pods' disks early, and nothing would reset the
            // machine.
            lease.until = Duration::ZERO;
            errors.insert("the watchdog".to_owned(), error.to_string());
            if watchdog != Watchdog::Starved {
                watchdog = Watchdog::Disarmed;
            }
        }
        orders.kill_uncovered(lease, now);
        // Signal 0 does nothing, but brings the code that kills into memory.
        has_rehearsed = has_rehearsed || orders.pods.values().any(|pod| pod.signal(0));
        let guarded = orders
            .pods
            .into_iter()
            .map(|(uid, pod)| (uid, pod.lease))
            .collect();
        *report.lock() = Report {
            at: now,
            lease,
            watchdog,
            guarded,
            errors,
        };
        if is_done {
            return;
        }
        std::thread::sleep(PERIOD);
    }
}
