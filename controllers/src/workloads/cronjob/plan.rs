//! What to do next about one CronJob: which run is due, which Jobs are over, which are too many.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::events::EventType;
use keelson_objects::cron::Schedule;

use super::schedule::last_time;
use crate::objects::{meta, ownership};
use crate::workloads::job;

const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// More missed runs than this are worth telling.
const MANY_MISSED: usize = 100;

/// The next sync comes a little after the time, so that it does not come too early.
const LATENESS: Duration = Duration::from_millis(100);

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub status: CronJobStatus,
    /// Jobs of earlier runs that there is no room for.
    pub surplus: Vec<Arc<Job>>,
    /// Jobs that the new one replaces.
    pub replaced: Vec<ObjectReference>,
    /// The Job of the run that is due.
    pub start: Option<(Timestamp, Box<Job>)>,
    pub requeue_after: Option<Duration>,
    pub events: Vec<(EventType, &'static str, String)>,
}

impl Plan {
    fn tell(&mut self, event_type: EventType, reason: &'static str, message: impl Into<String>) {
        self.events.push((event_type, reason, message.into()));
    }
}

/// Plans one CronJob. `jobs` are those that it controls, `missing` the uids of active ones that are
/// known to be gone.
pub fn plan(cron: &CronJob, jobs: &[Arc<Job>], missing: &HashSet<String>, now: Timestamp) -> Plan {
    let mut plan = Plan {
        status: cron.status.clone().unwrap_or_default(),
        ..Default::default()
    };
    note_ends(&mut plan, jobs, missing);
    plan.surplus = surplus(&cron.spec, jobs);
    if cron.metadata.deletion_timestamp.is_none() {
        schedule(cron, &cron.spec, now, &mut plan);
    }
    if plan.status.active.as_ref().is_some_and(Vec::is_empty) {
        plan.status.active = None;
    }
    plan
}

/// Jobs leave the list of active ones when they are over or gone.
fn note_ends(plan: &mut Plan, jobs: &[Arc<Job>], missing: &HashSet<String>) {
    for job in jobs {
        let (name, uid) = (meta::name(&job.metadata), meta::uid(&job.metadata));
        let active = plan.status.active.get_or_insert_default();
        let listed = active
            .iter()
            .position(|one| one.uid.as_deref() == Some(uid));
        let Some(condition) = job::finished(job) else {
            if listed.is_none() {
                let message =
                    format!("Saw a job that the controller did not create or forgot: {name}");
                plan.tell(EventType::Warning, "UnexpectedJob", message);
            }
            continue;
        };
        if let Some(index) = listed {
            active.remove(index);
            let message = format!("Saw completed job: {name}, condition: {}", condition.type_);
            plan.tell(EventType::Normal, "SawCompletedJob", message);
        }
        let completed = job
            .status
            .as_ref()
            .and_then(|status| status.completion_time.clone());
        if condition.type_ == "Complete"
            && completed.as_ref().map(|time| time.0)
                > plan.status.last_successful_time.as_ref().map(|time| time.0)
        {
            plan.status.last_successful_time = completed;
        }
    }
    let active = plan.status.active.take().unwrap_or_default();
    let is_missing =
        |one: &ObjectReference| one.uid.as_ref().is_some_and(|uid| missing.contains(uid));
    let (gone, active): (Vec<_>, Vec<_>) = active.into_iter().partition(is_missing);
    plan.status.active = Some(active);
    for job in gone {
        let message = format!("Active job went missing: {}", job.name.unwrap_or_default());
        plan.tell(EventType::Normal, "MissingJob", message);
    }
}

/// The oldest Jobs that ended, as far as they are more than the history keeps.
fn surplus(spec: &CronJobSpec, jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let mut surplus = Vec::new();
    for (kind, limit) in [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ] {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            continue;
        };
        let is_meant =
            |job: &&Arc<Job>| job::finished(job).is_some_and(|condition| condition.type_ == kind);
        let mut ended: Vec<_> = jobs.iter().filter(is_meant).cloned().collect();
        let start = |job: &Job| {
            let started = job
                .status
                .as_ref()
                .and_then(|status| status.start_time.as_ref())
                .map(|time| time.0);
            started.unwrap_or(Timestamp::MAX)
        };
        ended.sort_by_key(|job| (start(job), job.metadata.name.clone()));
        let count = ended.len().saturating_sub(limit);
        surplus.extend(ended.into_iter().take(count));
    }
    surplus
}

