//! The life of a process: build the actor system, run the component, end in order.

use std::fmt::Display;
use std::future::Future;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::{LocalBoxFuture, TryFutureExt as _};
use tokio::signal::unix::{SignalKind, signal};

use crate::health::Health;
use crate::metrics::Metrics;
use crate::supervision::Arbiters;
use crate::{BoxError, Shutdown, liveness, telemetry};

/// The process exits this long after a shutdown began, even if its component has not finished.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// The handle that a component gets: its name, and the process's shutdown signal, health checks,
/// metrics and actor threads. It is cheap to clone.
#[derive(Clone)]
pub struct Process {
    pub name: &'static str,
    pub version: &'static str,
    pub shutdown: Shutdown,
    pub health: Health,
    pub metrics: Metrics,
    pub(crate) arbiters: Arbiters,
}

impl Process {
    /// Creates a `Process` inside a running actix system, which lets tests host several components
    /// in one. Call it on a thread of that system.
    pub fn within_system(name: &'static str, shutdown: Shutdown) -> Self {
        Self::with_arbiters(name, shutdown, Arbiters::start)
    }

    /// Creates a `Process` whose actors run on the calling thread. It is internal, for
    /// `tests/simulation`.
    pub fn on_this_thread(name: &'static str, shutdown: Shutdown) -> Self {
        Self::with_arbiters(name, shutdown, |_| Arbiters::of_this_thread())
    }

    fn with_arbiters(
        name: &'static str,
        shutdown: Shutdown,
        arbiters: fn(&Metrics) -> Arbiters,
    ) -> Self {
        let metrics = Metrics::new(name);
        Self {
            name,
            version: crate::VERSION,
            shutdown,
            health: Health::new(metrics.clone()),
            arbiters: arbiters(&metrics),
            metrics,
        }
    }
}

/// Runs a component to its end: `main` calls this and nothing else.
///
/// SIGTERM and SIGINT begin the shutdown; a second one ends the process at once. Exit code 0 after
/// a shutdown that was asked for, 1 after an error or a failed supervision.
pub fn main<Run, Ending, Failure>(
    name: &'static str,
    telemetry: &telemetry::Options,
    run: Run,
) -> ExitCode
where
    Run: FnOnce(Process) -> Ending,
    Ending: Future<Output = Result<(), Failure>>,
    Failure: Into<BoxError>,
{
    run_component(
        name,
        telemetry,
        Box::new(|process| Box::pin(run(process).map_err(Into::into))),
    )
}

type Component<'a> = LocalBoxFuture<'a, Result<(), BoxError>>;

fn run_component<'a>(
    name: &'static str,
    telemetry: &telemetry::Options,
    run: Box<dyn FnOnce(Process) -> Component<'a> + 'a>,
) -> ExitCode {
    use_small_pages();
    keelson_tls::provider();
    let system = actix::System::with_tokio_rt(runtime);
    system.block_on(async {
        let telemetry = match telemetry::start(name, telemetry) {
            Ok(telemetry) => telemetry,
            Err(error) => {
                eprintln!("{name}: cannot start telemetry: {error}");
                return ExitCode::FAILURE;
            }
        };
        report_liveness().await;
        let process = Process::within_system(name, Shutdown::new());
        let outcome = match listen_for_signals(&process.shutdown) {
            Ok(()) => run_with_shutdown_deadline(run(process.clone()), &process.shutdown).await,
            Err(error) => Err(error),
        };
        let code = match (outcome, process.shutdown.failure()) {
            (Err(error), _) => {
                tracing::error!(error = %Causes(error.as_ref()), "{name} failed");
                ExitCode::FAILURE
            }
            (Ok(()), Some(cause)) => {
                tracing::error!(cause, "{name} gave up");
                ExitCode::FAILURE
            }
            (Ok(()), None) => ExitCode::SUCCESS,
        };
        telemetry.finish();
        code
    })
}

/// Turns off transparent huge pages for this process. Caches and databases touch their buffers
/// sparsely, and each touch would keep two megabytes resident.
fn use_small_pages() {
    // SAFETY: the call takes plain numbers and concerns this process alone. If the kernel refuses,
    // memory is larger.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

/// Builds the multi-thread runtime, with one worker for every two cores and at most eight. The
/// control plane's processes share the machine, and fewer workers wake each other less often.
fn runtime() -> tokio::runtime::Runtime {
    // Tests ask for the threads of a larger machine, on which one that blocks does not stop the
    // others.
    let pretended = std::env::var("KEELSON_TEST_CORES")
        .ok()
        .and_then(|cores| cores.parse().ok());
    let cores = pretended.or_else(|| std::thread::available_parallelism().ok());
    let workers = cores.map_or(1, |cores| (cores.get() / 2).clamp(1, 8));
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .max_blocking_threads(64)
        .enable_all()
        .build()
        .expect("the kernel gives a process its first threads")
}

/// Starts a task that begins the shutdown at the first SIGTERM or SIGINT, and exits at the second.
fn listen_for_signals(shutdown: &Shutdown) -> Result<(), BoxError> {
    crate::supervision::faults::listen()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let shutdown = shutdown.clone();
    crate::supervision::vital::spawn("signals", async move {
        for times in 0.. {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            if times > 0 {
                std::process::exit(130);
            }
            tracing::info!("asked to stop");
            shutdown.begin();
        }
    });
    Ok(())
}

/// Awaits the component's result, but gives up once a shutdown has lasted for the grace period.
async fn run_with_shutdown_deadline(
    run: Component<'_>,
    shutdown: &Shutdown,
) -> Result<(), BoxError> {
    let late = async {
        shutdown.begun().await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        outcome = run => outcome,
        () = late => {
            tracing::warn!(grace_seconds = SHUTDOWN_GRACE.as_secs(), "did not end in time, leaving");
            Ok(())
        }
    }
}

/// Starts monitoring the worker threads, and serves the supervisor's liveness socket if there is
/// one. The socket has its own task on the main thread, because the component's future would poll
/// it at each of its own wake-ups.
async fn report_liveness() {
    liveness::watch_workers();
    if let Some(socket) = std::env::var_os(liveness::SOCKET) {
        tokio::task::spawn_local(async move {
            crate::supervised!("liveness", liveness::serve(socket.as_ref())).await
        });
        // The socket is open before the component can block this thread.
        tokio::task::yield_now().await;
    }
}

/// Displays an error and its chain of sources on one line.
struct Causes<'a>(&'a (dyn std::error::Error + 'static));

impl Display for Causes<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.0)?;
        let mut said = self.0.to_string();
        let mut cause = self.0.source();
        while let Some(error) = cause {
            let text = error.to_string();
            // Many errors already repeat their source.
            if !said.contains(&text) {
                write!(formatter, ": {text}")?;
            }
            said = text;
            cause = error.source();
        }
        Ok(())
    }
}
