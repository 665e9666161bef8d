//! What must never be, checked after every transaction of the store.
//!
//! Two more are checked where they can be seen: that two pods of one StatefulSet ordinal never run
//! ([`crate::nodes`]), and that a leader that was replaced creates nothing ([`crate::network`]).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::objects::{Object, Objects};

/// The label of objects that only the garbage collector deletes.
pub const COLLECTED: &str = "collected";

#[derive(Default)]
pub struct Invariants {
    /// The UIDs of the pods that have ever succeeded or failed, by their owner's UID and by the
    /// counter that they belong in.
    ended: BTreeMap<(String, &'static str), BTreeSet<String>>,
    /// The names of the Jobs that CronJobs have ever had, which tell their scheduled times.
    runs: BTreeSet<String>,
    /// Pods that served under a budget and were deleted without an eviction.
    not_evicted: usize,
}

type Checked = Result<(), String>;

impl Invariants {
    /// `objects` has the change already.
    pub fn check(
        &mut self,
        objects: &Objects,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Checked {
        if let Some(old) =
            old.filter(|old| !old.is_terminating() && new.is_none_or(Object::is_terminating))
        {
            owners_are_gone(objects, old)?;
            self.budgets_hold(objects, old)?;
        }
        let Some(object) = new.or(old) else {
            return Ok(());
        };
        match object.kind() {
            "Pod" => self.note_end(object, new.is_none()),
            "Job" if old.is_none() => self.cron_job_runs_once(objects, object)?,
            "Job" => self.pods_are_counted_once(object)?,
            "Node" => is_given_once(objects, "Node", "spec.podCIDR")?,
            "Service" => is_given_once(objects, "Service", "spec.clusterIP")?,
            "PersistentVolumeClaim" => {
                is_given_once(objects, "PersistentVolumeClaim", "spec.volumeName")?
            }
            _ => {}
        }
        Ok(())
    }

    /// As upstream's, a budget limits evictions only. A surplus pod that its ReplicaSet deletes
    /// counts as healthy until the budget's controller sees that, so each of those may cost one
    /// more.
    fn budgets_hold(&mut self, objects: &Objects, deleted: &Value) -> Checked {
        let app = deleted.label("app");
        let budget = objects
            .named("PodDisruptionBudget", app)
            .filter(|_| deleted.is_serving());
        let Some(needed) = budget.map(|budget| budget.number("spec.minAvailable")) else {
            return Ok(());
        };
        self.not_evicted += usize::from(!deleted.has_condition("DisruptionTarget"));
        let left = objects.pods_of(app).filter(|pod| pod.is_serving()).count();
        match left + self.not_evicted < needed {
            true => Err(format!(
                "a budget is broken: {app} has {left} of {needed} pods"
            )),
            false => Ok(()),
        }
    }

    fn note_end(&mut self, pod: &Value, is_removed: bool) {
        let counter = match pod.text("status.phase") {
            "Succeeded" => "succeeded",
            // A Job counts a pod that is deleted as failed.
            phase if phase == "Failed" || is_removed || pod.is_terminating() => "failed",
            _ => return,
        };
        for owner in pod.owners() {
            self.ended
                .entry((owner.text("uid").to_owned(), counter))
                .or_default()
                .insert(pod.uid().to_owned());
        }
    }

    fn pods_are_counted_once(&self, job: &Value) -> Checked {
        for counter in ["succeeded", "failed"] {
            let status = job.at("status");
            let counted =
                status.number(counter) + status.at("uncountedTerminatedPods").items(counter).len();
            let ended = self
                .ended
                .get(&(job.uid().to_owned(), counter))
                .map_or(0, BTreeSet::len);
            if counted > ended {
                return Err(format!(
                    "a pod is counted twice: Job {} has {counted} {counter} of {ended}",
                    job.name()
                ));
            }
        }
        Ok(())
    }

    fn cron_job_runs_once(&mut self, objects: &Objects, job: &Value) -> Checked {
        let Some(owner) = job.owners().first() else {
            return Ok(());
        };
        // A late request can reach the next namespace of the same name, where the garbage collector
        // finds the Job.
        let Some(cron) = objects.with_uid("CronJob", owner.text("uid")) else {
            return Ok(());
        };
        let is_active =
            |job: &Value| !job.has_condition("Complete") && !job.has_condition("Failed");
        let active = objects
            .all("Job")
            .filter(|other| other.owners().contains(owner) && is_active(other))
            .count();
        if active > 1 && cron.text("spec.concurrencyPolicy") == "Forbid" {
            return Err(format!(
                "Job {} runs beside another one, which its CronJob forbids",
                job.name()
            ));
        }
        if self.runs.insert(job.name().to_owned()) {
            Ok(())
        } else {
            Err(format!("Job {} runs twice", job.name()))
        }
    }
}

fn owners_are_gone(objects: &Objects, deleted: &Value) -> Checked {
    let lives = |reference: &Value| {
        let owner = objects.with_uid(reference.text("kind"), reference.text("uid"));
        owner.is_some_and(|owner| {
            !owner
                .items("metadata.finalizers")
                .iter()
                .any(|one| one == "foregroundDeletion")
        })
    };
    let is_kept = deleted.owners().is_empty() || deleted.owners().iter().any(lives);
    match deleted.label(COLLECTED) == "true" && is_kept {
        true => Err(format!(
            "{} is collected although an owner lives, or it has none",
            deleted.name()
        )),
        false => Ok(()),
    }
}

fn is_given_once(objects: &Objects, kind: &str, field: &str) -> Checked {
    let mut holders = BTreeMap::new();
    for object in objects
        .all(kind)
        .filter(|object| !matches!(object.text(field), "" | "None"))
    {
        if let Some(other) = holders.insert(object.text(field), object.name()) {
            return Err(format!(
                "{} is given twice: to {other} and to {}",
                object.text(field),
                object.name()
            ));
        }
    }
    Ok(())
}