fn schedule(cron: &CronJob, spec: &CronJobSpec, now: Timestamp, plan: &mut Plan) {
    let zone = match spec
        .time_zone
        .as_deref()
        .map(|name| (name, TimeZone::get(name)))
    {
        None => TimeZone::system(),
        Some((_, Ok(zone))) => zone,
        Some((name, Err(_))) => {
            let message = format!("invalid timeZone: {name:?}: unknown time zone {name}");
            return plan.tell(EventType::Warning, "UnknownTimeZone", message);
        }
    };
    if spec.suspend == Some(true) {
        return;
    }
    let schedule = match Schedule::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(why) => {
            let message = format!("unparsable schedule: {:?} : {why}", spec.schedule);
            return plan.tell(EventType::Warning, "UnparsableSchedule", message);
        }
    };
    let until = |time: Timestamp| {
        Duration::try_from(time.duration_since(now))
            .ok()
            .map(|rest| rest + LATENESS)
    };
    let Some(next) = schedule.next(now, &zone) else {
        // Upstream's words for a date that never comes.
        let why = "time difference between two schedules is less than 1 second";
        return plan.tell(
            EventType::Warning,
            "InvalidSchedule",
            format!("invalid schedule: {} : {why}", spec.schedule),
        );
    };
    plan.requeue_after = until(next);
    let Some(due) = due(cron, spec, &schedule, &zone, now, plan) else {
        return;
    };
    let deadline = spec
        .starting_deadline_seconds
        .map(SignedDuration::from_secs);
    if deadline
        .and_then(|deadline| due.checked_add(deadline).ok())
        .is_some_and(|deadline| deadline < now)
    {
        let time = due.strftime("%a, %d %b %Y %H:%M:%S +0000");
        let message = format!("Missed scheduled time to start a job: {time}");
        return plan.tell(EventType::Warning, "MissSchedule", message);
    }
    let name = format!("{}-{}", meta::name(&cron.metadata), due.as_second() / 60);
    let active = plan.status.active.clone().unwrap_or_default();
    let was_started = plan
        .status
        .last_schedule_time
        .as_ref()
        .is_some_and(|last| last.0 == due)
        || active.iter().any(|job| job.name.as_ref() == Some(&name));
    if was_started {
        return;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !active.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            return plan.tell(EventType::Normal, "JobAlreadyActive", message);
        }
        Some("Replace") => {
            plan.replaced = active;
            plan.status.active = None;
        }
        _ => {}
    }
    plan.start = Some((due, Box::new(new_job(cron, spec, name, due, &zone))));
}

/// The last run that should have begun by now and did not.
fn due(
    cron: &CronJob,
    spec: &CronJobSpec,
    schedule: &Schedule,
    zone: &TimeZone,
    now: Timestamp,
    plan: &mut Plan,
) -> Option<Timestamp> {
    let last = cron
        .status
        .as_ref()
        .and_then(|status| status.last_schedule_time.as_ref())
        .map(|time| time.0);
    let mut earliest = last.unwrap_or_else(|| meta::created(&cron.metadata));
    if let Some(deadline) = spec.starting_deadline_seconds {
        earliest = earliest.max(
            now.checked_sub(SignedDuration::from_secs(deadline))
                .unwrap_or(earliest),
        );
    }
    let due = last_time(schedule, earliest, now, zone)?;
    let missed = std::iter::successors(schedule.next(earliest, zone), |time| {
        schedule.next(*time, zone)
    });
    if missed
        .take_while(|time| *time <= now)
        .take(MANY_MISSED + 1)
        .count()
        > MANY_MISSED
    {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.tell(EventType::Warning, "TooManyMissedTimes", message);
    }
    Some(due)
}

fn new_job(
    cron: &CronJob,
    spec: &CronJobSpec,
    name: String,
    due: Timestamp,
    zone: &TimeZone,
) -> Job {
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = template.annotations.unwrap_or_default();
    let time = due
        .to_zoned(zone.clone())
        .strftime("%Y-%m-%dT%H:%M:%S%:z")
        .to_string();
    annotations.insert(SCHEDULED.to_owned(), time.replace("+00:00", "Z"));
    Job {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: cron.metadata.namespace.clone(),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![ownership::controller_reference(
                &cron.metadata,
                "batch/v1",
                "CronJob",
            )]),
            ..Default::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

#[cfg(test)]
mod tests;
