//! The result of examining one object.

use std::collections::{BTreeSet, HashMap};

use serde::{Serialize, Serializer};
use serde_json::json;

use super::causes::NodeCause::ProcessRestarting;
use super::causes::{Cause, Detail, Preceding, RuledOut, Tag};
use crate::model::{Any, Meta, Pod, Time};
use crate::objects::{PODS, Ref};
use crate::view::Visible;

/// A recorded message may quote a whole object.
const MAX_MESSAGE_LENGTH: usize = 1500;
const MAX_AFFECTED: usize = 100;

#[derive(Default)]
pub struct Finding {
    /// How the object is, in a few words.
    pub state: String,
    /// The most likely to matter comes first.
    pub problems: Vec<Problem>,
}

impl Finding {
    pub fn new(state: impl Into<String>, problems: impl IntoIterator<Item = Problem>) -> Finding {
        Finding {
            state: state.into(),
            problems: problems.into_iter().collect(),
        }
    }

    pub fn fine(state: impl Into<String>) -> Finding {
        Finding::new(state, None)
    }

    pub fn and(mut self, problems: impl IntoIterator<Item = Problem>) -> Finding {
        self.problems.extend(problems);
        self
    }
}

#[derive(Serialize)]
pub struct Link {
    pub object: Ref,
    pub state: String,
}

/// A container's log, which is read only once it is known that its problem is shown.
pub struct LogSource {
    pub pod: Ref,
    pub container: String,
    pub previous: bool,
}

/// A cause where it was found, with all that follows from it.
pub struct Problem {
    pub cause: Cause,
    /// The object to change. It may be what is missing.
    pub object: Ref,
    pub details: Vec<Detail>,
    pub log_source: Option<LogSource>,
    pub log: Vec<String>,
    /// The way from the object that was asked about to where the cause was recorded.
    pub chain: Vec<Link>,
    /// The workloads and other objects that show the problem.
    pub affected: BTreeSet<Ref>,
    /// Further objects that have a part in the cause. A question about one of them finds the
    /// problem too.
    pub involved: Vec<Ref>,
    pub is_advisory: bool,
    pub ruled_out: Vec<RuledOut>,
    /// When the problem began, if its own record says so. That of a pod is found later.
    pub began: Time,
    pub changes: Vec<Preceding>,
    key: String,
    is_shared: bool,
}

pub trait Locate: Into<Cause> {
    fn of(self, object: &Meta) -> Problem {
        self.at(object.to_ref())
    }

    fn at(self, object: Ref) -> Problem {
        let (details, log_source, log, chain, affected, involved, key, is_shared) =
            Default::default();
        let (ruled_out, began, changes) = Default::default();
        let cause: Cause = self.into();
        let is_advisory = cause.is(Tag::Advisory);
        Problem {
            cause,
            object,
            details,
            log_source,
            log,
            chain,
            affected,
            involved,
            is_advisory,
            ruled_out,
            began,
            changes,
            key,
            is_shared,
        }
    }
}

impl<T: Into<Cause>> Locate for T {}

impl Problem {
    /// Problems with the same reason are one if they are of the same object, or of pods of one
    /// workload. A key tells them apart.
    pub fn keyed(self, key: impl ToString) -> Problem {
        Problem {
            key: key.to_string(),
            ..self
        }
    }

    /// Makes the problem one with all of the same reason and key, whatever their objects are.
    pub fn shared(self, key: impl ToString) -> Problem {
        Problem {
            is_shared: true,
            ..self.keyed(key)
        }
    }

    pub fn detail(mut self, detail: impl Into<Option<Detail>>) -> Problem {
        self.details.extend(detail.into());
        self
    }

    pub fn involving(mut self, object: Ref) -> Problem {
        self.involved.push(object);
        self
    }

    pub fn ruling_out(mut self, other: impl Into<Option<RuledOut>>) -> Problem {
        self.ruled_out.extend(other.into());
        self
    }

    pub fn since(self, began: Time) -> Problem {
        Problem { began, ..self }
    }

    /// Returns true if only the effect of something unknown was found. What lies behind a webhook
    /// is known from a detail.
    pub fn is_symptom(&self) -> bool {
        let explains =
            |it: &Detail| matches!(it, Detail::BehindWebhook(..) | Detail::NoWebhookService(_));
        self.cause.is_symptom() && !self.details.iter().any(explains)
    }

