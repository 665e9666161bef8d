//! Which tests run, and which get a second try. Pure.

use keelson_chaos::quick::RUNS;
use keelson_harness::{Result, Scenario, is_named, is_timeout};

use super::job::Job;
use super::nextest::UnitTest;
use super::report::{Outcome, Verdict};
use crate::scenarios::{self, World};

/// More waits than this do not run out by chance.
const MAX_SECOND_TRIES: usize = 3;
/// The component tests that run containers.
const RUNTIME_TESTS: &str = "--filterset=binary_id(nodeagent::agent) & not test(/^ways::/)";
/// The subset of [`RUNTIME_TESTS`] that fits into the minute of the default run.
const QUICK_RUNTIME_TESTS: &str =
    "--filterset=binary_id(nodeagent::agent) & test(/^(pinning|restarts|runtime)::/)";

#[derive(PartialEq)]
pub enum Selection<'a> {
    /// Only the unit and component tests of the default.
    Quick,
    Default,
    All,
    Named(&'a [String]),
}

impl<'a> Selection<'a> {
    pub fn of(words: &'a [String]) -> Self {
        match words {
            [] => Self::Default,
            [only] if only == "all" => Self::All,
            [only] if only == "quick" => Self::Quick,
            names => Self::Named(names),
        }
    }

    /// Whether each word is the whole name of a scenario, which selects nothing else.
    pub fn has_only_scenarios(&self) -> bool {
        let names = Vec::from_iter(
            scenarios::all()
                .into_iter()
                .chain(scenarios::long())
                .map(|it| it.name),
        );
        matches!(self, Self::Named(words) if words.iter().all(|word| names.contains(&word.as_str())))
    }
}

#[derive(Debug)]
pub struct Plan {
    /// The option by which nextest selects its tests, if it has any to run.
    pub nextest: Option<String>,
    pub chaos: Vec<Job>,
    pub scenarios: Vec<Job>,
    pub long: Vec<Job>,
    /// The same as `nextest` and `scenarios`, for containerd 2.
    pub nextest_on_containerd_2: Option<&'static str>,
    pub scenarios_on_containerd_2: Vec<Job>,
}

impl Plan {
    pub fn new(selection: &Selection, unit_tests: &[UnitTest]) -> Result<Self> {
        let scenarios = scenarios::all();
        // Docker cannot be reached from a sandbox.
        let long: Vec<&str> = scenarios::long()
            .iter()
            .map(|it| it.name)
            .filter(|name| *name != "compose")
            .collect();
        let mut names: Vec<&str> = scenarios
            .iter()
            .map(|it| it.name)
            .chain(RUNS.map(|(name, _)| name))
            .collect();
        names.extend(
            unit_tests
                .iter()
                .flat_map(|test| [test.name.as_str(), &test.package]),
        );

        let words = if let Selection::Named(words) = selection {
            *words
        } else {
            &[]
        };
        let (long, words): (Vec<Job>, Vec<&String>) = (
            long.iter()
                .filter(|name| words.iter().any(|word| word == *name))
                .map(|name| Job::Long(name))
                .collect(),
            words
                .iter()
                .filter(|word| !long.contains(&word.as_str()))
                .collect(),
        );
        if let Some(word) = words
            .iter()
            .find(|word| !names.iter().any(|name| name.contains(word.as_str())))
        {
            return Err(format!(
                "no test, crate or scenario has {word:?} in its name: see tests/README.md"
            )
            .into());
        }
        let is_wanted = |name: &str, is_slow: bool| match selection {
            Selection::Quick => false,
            Selection::Default => !is_slow,
            Selection::All => true,
            Selection::Named(_) => words.iter().any(|word| is_named(&names, name, word)),
        };
        let nextest = match selection {
            Selection::Quick | Selection::Default => Some("--profile=ci".to_owned()),
            Selection::All => Some("--profile=default".to_owned()),
            Selection::Named(_) => filterset(&words, &names, unit_tests),
        };
        let chaos = RUNS
            .into_iter()
            .filter(|(name, flags)| is_wanted(name, flags.contains("--plant")));
        Ok(Self {
            nextest,
            chaos: chaos
                .map(|(name, flags)| Job::Chaos { name, flags })
                .collect(),
            scenarios: jobs(scenarios.iter().filter(|it| is_wanted(it.name, it.is_slow))),
            long,
            nextest_on_containerd_2: None,
            scenarios_on_containerd_2: Vec::new(),
        })
    }

