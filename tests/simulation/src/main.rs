//! The real controllers and scheduler against two real API servers, in one thread, from a seed.
//!
//! | Simulated | Where |
//! |---|---|
//! | Time and chance | [`machine`] |
//! | The store | [`store`] |
//! | The network, and the life and death of processes | [`network`], [`faults`] |
//! | Nodes | [`nodes`] |
//! | The user | [`scenarios`] |
//!
//! A seed chooses a scenario and its faults. [`invariants`] are checked after every write, and at
//! the end the cluster must settle in the state ([`outcome`]) that the same scenario has without
//! faults. [`bugs`] can be planted. With the same binary, a seed always gives the same run.

mod bugs;
mod faults;
mod invariants;
mod machine;
mod network;
mod nodes;
mod objects;
mod outcome;
mod record;
mod scenarios;
mod servers;
mod store;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Parser;

use scenarios::Scenario;

/// The limit on simulated time for one run. It allows for the controllers' longest waits, which are
/// five minutes.
const TIME_LIMIT: Duration = Duration::from_secs(20 * 60);
/// A cluster in which nothing is written for so long, after its last fault, has settled.
const QUIET: Duration = Duration::from_secs(10);

/// What a run tells the original process. It has no hash map: making one there would change the
/// order in those of later runs.
type Report = (Digest, Vec<String>, Counts);
type Digest = u64;
type Counts = BTreeMap<String, u64>;

/// Runs the controllers and the scheduler under faults, and exits with 1 if a seed fails.
#[derive(Parser)]
#[command(name = "simulate")]
struct Options {
    /// How many seeds to run
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Run only the seeds of this scenario
    #[arg(long, value_parser = scenarios::ALL.map(|(name, _)| name))]
    scenario: Option<String>,
    /// Inject only this kind of fault
    #[arg(long)]
    fault: Option<faults::Fault>,
    /// Plant a bug, and stop at the first seed that shows its symptom
    #[arg(long)]
    bug: Option<bugs::Bug>,
    /// Print every request and every fault
    #[arg(long)]
    trace: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    // Supervision would hide a panic.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        record::violate(panic.to_string());
    }));
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime")
    };
    let failures = actix::System::with_tokio_rt(runtime).block_on(Box::pin(async {
        checked(start_cluster()).await?;
        run_seeds(&options).await
    }));
    match failures {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("simulate: even without faults, {error}");
            ExitCode::from(2)
        }
    }
}

async fn start_cluster() {
    servers::start().await;
    network::start();
    tokio::spawn(nodes::run());
    scenarios::prepare().await;
    settle(|| true).await;
}

/// Returns how many have failed.
async fn run_seeds(options: &Options) -> Result<u64, String> {
    let scenario_of = |seed: u64| scenarios::ALL[(seed % scenarios::ALL.len() as u64) as usize];
    let is_wanted = |seed: &u64| {
        options
            .scenario
            .as_ref()
            .is_none_or(|name| name == scenario_of(*seed).0)
    };
    let (mut undisturbed, mut totals) = (BTreeMap::new(), Counts::new());
    let mut failures = 0;
    for seed in (options.seed..)
        .filter(is_wanted)
        .take(options.seeds as usize)
    {
        let scenario @ (name, _) = scenario_of(seed);
        if !undisturbed.contains_key(name) {
            let (_, summary, _) = run_in_copy(run_undisturbed(scenario))
                .await
                .map_err(|error| format!("{name}: {error}"))?;
            undisturbed.insert(name, summary);
        }
        *totals.entry("seeds".to_owned()).or_default() += 1;
        match run_in_copy(run_seed(options, seed, scenario, &undisturbed[name])).await {
            Ok((digest, _, counts)) => {
                println!("seed {seed} ({name}): ok, digest {digest:016x}");
                for (what, count) in counts {
                    *totals.entry(what).or_default() += count;
                }
            }
            Err(violation) => {
                failures += 1;
                println!(
                    "seed {seed} ({name}): FAILED: {violation}\n    to replay it, add --trace and give --seed {seed} --seeds 1"
                );
                if options
                    .bug
                    .is_some_and(|bug| violation.contains(bug.symptom()))
                {
                    break;
                }
            }
        }
    }
    println!("{failures} failed; {totals:?}");
    Ok(failures)
}

async fn run_in_copy(run: impl Future<Output = Result<Report, String>>) -> Result<Report, String> {
    let report =
        machine::in_copy(async { serde_json::to_string(&run.await).expect("it is plain data") })
            .await?;
    serde_json::from_str(&report).map_err(|error| error.to_string())?
}

async fn run_undisturbed((_, scenario): Scenario) -> Result<Report, String> {
    checked(scenario()).await?;
    checked(settle(|| machine::now() > store::last_change() + 6 * QUIET)).await?;
    Ok((
        record::digest(),
        store::read(outcome::summary),
        Counts::new(),
    ))
}

async fn run_seed(
    options: &Options,
    seed: u64,
    (_, scenario): Scenario,
    expected: &[String],
) -> Result<Report, String> {
    record::IS_TRACING.store(options.trace, Ordering::Relaxed);
    options.bug.inspect(|bug| {
        bugs::PLANTED
            .set(*bug)
            .expect("one is planted, in a copy of its own")
    });
    machine::reseed(seed);
    faults::begin(options.fault);
    let (began, revision) = (machine::now(), store::revision());
    checked(scenario()).await?;
    faults::end();
    *scenarios::AWAITED.lock() = "the cluster settles as without faults";
    let settled = checked(settle(|| store::read(outcome::summary) == expected)).await;
    settled.map_err(|violation| {
        violation + &outcome::difference(expected, &store::read(outcome::summary))
    })?;
    let mut counts = faults::injected();
    counts.insert("writes".to_owned(), (store::revision() - revision) as u64);
    counts.insert(
        "simulated seconds".to_owned(),
        (machine::now() - began).as_secs(),
    );
    Ok((record::digest(), Vec::new(), counts))
}

/// Fails with the first violation, or at the time limit.
async fn checked(work: impl Future<Output = ()>) -> Result<(), String> {
    tokio::select! {
        biased;
        violation = record::violation() => Err(violation),
        () = work => Ok(()),
        () = tokio::time::sleep(TIME_LIMIT) => Err(format!("it never happens that {}", scenarios::AWAITED.lock())),
    }
}

async fn settle(is_as_expected: impl Fn() -> bool) {
    while machine::now() < store::last_change().max(faults::over()) + QUIET || !is_as_expected() {
        tokio::time::sleep(QUIET / 2).await;
    }
}
