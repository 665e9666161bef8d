use serde_json::json;

use super::*;
use crate::objects::fixtures::object;

fn time(text: &str) -> Timestamp {
    text.parse().expect("a time")
}

/// Every ten minutes, made at noon.
fn cron(change: impl FnOnce(&mut CronJobSpec)) -> CronJob {
    let mut cron: CronJob = object(json!({
        "metadata": {"name": "backup", "uid": "backup-uid", "creationTimestamp": "2026-01-01T12:00:00Z"},
        "spec": {
            "schedule": "*/10 * * * *", "timeZone": "Etc/UTC", "jobTemplate": {},
            "successfulJobsHistoryLimit": 3, "failedJobsHistoryLimit": 1,
        },
    }));
    change(&mut cron.spec);
    cron
}

fn active(cron: &mut CronJob, names: &[&str]) {
    let reference = |name: &&str| object(json!({"name": name, "uid": name}));
    cron.status.get_or_insert_default().active = Some(names.iter().map(reference).collect());
}

/// A Job that began so many minutes after noon, and its end, if there was one.
fn job(name: &str, minute: i64, end: Option<&str>) -> Arc<Job> {
    let start = Timestamp::from_second(time("2026-01-01T12:00:00Z").as_second() + minute * 60)
        .ok()
        .map(meta::time);
    let completion = start.as_ref().filter(|_| end == Some("Complete"));
    let conditions = end.map(|kind| [json!({"type": kind, "status": "True"})]);
    let status =
        json!({"startTime": start, "completionTime": completion, "conditions": conditions});
    Arc::new(object(
        json!({"metadata": {"name": name, "uid": name}, "status": status}),
    ))
}

fn at(cron: &CronJob, now: &str) -> Plan {
    plan(cron, &[], &HashSet::new(), time(now))
}

fn reasons(plan: &Plan) -> Vec<&str> {
    plan.events.iter().map(|(_, reason, _)| *reason).collect()
}

#[test]
fn a_run_begins_when_it_is_due() {
    let plan = at(&cron(|_| {}), "2026-01-01T12:10:01Z");
    let (due, job) = plan.start.expect("a run is due");
    assert_eq!(due, time("2026-01-01T12:10:00Z"));
    assert_eq!(
        job.metadata.name,
        Some(format!("backup-{}", due.as_second() / 60))
    );
    assert_eq!(
        meta::annotation(&job.metadata, SCHEDULED),
        Some("2026-01-01T12:10:00Z")
    );
    assert_eq!(
        plan.requeue_after,
        Some(Duration::from_secs(599) + LATENESS)
    );
    let early = at(&cron(|_| {}), "2026-01-01T12:09:00Z");
    assert_eq!(
        (early.start, early.requeue_after),
        (None, Some(Duration::from_secs(60) + LATENESS))
    );
    let mut done = cron(|_| {});
    done.status.get_or_insert_default().last_schedule_time = Some(meta::time(due));
    assert_eq!(at(&done, "2026-01-01T12:10:05Z").start, None);
}

#[test]
fn what_keeps_a_run_from_beginning() {
    let late = "2026-01-01T12:15:00Z";
    type Change = fn(&mut CronJobSpec);
    let table: [(Change, &[&str]); 6] = [
        (|spec| spec.suspend = Some(true), &[]),
        (|spec| spec.starting_deadline_seconds = Some(60), &[]),
        (
            |spec| spec.time_zone = Some("Nowhere/Land".into()),
            &["UnknownTimeZone"],
        ),
        (
            |spec| spec.schedule = "often".into(),
            &["UnparsableSchedule"],
        ),
        (
            |spec| spec.concurrency_policy = Some("Forbid".into()),
            &["JobAlreadyActive"],
        ),
        (
            |spec| spec.schedule = "0 0 31 2 *".into(),
            &["InvalidSchedule"],
        ),
    ];
    for (change, expected) in table {
        let mut cron = cron(change);
        active(&mut cron, &["earlier"]);
        let plan = at(&cron, late);
        assert_eq!(
            (plan.start.is_some(), reasons(&plan)),
            (false, expected.to_vec()),
            "{:?}",
            cron.spec
        );
    }
}

#[test]
fn a_run_may_replace_the_one_before() {
    let mut cron = cron(|spec| spec.concurrency_policy = Some("Replace".into()));
    active(&mut cron, &["earlier"]);
    let plan = at(&cron, "2026-01-01T12:15:00Z");
    assert!(plan.start.is_some());
    assert_eq!(plan.replaced.len(), 1);
    assert_eq!(plan.status.active, None);
}

#[test]
fn only_the_last_of_many_missed_runs_begins() {
    let plan = at(&cron(|_| {}), "2026-01-05T12:05:00Z");
    assert_eq!(
        plan.start.as_ref().map(|(due, _)| *due),
        Some(time("2026-01-05T12:00:00Z"))
    );
    assert_eq!(reasons(&plan), ["TooManyMissedTimes"]);
}

#[test]
fn jobs_that_are_over_leave_the_list_and_then_the_history() {
    let mut cron = cron(|spec| spec.suspend = Some(true));
    active(&mut cron, &["runs", "done", "gone"]);
    let jobs = [
        job("runs", 50, None),
        job("done", 40, Some("Complete")),
        job("old-3", 30, Some("Complete")),
        job("old-2", 20, Some("Complete")),
        job("old-1", 10, Some("Complete")),
        job("bad-2", 15, Some("Failed")),
        job("bad-1", 5, Some("Failed")),
    ];
    let plan = plan(
        &cron,
        &jobs,
        &HashSet::from(["gone".to_owned()]),
        time("2026-01-01T13:00:00Z"),
    );
    let names: Vec<_> = plan
        .status
        .active
        .iter()
        .flatten()
        .filter_map(|job| job.name.as_deref())
        .collect();
    assert_eq!(names, ["runs"]);
    assert_eq!(reasons(&plan), ["SawCompletedJob", "MissingJob"]);
    assert_eq!(
        plan.status.last_successful_time.as_ref().map(|last| last.0),
        Some(time("2026-01-01T12:40:00Z"))
    );
    let surplus: Vec<_> = plan
        .surplus
        .iter()
        .map(|job| meta::name(&job.metadata))
        .collect();
    assert_eq!(surplus, ["old-1", "bad-1"]);
}

#[test]
fn every_schedule_runs_that_the_api_takes() {
    assert!(
        at(
            &cron(|spec| spec.schedule = "5,10, * * * *".into()),
            "2026-01-01T12:10:01Z"
        )
        .start
        .is_some()
    );
}
