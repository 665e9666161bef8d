//! Finds the next step of each record, says what keeps a certificate from coming, and starts the
//! jobs whose turn it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::job::{Job, Shared};
use super::needs::{Destination, Needs, Problems};
use super::order::Ordering;
use super::record::Record;
use super::renewal::Renewals;
use super::requests::Proof;
use super::schedule::{self, Step, Target, Usage};
use super::settings::Settings;
use super::tasks::Tasks;
use super::time::{self, Time};
use super::work::Work;

pub struct Round<'a> {
    pub settings: &'a Arc<Settings>,
    pub shared: &'a Arc<Shared>,
    pub tasks: &'a mut Tasks,
    pub renewals: &'a Renewals,
    pub problems: Problems,
    pub now: Time,
    /// The time of the next round. It is at most an hour away, because a timer does not notice when
    /// the clock is set.
    pub next: Time,
}

/// A record, stored or new, with a step that can be taken now.
struct Ready<'a> {
    name: &'a str,
    record: Record,
    destinations: &'a [Destination<'a>],
    step: Step,
    has_spent_proofs: bool,
}

impl Round<'_> {
    pub fn run(&mut self, needs: &Needs<'_>, is_port_80_open: bool) {
        let (shared, mut usage, mut ready) = (self.shared, Usage::default(), Vec::new());
        let mut records = shared.records.lock();
        let unwanted: Vec<String> = records
            .keys()
            .filter(|name| !needs.contains_key(*name))
            .cloned()
            .collect();
        for (name, record) in records.iter() {
            usage.add(
                record,
                self.tasks.running(name) == Some(Step::Order),
                self.now,
            );
        }
        for (name, destinations) in needs {
            let Some(record) = records
                .get(name)
                .cloned()
                .or_else(|| destinations.first().map(new_record))
            else {
                continue;
            };
            ready.extend(self.examine(name, record, Some(destinations), is_port_80_open));
        }
        for name in &unwanted {
            ready.extend(self.examine(name, records[name].clone(), None, is_port_80_open));
        }

        // The namespace that has waited longest goes first, and in a namespace what has failed
        // least.
        let failures = |record: &Record| record.failure.as_ref().map_or(0, |failure| failure.count);
        ready.sort_by_key(|it| {
            (
                self.tasks.last_turn(&it.record.namespace),
                failures(&it.record),
                it.step,
            )
        });
        let mut slots = self.tasks.slots();
        for ready in schedule::in_turns(ready, |it| &it.record.namespace) {
            if self.is_allowed(&ready, &usage) && slots.has_room(&ready.record.namespace) {
                if ready.step == Step::Order {
                    usage.take(&ready.record, self.now);
                }
                slots.take(&ready.record.namespace);
                self.start(ready, &mut records);
            }
        }
    }

    fn has_come(&mut self, time: Time) -> bool {
        if time > self.now {
            self.next = self.next.min(time);
        }
        time <= self.now
    }

    fn fail(&mut self, destinations: &[Destination<'_>], why: &str) {
        destinations
            .iter()
            .for_each(|it| self.problems.fail(it.key, it.request, why));
    }

    /// Creating an object anew ends a back-off, like an edit of the settings.
    fn inputs(&self, destinations: &[Destination<'_>]) -> String {
        let asker = destinations
            .first()
            .and_then(|it| it.request.askers.first());
        format!(
            "{} {}",
            self.settings.version,
            asker.map_or("", |(_, meta)| meta.uid.as_deref().unwrap_or_default())
        )
    }

    /// `wanted` is None for a record that nobody asks for.
    fn examine<'a>(
        &mut self,
        name: &'a str,
        record: Record,
        wanted: Option<&'a [Destination<'a>]>,
        is_port_80_open: bool,
    ) -> Option<Ready<'a>> {
        let destinations = wanted.unwrap_or_default();
        let targets: Vec<Target> = destinations
            .iter()
            .map(|it| it.target(&record, self.now))
            .collect();
        for destination in destinations {
            self.has_come(destination.due);
        }
        let (mut steps, mut is_ordering) = (Vec::new(), false);
        match schedule::needed(&record, &targets, self.now) {
            Some(Step::Order) => {
                is_ordering = self.may_order(name, &record, destinations);
                // A node that opens its port starts another round.
                let uses_http = destinations[0]
                    .request
                    .hosts
                    .values()
                    .any(|proof| matches!(proof, Proof::Http));
                steps.extend(
                    (is_ordering && (is_port_80_open || !uses_http)).then_some(Step::Order),
                );
            }
            Some(step) => {
                if let Some(error) = self
                    .tasks
                    .pause(name, step)
                    .and_then(|pause| pause.error.as_ref())
                {
                    let why = format!(
                        "it cannot be written: {error}. The certificate is kept until it can"
                    );
                    let lacking = destinations
                        .iter()
                        .zip(&targets)
                        .filter(|(_, target)| !target.has_kept);
                    lacking.for_each(|(it, _)| self.problems.fail(it.key, it.request, &why));
                }
                steps.push(step);
            }
            None => {}
        }
        let has_spent_proofs =
            schedule::has_spent_proofs(&record, !destinations.is_empty(), is_ordering);
        let tidying = self
            .tasks
            .pause(name, Step::Tidy)
            .and_then(|pause| pause.error.clone());
        if let Some((error, txt)) = tidying
            .as_ref()
            .zip(record.txt.first())
            .filter(|_| record.failure.is_none())
        {
            let message = format!("The TXT record {} is not removed yet: {error}", txt.name);
            destinations.iter().for_each(|it| {
                self.problems
                    .add(it.request, "ChallengeNotRemoved", &message)
            });
        }
        let has_old_key = schedule::kept_until(&record).is_some_and(|time| self.has_come(time));
        // After a long stop, a TXT record is tried once more before it is given up.
        let may_forget = wanted.is_none() && (record.txt.is_empty() || tidying.is_some());
        if may_forget && self.has_come(schedule::remembered_until(&record)) {
            steps.push(Step::Forget);
        } else if has_spent_proofs || has_old_key || record.is_unsaved {
            steps.push(Step::Tidy);
        }
        // Its end starts another round.
        if self.tasks.running(name).is_some() {
            return None;
        }
        let step = steps
            .into_iter()
            .find(|step| self.has_come(self.tasks.pause(name, *step).map_or(0, |it| it.until)))?;
        Some(Ready {
            name,
            record,
            destinations,
            step,
            has_spent_proofs,
        })
    }

    /// Also reports why not, and the last failure until there is a certificate.
    fn may_order(&mut self, name: &str, record: &Record, destinations: &[Destination<'_>]) -> bool {
        if let Some(why) = destinations[0].request.obstacle() {
            self.fail(destinations, &why);
            return false;
        }
        if let Some(error) = self
            .tasks
            .pause(name, Step::Order)
            .and_then(|pause| pause.error.clone())
        {
            self.fail(
                destinations,
                &format!("the order cannot be recorded in kube-system, and waits: {error}"),
            );
        } else if let Some(failure) = &record.failure {
            let next = time::text(failure.until.max(failure.retry_after));
            self.fail(
                destinations,
                &format!("{}. The next attempt is at {next}", failure.why),
            );
        } else if record.next_order > self.now {
            let next = time::text(record.next_order);
            self.fail(
                destinations,
                &format!("it has had several in a short time. The next order is at {next}"),
            );
        }
        self.has_come(schedule::earliest_order(
            record,
            &self.inputs(destinations),
            self.now,
        ))
    }

    fn is_allowed(&mut self, ready: &Ready<'_>, usage: &Usage) -> bool {
        let (Step::Order, Ok(server)) = (ready.step, &self.settings.server) else {
            return true;
        };
        let Err((until, why)) = usage.check(&ready.record, server) else {
            return true;
        };
        self.has_come(until);
        self.fail(
            ready.destinations,
            &format!("{why}. The next attempt is at {}", time::text(until)),
        );
        false
    }

    fn start(&mut self, ready: Ready<'_>, records: &mut BTreeMap<String, Record>) {
        let Ready {
            name,
            mut record,
            destinations,
            step,
            has_spent_proofs,
        } = ready;
        let (namespace, now) = (record.namespace.clone(), self.now);
        let work = match (step, &self.settings.server, destinations.first()) {
            (Step::Order, Ok(server), Some(first)) => {
                record.attempted = now;
                records.insert(name.to_owned(), record);
                let replaces = destinations
                    .iter()
                    .find_map(|it| self.renewals.replaces(it.leaf?));
                let (server, hosts, inputs) = (
                    server.clone(),
                    first.request.hosts.clone(),
                    self.inputs(destinations),
                );
                let expires = destinations
                    .iter()
                    .map(|it| it.leaf.map_or(0, |leaf| leaf.ends))
                    .min()
                    .unwrap_or(0);
                Work::Order(Ordering {
                    server,
                    hosts,
                    replaces,
                    expires,
                    inputs,
                })
            }
            (Step::Store, Ok(server), Some(first)) => {
                let secrets = destinations.iter().map(|it| {
                    let askers = it
                        .request
                        .askers
                        .iter()
                        .map(|(_, reference)| reference.clone());
                    (it.key.clone(), askers.collect())
                });
                Work::Store {
                    ordered: first.request.describe(&server.directory),
                    secrets: secrets.collect(),
                }
            }
            (Step::Forget, ..) => Work::Forget,
            _ => Work::Tidy { has_spent_proofs },
        };
        let job = Job {
            name: name.to_owned(),
            settings: self.settings.clone(),
            shared: self.shared.clone(),
        };
        self.tasks.start(job, step, work, namespace, now);
    }
}

fn new_record(destination: &Destination<'_>) -> Record {
    let hosts = destination
        .request
        .hosts
        .keys()
        .map(ToString::to_string)
        .collect();
    Record {
        namespace: destination.key.namespace.to_string(),
        hosts,
        ..Record::default()
    }
}