    /// Divides the tests between the machine's containerd and containerd 2. The default has a
    /// minute for the latter. `all` runs every scenario on it, and repeats only those of the
    /// runtime on the machine's.
    pub fn add_containerd_2(&mut self, selection: &Selection) {
        let scenarios = scenarios::all();
        let is_about_containerd = |name: &str| name.contains("containerd");
        match selection {
            Selection::Quick | Selection::Named(_) => {}
            Selection::Default => {
                let chosen = scenarios
                    .iter()
                    .filter(|it| is_about_containerd(it.name) && !it.is_slow);
                self.scenarios_on_containerd_2 = jobs(chosen);
                self.nextest_on_containerd_2 = Some(QUICK_RUNTIME_TESTS);
            }
            Selection::All => {
                let chosen = scenarios
                    .iter()
                    .filter(|it| is_about_containerd(it.name) || it.name.starts_with("pods-"));
                self.scenarios_on_containerd_2 =
                    std::mem::replace(&mut self.scenarios, jobs(chosen));
                self.nextest_on_containerd_2 = Some(RUNTIME_TESTS);
            }
        }
    }
}

fn filterset(words: &[&String], names: &[&str], tests: &[UnitTest]) -> Option<String> {
    let mut terms = Vec::new();
    for word in words {
        let matcher = if names.contains(&word.as_str()) {
            '='
        } else {
            '~'
        };
        if tests
            .iter()
            .any(|test| is_named(names, &test.package, word))
        {
            terms.push(format!("package({matcher}{word})"));
        }
        if tests.iter().any(|test| is_named(names, &test.name, word)) {
            terms.push(format!("test({matcher}{word})"));
        }
    }
    (!terms.is_empty()).then(|| format!("--filterset={}", terms.join(" | ")))
}

/// The shared cluster comes first, since it takes longest.
fn jobs<'a>(scenarios: impl Iterator<Item = &'a Scenario<World>>) -> Vec<Job> {
    let (apart, shared): (Vec<_>, Vec<_>) = scenarios.partition(|scenario| scenario.runs_apart());
    let mut jobs = Vec::new();
    if !shared.is_empty() {
        let mut names = vec!["up"];
        names.extend(shared.iter().map(|scenario| scenario.name).chain(["purge"]));
        names.dedup();
        jobs.push(Job::Scenarios(names));
    }
    jobs.extend(
        apart
            .iter()
            .map(|scenario| Job::Scenarios(vec![scenario.name])),
    );
    jobs
}

