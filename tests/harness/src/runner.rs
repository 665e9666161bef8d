//! Runs scenarios, side by side where they may, and tells how each went.

use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use super::{Result, catching};

/// So many scenarios use the shared world at the same time: they mostly wait.
const SIDE_BY_SIDE: usize = 4;

/// One end-to-end test.
pub struct Scenario<World> {
    pub name: &'static str,
    pub is_slow: bool,
    run: Run<World>,
}

enum Run<World> {
    Beside(fn(&World) -> Result<()>),
    Alone(fn(&mut World) -> Result<()>),
    Apart(fn() -> Result<()>),
}

impl<World> Scenario<World> {
    /// Leaves the shared world as it is for others, and so runs beside them.
    pub const fn beside(name: &'static str, run: fn(&World) -> Result<()>) -> Self {
        Self {
            name,
            is_slow: false,
            run: Run::Beside(run),
        }
    }

    /// Disturbs the shared world, and so runs when all that stand before it have ended, and before
    /// all that follow.
    pub const fn alone(name: &'static str, run: fn(&mut World) -> Result<()>) -> Self {
        Self {
            name,
            is_slow: false,
            run: Run::Alone(run),
        }
    }

    /// Makes a world of its own, and so runs beside whatever happens in the shared one.
    pub const fn apart(name: &'static str, run: fn() -> Result<()>) -> Self {
        Self {
            name,
            is_slow: false,
            run: Run::Apart(run),
        }
    }

    /// A repetition, a search for a planted bug or a slow variant of another scenario, which is
    /// left to `deploy/test all`.
    pub const fn slow(self) -> Self {
        Self {
            is_slow: true,
            ..self
        }
    }

    pub fn runs_apart(&self) -> bool {
        matches!(self.run, Run::Apart(_))
    }

    pub fn runs_alone(&self) -> bool {
        matches!(self.run, Run::Alone(_))
    }
}

/// Whether a word selects one of these names. A word that is no whole name is a part of names.
pub fn is_named(names: &[&str], name: &str, word: &str) -> bool {
    name == word || (name.contains(word) && !names.contains(&word))
}

/// Runs the scenarios that the words name (all, without words), and prints the sum in one line.
/// Those that make their own worlds come last, one at a time: `deploy/test` runs them side by side,
/// each in a sandbox.
pub fn run_all<World: Sync>(
    world: &mut World,
    scenarios: Vec<Scenario<World>>,
    words: &[String],
    on_failure: impl Fn(&World) -> String + Sync,
) -> ExitCode {
    let (start, all) = (Instant::now(), scenarios.len());
    let names: Vec<&str> = scenarios.iter().map(|scenario| scenario.name).collect();
    let is_wanted = |scenario: &Scenario<World>| {
        words.is_empty()
            || words
                .iter()
                .any(|word| is_named(&names, scenario.name, word))
    };
    let (apart, shared): (Vec<_>, Vec<_>) = scenarios
        .into_iter()
        .filter(is_wanted)
        .partition(Scenario::runs_apart);
    let sum = Sum::default();
    for step in shared.chunk_by(|one, next| !one.runs_alone() && !next.runs_alone()) {
        if let [
            Scenario {
                name,
                run: Run::Alone(run),
                ..
            },
        ] = step
        {
            let outcome = Outcome::of(|| run(world));
            sum.add(name, outcome, || on_failure(world));
        } else {
            side_by_side(SIDE_BY_SIDE, step, |scenario| {
                if let Run::Beside(run) = scenario.run {
                    sum.add(scenario.name, Outcome::of(|| run(world)), || {
                        on_failure(world)
                    });
                }
            });
        }
    }
    for scenario in apart {
        if let Run::Apart(run) = scenario.run {
            sum.add(scenario.name, Outcome::of(run), String::new);
        }
    }
    let (passed, failed) = (sum.passed.into_inner(), sum.failed.into_inner());
    println!(
        "{passed} passed, {failed} failed, {} skipped, in {:.0} s",
        all - passed - failed,
        start.elapsed().as_secs_f32()
    );
    if failed == 0 && passed > 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Each of the threads takes the next item that nobody has begun. The results are in no order.
pub fn side_by_side<Item: Sync, Done: Send>(
    threads: usize,
    items: &[Item],
    work: impl Fn(&Item) -> Done + Sync,
) -> Vec<Done> {
    let next = AtomicUsize::new(0);
    let take_turns = || {
        std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)))
            .map(&work)
            .collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(take_turns)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("the work catches its panics"))
            .collect()
    })
}

struct Outcome {
    result: Result<()>,
    seconds: f32,
}

impl Outcome {
    fn of(run: impl FnOnce() -> Result<()>) -> Self {
        let start = Instant::now();
        let result = catching(run);
        Self {
            result,
            seconds: start.elapsed().as_secs_f32(),
        }
    }
}

#[derive(Default)]
struct Sum {
    passed: AtomicUsize,
    failed: AtomicUsize,
}

impl Sum {
    /// Counts an outcome and prints all that there is to say of it in one piece.
    fn add(&self, name: &str, outcome: Outcome, report: impl FnOnce() -> String) {
        let seconds = outcome.seconds;
        match outcome.result {
            Ok(()) => {
                self.passed.fetch_add(1, Ordering::Relaxed);
                println!("PASS {name} ({seconds:.1} s)");
            }
            Err(error) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
                println!("FAIL {name} ({seconds:.1} s): {error}\n{}", report());
            }
        }
    }
}
