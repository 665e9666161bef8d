//! All features at once, under an application: the [sequences](super::incarnations) of the store,
//! one level higher.
//!
//! A seed chooses the [`features`], and then for each step one of the [`commands`], one of the
//! [`faults`], or a command during a fault. [`clients`] write to the [`application`] all the time.
//! After each step, the [`checks`] compare what is there with what was promised.

mod application;
mod checks;
mod clients;
mod commands;
mod diagnosis;
mod faults;
mod features;
mod site;

use commands::{COMMANDS, Command};
use diagnosis::Diagnosis;
use faults::{FAULTS, Fault};
use features::Features;
use keelson_harness::{Result, Scenario, catching};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use site::Site;

use super::World;
use super::machines::{seeds, steps};

pub const SCENARIO: Scenario<World> =
    Scenario::apart("an-application-sequence", || run(SHORT_SEED, 3).map(drop)).slow();
pub const LONG: Scenario<World> = Scenario::apart("application-sequences", seeded);

/// It has encryption without NAT, dual stack, a standby, schedules and policies.
const SHORT_SEED: u64 = 5;

struct Step {
    /// A fault, and the number of the machine that it hits.
    fault: Option<(&'static Fault, usize)>,
    command: Option<&'static Command>,
}

impl Step {
    /// Draws until the step has only entries that `ONLY` names, if that is set: parts of names,
    /// with commas between them.
    fn choose(features: &Features, chance: &mut StdRng) -> Result<Step> {
        let only = std::env::var("ONLY").unwrap_or_default();
        let is_wanted = |step: &Step| {
            let mut names = step
                .fault
                .map(|(fault, _)| fault.name)
                .into_iter()
                .chain(step.command.map(|it| it.name));
            names.all(|name| only.split(',').any(|part| name.contains(part)))
        };
        let step = std::iter::repeat_with(|| Step::draw(features, chance))
            .take(10_000)
            .find(is_wanted);
        Ok(step.ok_or("ONLY names nothing that is possible with these features")?)
    }

    fn draw(features: &Features, chance: &mut StdRng) -> Step {
        let possible = Vec::from_iter(
            FAULTS
                .iter()
                .filter(|fault| !(fault.victims)(features).is_empty()),
        );
        let fault = possible
            .choose(chance)
            .filter(|_| chance.random_ratio(3, 5));
        let fault =
            fault.and_then(|fault| Some((*fault, *(fault.victims)(features).choose(chance)?)));
        let possible = Vec::from_iter(
            COMMANDS
                .iter()
                .filter(|command| (command.is_possible)(features, fault.is_some())),
        );
        let command = possible
            .choose(chance)
            .copied()
            .filter(|_| fault.is_none() || chance.random());
        Step { fault, command }
    }

    /// Returns what `why` has made of the fault, if there was one to name.
    fn take(&self, site: &mut Site, chance: &mut StdRng) -> Result<Option<Diagnosis>> {
        let (before, mut diagnosis) = (checks::Before::the_step(site)?, None);
        if let Some((fault, victim)) = self.fault {
            site.victim = Some(victim);
            (fault.begin)(site, victim)?;
            diagnosis = diagnosis::ask_why(site, fault);
        }
        let claim = match self
            .command
            .map(|command| (command.run)(site, chance.random()))
        {
            Some(Err(error)) if self.fault.is_some() => {
                println!(
                    "    the command fails: {}",
                    error.to_string().lines().last().unwrap_or_default()
                );
                None
            }
            outcome => outcome.transpose()?,
        };
        if let Some((fault, victim)) = self.fault {
            (fault.end)(site, victim)?;
            site.victim = None;
        }
        checks::everything_runs(site)?;
        before.nothing_is_lost_or_seen(site, self.fault.is_some())?;
        claim
            .map_or(Ok(()), |claim| claim(site))
            .map_err(|error| format!("the command has succeeded, but: {error}"))?;
        Ok(diagnosis)
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fault = self
            .fault
            .map(|(fault, victim)| format!("{} ({})", fault.name, features::NAMES[victim]));
        let parts = self
            .command
            .map(|command| command.name.to_owned())
            .into_iter()
            .chain(fault);
        formatter.write_str(&Vec::from_iter(parts).join(", during "))
    }
}

fn seeded() -> Result<()> {
    let (steps, mut diagnoses) = (steps()?, Vec::new());
    for seed in seeds("0..3")? {
        diagnoses.extend(
            run(seed, steps).map_err(|error| format!("SEEDS={seed}..{}: {error}", seed + 1))?,
        );
    }
    let count = |is_so: fn(&&Diagnosis) -> bool| diagnoses.iter().filter(is_so).count();
    let (right, misleading) = (count(|it| it.is_right), count(|it| it.has_misled));
    println!(
        "Of {} faults, `why` has named {right}, and misled in {misleading}.",
        diagnoses.len()
    );
    Ok(())
}

/// Returns what `why` has made of the faults.
fn run(seed: u64, steps: usize) -> Result<Vec<Diagnosis>> {
    let mut chance = StdRng::seed_from_u64(seed);
    let features = Features::choose(&mut chance);
    let (mut story, mut diagnoses) = (format!("seed {seed}: {features:?}"), Vec::new());
    println!("{story}");
    let mut site = Site::new(features)?;
    let outcome = catching(|| {
        site.start()?;
        checks::everything_runs(&site)?;
        for number in 1..=steps {
            let step = Step::choose(&site.features, &mut chance)?;
            story += &format!("\n  {number}. {step}");
            println!("  {number}. {step}");
            diagnoses.extend(step.take(&mut site, &mut chance)?);
        }
        Ok(())
    });
    outcome.map_err(|error| format!("{error}\n{story}\n{}", site.report()))?;
    println!("  {} acknowledged rows", site.clients.acknowledged().len());
    Ok(diagnoses)
}
