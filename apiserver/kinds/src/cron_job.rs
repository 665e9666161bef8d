//! CronJob (batch/v1).

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::cron;
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::job;
use super::pod::{defaults, warnings};

/// A Job is called by its CronJob's name and eleven characters more.
const MAX_NAME_LENGTH: usize = 52;
const TEMPLATE: &[&str] = &["spec", "jobTemplate", "spec", "template"];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("batch", "v1", "CronJob", "cronjobs")
        .short_names(&["cj"])
        .categories(&["all"])
        .traced()
        .with_generation()
        .columns(vec![
            cells::name_column(),
            column("Schedule", "The schedule, in cron format.", |job, _| {
                job.sub("spec").text("schedule").into()
            }),
            column(
                "Timezone",
                "The time zone that the schedule is read in.",
                |job, _| cells::or_none(job.sub("spec").text("timeZone")),
            ),
            Column::new(
                "Suspend",
                "boolean",
                "Whether the creation of Jobs is suspended.",
                Cell::Read(|job, _| match job.sub("spec").flag("suspend") {
                    Some(true) => "True".into(),
                    Some(false) => "False".into(),
                    None => "<unset>".into(),
                }),
            ),
            Column::new(
                "Active",
                "integer",
                "Jobs that run.",
                Cell::Read(|job, _| job.sub("status").items("active").len().into()),
            ),
            column(
                "Last Schedule",
                "The time since a Job was last scheduled.",
                |job, now| match job.sub("status").sub("lastScheduleTime") {
                    Value::Null => cells::NONE.into(),
                    time => cells::since(time, now).into(),
                },
            ),
            cells::age_column(),
            cells::containers_column(|job, _| cells::containers(job.at(TEMPLATE)).0.into()).wide(),
            cells::images_column(|job, _| cells::containers(job.at(TEMPLATE)).1.into()).wide(),
            cells::selector_column(|job, _| {
                cells::selector(job.at(&["spec", "jobTemplate", "spec", "selector"])).into()
            })
            .wide(),
        ])
        .subresource(Subresource::status())
        .strategy(CronJobStrategy)
}

struct CronJobStrategy;

impl Strategy for CronJobStrategy {
    fn default(&self, job: &mut Value) {
        let template = job
            .object("spec")
            .object("jobTemplate")
            .object("spec")
            .object("template");
        defaults::of_spec(template.object("spec"));
    }

    fn prepare_for_create(&self, _context: &Context<'_>, job: &mut Value) {
        job.put("status", json!({}));
    }

    fn validate(&self, _context: &Context<'_>, job: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate_spec(job.sub("spec"), &Path::root("spec"), &mut errors);
        // One that is there already may still be changed and deleted.
        let (metadata, path) = (job.sub("metadata"), Path::root("metadata"));
        let name = metadata.text("name");
        if metadata.text("resourceVersion").is_empty() && name.len() > MAX_NAME_LENGTH {
            errors.invalid(
                &path.child("name"),
                name,
                format!("must be no more than {MAX_NAME_LENGTH} characters"),
            );
        }
        errors.into_vec()
    }

    fn warnings(&self, _context: &Context<'_>, job: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some_and(|old| old.sub("spec") == job.sub("spec")) {
            return Vec::new();
        }
        let mut texts = Vec::from_iter(crate::pod::template::name_warning(job, old));
        texts.extend(job::warnings_of_spec(job.at(&TEMPLATE[..3])));
        let path = TEMPLATE.join(".");
        texts.extend(warnings::of_pod(job.at(TEMPLATE), Some(&Path::root(&path))));
        texts
    }
}

fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    let (schedule, schedule_path) = (spec.text("schedule"), path.child("schedule"));
    if schedule.is_empty() {
        errors.required(&schedule_path, "");
    } else {
        if let Err(error) = cron::Schedule::parse(schedule) {
            errors.invalid(&schedule_path, schedule, error.to_string());
        }
        if schedule.contains("TZ") {
            let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
            errors.invalid(&schedule_path, schedule, detail);
        }
    }
    errors.non_negative(
        &path.child("startingDeadlineSeconds"),
        spec.int("startingDeadlineSeconds"),
    );
    if spec.present("timeZone") {
        validate_zone(spec.text("timeZone"), &path.child("timeZone"), errors);
    }
    let (policy, policy_path) = (
        spec.text("concurrencyPolicy"),
        path.child("concurrencyPolicy"),
    );
    errors.one_of(&policy_path, policy, &["Allow", "Forbid", "Replace"]);

    let (template, template_path) = (
        spec.sub("jobTemplate").sub("spec"),
        path.child("jobTemplate"),
    );
    let template_path = template_path.child("spec");
    job::spec::validate(template, &template_path, errors);
    if template.present("selector") {
        let selector = template.sub("selector").clone();
        errors.invalid(
            &template_path.child("selector"),
            selector,
            "`selector` will be auto-generated",
        );
    }
    if template.flag("manualSelector") == Some(true) {
        errors.not_supported_in_order(
            &template_path.child("manualSelector"),
            true,
            &["nil", "false"],
        );
    }
    for field in ["successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        errors.non_negative(&path.child(field), spec.int(field));
    }
}

fn validate_zone(zone: &str, path: &Path, errors: &mut Errors) {
    if zone.is_empty() {
        errors.invalid(path, zone, "timeZone must be nil or non-empty string");
    } else if zone.eq_ignore_ascii_case("local") {
        let detail =
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.invalid(path, zone, detail);
    } else if let Err(error) = cron::time_zone(zone) {
        errors.invalid(path, zone, error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_and_zones_are_validated() {
        let table = [
            (
                json!({"schedule": "*/5 * * * *", "timeZone": "Europe/Rome"}),
                "",
            ),
            (json!({"schedule": ""}), "spec.schedule: Required value"),
            (
                json!({"schedule": "5 * * * ?!"}),
                "spec.schedule: Invalid value: \"5 * * * ?!\": failed to parse int from ?!: strconv.Atoi: parsing \"?!\": invalid syntax",
            ),
            (
                json!({"schedule": "TZ=UTC 5 * * * *"}),
                "spec.schedule: Invalid value: \"TZ=UTC 5 * * * *\": cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
            ),
            (
                json!({"schedule": "@daily", "timeZone": "Europe/InvalidRome"}),
                "spec.timeZone: Invalid value: \"Europe/InvalidRome\": unknown time zone Europe/InvalidRome",
            ),
            (
                json!({"schedule": "@daily", "timeZone": "LOCAL"}),
                "spec.timeZone: Invalid value: \"LOCAL\": timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
            ),
        ];
        for (spec, expected) in table {
            let mut job = json!({ "spec": spec });
            job["spec"]["jobTemplate"] = json!({"spec": {"template": {"spec": {
                "restartPolicy": "Never", "containers": [{"name": "a", "image": "b:1"}]}}}});
            let schema = apiserver_schema::builtin()
                .kind("batch", "v1", "CronJob")
                .expect("a kind");
            apiserver_schema::default(&mut job, schema);
            CronJobStrategy.default(&mut job);
            assert!(
                !job.at(&["spec", "jobTemplate", "spec"])
                    .present("completions"),
                "that is the Job's own default"
            );
            let mut errors = Errors::new();
            validate_spec(job.sub("spec"), &Path::root("spec"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected);
        }
    }
}