/// For each failure its index and the job that runs it alone, provided that all failures are
/// scenarios whose wait ran out. After any other failure the run is red anyway.
pub fn second_tries(outcomes: &[Outcome]) -> Vec<(usize, Job)> {
    let scenarios = scenarios::all();
    let failed = outcomes
        .iter()
        .enumerate()
        .filter(|(_, outcome)| outcome.verdict == Verdict::Failed);
    let tries: Option<Vec<_>> = failed
        .map(|(index, outcome)| {
            let job = jobs(
                scenarios
                    .iter()
                    .filter(|scenario| scenario.name == outcome.name),
            )
            .pop()?;
            is_timeout(&outcome.cause).then_some((index, job))
        })
        .collect();
    tries
        .filter(|tries| tries.len() <= MAX_SECOND_TRIES)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use keelson_harness::{catching, eventually_within};

    use super::*;

    fn plan(words: &str) -> Result<Plan> {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        Plan::new(
            &Selection::of(&words),
            &[UnitTest {
                package: "scheduler".into(),
                name: "tests::a_readme".into(),
            }],
        )
    }

    #[test]
    fn a_whole_name_selects_one_scenario_with_the_cluster_that_it_needs() -> Result<()> {
        let plan = plan("readme tutorial slow-disk")?;
        assert_eq!(
            plan.scenarios,
            [vec!["up", "readme", "purge"], vec!["tutorial"]].map(Job::Scenarios)
        );
        assert_eq!(
            (plan.nextest, plan.chaos, plan.long),
            (None, vec![], vec![Job::Long("slow-disk")])
        );
        Ok(())
    }

    #[test]
    fn a_part_of_a_name_selects_tests_of_any_kind_and_a_misspelling_is_an_error() -> Result<()> {
        let found = plan("readm scheduler")?;
        assert_eq!(
            found.nextest.as_deref(),
            Some("--filterset=test(~readm) | package(=scheduler)")
        );
        assert_eq!(
            found.scenarios,
            [Job::Scenarios(vec![
                "up",
                "readme",
                "readme-trace",
                "purge"
            ])]
        );
        assert!(plan("readme tutoriel").is_err_and(|error| error.to_string().contains("tutoriel")));
        Ok(())
    }

    #[test]
    fn only_whole_names_of_scenarios_do_without_the_unit_tests() {
        for (words, expected) in [
            ("readme slow-disk", true),
            ("readme scheduler", false),
            ("readm", false),
            ("", false),
        ] {
            let words = Vec::from_iter(words.split_whitespace().map(str::to_owned));
            assert_eq!(
                Selection::of(&words).has_only_scenarios(),
                expected,
                "{words:?}"
            );
        }
    }

    #[test]
    fn all_leaves_nothing_out() -> Result<()> {
        let count = |plan: Plan| {
            plan.chaos
                .iter()
                .chain(&plan.scenarios)
                .flat_map(Job::names)
                .count()
        };
        assert_eq!(count(plan("all")?), scenarios::all().len() + RUNS.len());
        assert!(count(plan("")?) < count(plan("all")?));
        assert_eq!(count(plan("quick")?), 0);
        Ok(())
    }

    #[test]
    fn all_runs_every_scenario_on_containerd_2_and_the_default_keeps_its_own() -> Result<()> {
        let (mut all, mut default) = (plan("all")?, plan("")?);
        all.add_containerd_2(&Selection::All);
        default.add_containerd_2(&Selection::Default);
        assert_eq!(all.scenarios_on_containerd_2, plan("all")?.scenarios);
        let on_both = Vec::from_iter(all.scenarios.iter().flat_map(Job::names).copied());
        assert!(on_both.contains(&"pods-endings") && !on_both.contains(&"tutorial"));
        assert_eq!(default.scenarios, plan("")?.scenarios);
        assert!(default.nextest_on_containerd_2.is_some());
        Ok(())
    }

    #[test]
    fn only_a_scenario_whose_wait_ran_out_gets_a_second_try() {
        let wait = || eventually_within(Duration::ZERO, "the pod runs", || Err("pending".into()));
        let failed = |name: &str, result: Result<()>| {
            Outcome::new(
                name,
                1.0,
                result.err().map(|error| error.to_string()).as_deref(),
                "logs".as_ref(),
            )
        };
        let tries = second_tries(&[failed("up", Ok(())), failed("readme", wait())]);
        assert_eq!(tries, [(1, Job::Scenarios(vec!["up", "readme", "purge"]))]);
        for other in [
            failed("tutorial", Err("a write is lost".into())),
            failed("tutorial", catching(|| panic!("{:?}", wait()))),
            failed("tests::a_readme", wait()),
        ] {
            assert_eq!(second_tries(&[failed("readme", wait()), other]), []);
        }
    }
}