    pub fn involved_nodes(&self) -> Vec<&str> {
        self.involved
            .iter()
            .filter(|it| it.kind == "Node")
            .map(|it| &*it.name)
            .collect()
    }

    /// Returns the pod at which the problem shows. The pods before the last in a chain are its
    /// clients, which have no part in the cause.
    pub fn pod(&self, view: &Visible) -> Option<Pod> {
        let pod = self
            .chain
            .iter()
            .rev()
            .map(|link| &link.object)
            .find(|it| it.kind == "Pod")?;
        view.find(&pod.namespace, &pod.name)
    }

    pub fn advisory(self, is_advisory: bool) -> Problem {
        Problem {
            is_advisory,
            ..self
        }
    }

    /// Replaces the cause with a deeper one, and keeps the former as its effect.
    pub fn deepen(&mut self, cause: impl Into<Cause>) {
        self.details.insert(0, Detail::Effect(self.message()));
        self.cause = cause.into();
    }

    pub fn advice(&self) -> String {
        self.cause.words(&self.object).1
    }

    pub fn message(&self) -> String {
        let line = Vec::from_iter(self.cause.words(&self.object).0.split_whitespace()).join(" ");
        line.trim_end_matches('.')
            .chars()
            .take(MAX_MESSAGE_LENGTH)
            .collect()
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entry = json!({
            "reason": self.cause.reason(), "object": self.object, "message": self.message(),
            "details": Vec::from_iter(self.details.iter().map(Detail::to_string)), "log": self.log,
            "next": self.advice(), "chain": self.chain,
            "affected": Vec::from_iter(self.affected.iter().take(MAX_AFFECTED)),
            "symptom": self.is_symptom(), "ruledOut": Vec::from_iter(self.ruled_out.iter().map(RuledOut::to_string)),
            "changes": Vec::from_iter(self.changes.iter().map(Preceding::to_string)),
        });
        entry.serialize(serializer)
    }
}

/// Keeps one of each problem, in the order in which they first came. The advisory ones come last.
pub fn merged(view: &Visible, problems: impl Iterator<Item = Problem>) -> Vec<Problem> {
    let (mut all, mut indices) = (Vec::<Problem>::new(), HashMap::new());
    for mut problem in problems {
        let owner = (!problem.is_shared).then(|| {
            let Ref {
                kind,
                namespace,
                name,
            } = &problem.object;
            let pod = (kind == "Pod")
                .then(|| view.lookup::<Any>(PODS, namespace, name).found())
                .flatten();
            pod.map_or_else(|| problem.object.clone(), |pod| view.workload_of(&pod))
        });
        let index = *indices
            .entry((problem.cause.reason(), owner, problem.key.clone()))
            .or_insert(all.len());
        let Some(known) = all.get_mut(index) else {
            all.push(problem);
            continue;
        };
        if known.is_advisory && !problem.is_advisory {
            std::mem::swap(known, &mut problem);
        }
        known.affected.extend(problem.affected);
    }
    // Restarts are reported for an hour, so whatever is wrong now goes first.
    let lingers = |problem: &Problem| matches!(problem.cause, Cause::Node(ProcessRestarting(_)));
    all.sort_by_key(|problem| (problem.is_advisory, lingers(problem)));
    all
}

/// Makes one problem of those in a namespace that differ only in their pods. Pods that get as far
/// as running must also run the same commands.
pub fn grouped(view: &Visible, problems: Vec<Problem>) -> Vec<Problem> {
    let likeness = |problem: &Problem| {
        let Ref {
            kind,
            namespace,
            name,
        } = &problem.object;
        let pod: Pod = (kind == "Pod").then(|| view.find(namespace, name))??;
        let commands = pod
            .containers()
            .filter(|_| !problem.cause.is(Tag::Unstarted))
            .map(|it| (it.image.clone(), it.command.clone(), it.args.clone()));
        let (message, _) = problem.cause.words(&Ref::default());
        Some((namespace.clone(), message, Vec::from_iter(commands)))
    };
    let (mut all, mut indices) = (Vec::<Problem>::new(), HashMap::new());
    for problem in problems {
        let index = likeness(&problem).map(|key| *indices.entry(key).or_insert(all.len()));
        match index.and_then(|index| all.get_mut(index)) {
            Some(known) => known.affected.extend(problem.affected),
            None => all.push(problem),
        }
    }
    all
}
