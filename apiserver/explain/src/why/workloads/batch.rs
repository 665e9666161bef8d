//! Jobs and CronJobs.

use jiff::tz::TimeZone;
use keelson_objects::cron::{self, Schedule};

use crate::why::admission;
use crate::why::prelude::*;

pub fn job(inquiry: &Inquiry, job: &Job) -> Finding {
    let JobStatus {
        active,
        succeeded,
        failed,
        conditions,
    } = &job.status;
    if conditions
        .if_true("Complete")
        .or(conditions.if_true("SuccessCriteriaMet"))
        .is_some()
    {
        return Finding::fine("has completed");
    }
    let pods = inquiry.suspects(inquiry.owned(PODS, job, &job.spec.selector));
    if let Some(Condition {
        reason, message, ..
    }) = conditions
        .if_true("Failed")
        .or(conditions.if_true("FailureTarget"))
    {
        let mut problems = match &**reason {
            "DeadlineExceeded" => vec![JobDeadline(job.spec.active_deadline_seconds).of(job)],
            _ => inquiry.follow_all(
                pods.into_iter()
                    .filter(|pod| pod.has_failed() && !pod.is_leaving()),
            ),
        };
        problems.extend(
            problems
                .is_empty()
                .then(|| JobFailed(reason.clone(), message.clone()).of(job)),
        );
        return Finding::new(format!("has failed: {reason}"), problems);
    }
    if job.spec.suspend {
        return Finding::new("is suspended", [Suspended.of(job)]);
    }
    let wanted = job
        .spec
        .parallelism
        .unwrap_or(1)
        .min(job.spec.completions.map_or(i64::MAX, |all| all - succeeded));
    let rejected = if *active < wanted {
        admission::last_failure(inquiry, job)
    } else {
        None
    };
    let state = format!("has {active} active, {succeeded} succeeded and {failed} failed pods");
    Finding::new(state, rejected).and(inquiry.follow_all(pods))
}

pub fn cron_job(inquiry: &Inquiry, cron_job: &CronJob) -> Finding {
    if cron_job.spec.suspend {
        return Finding::new("is suspended", [Suspended.of(cron_job)]);
    }
    let newest = Any::each(inquiry.owned(JOBS, cron_job, &LabelSelector::default()))
        .max_by_key(|job| job.created);
    let not_started = not_started(
        inquiry,
        cron_job,
        newest.as_ref().map(|job| job.created).unwrap_or_default(),
    );
    // `* */6 * * *` is often written for every six hours.
    let hours = cron_job
        .spec
        .schedule
        .strip_prefix("* ")
        .filter(|rest| !rest.starts_with("* ") && !rest.contains('-'));
    let last = non_empty(&cron_job.status.last_schedule_time)
        .map(|last| format!("was last due at {last}"));
    let state = last.unwrap_or("has not been due yet".to_owned())
        + &next_run(inquiry, cron_job).unwrap_or_default();
    let finding = Finding::new(state, inquiry.follow_all(newest)).and(not_started);
    finding.and(hours.map(|hours| EveryMinute(hours.into()).of(cron_job)))
}

fn not_started(inquiry: &Inquiry, cron_job: &CronJob, since: Time) -> Option<Problem> {
    let event = inquiry
        .events(cron_job)
        .into_iter()
        .find(|it| it.last > since && it.reason != "SawCompletedJob")?;
    let cause = match &*event.reason {
        "FailedCreate" => return admission::rejected(inquiry, cron_job, &event.message),
        "JobAlreadyActive" => {
            let job: Job =
                inquiry.find(&cron_job.namespace, &cron_job.status.active.first()?.name)?;
            JobStillRuns(job.to_ref(), Age(inquiry.age(job.created)))
        }
        "MissSchedule" => ScheduleMissed(event.message),
        "UnknownTimeZone" | "UnparsableSchedule" | "InvalidSchedule" => {
            InvalidSchedule(event.message)
        }
        _ => return None,
    };
    Some(cause.of(cron_job))
}

fn next_run(inquiry: &Inquiry, cron_job: &CronJob) -> Option<String> {
    let (zone, whose) = match &*cron_job.spec.time_zone {
        "" => (
            TimeZone::system(),
            ", the server's time zone, as it has no timeZone",
        ),
        name => (cron::time_zone(name).ok()?, ""),
    };
    let next = Schedule::parse(&cron_job.spec.schedule)
        .ok()?
        .next(inquiry.now, &zone)?;
    Some(format!(
        ", and is next due at {}{whose}",
        next.to_zoned(zone).strftime("%F %R %Z")
    ))
}
