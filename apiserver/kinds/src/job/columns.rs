//! What `kubectl get jobs` shows.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column};
use apiserver_validation::fields::Fields;
use serde_json::Value;

pub fn columns() -> Vec<Column> {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    let mut columns = vec![
        cells::name_column(),
        column("Status", "Status of the job.", |job, _| state(job).into()),
        column(
            "Completions",
            "Pods that succeeded, of those that have to.",
            |job, _| completions(job).into(),
        ),
        column(
            "Duration",
            "Time required to complete the job.",
            |job, now| {
                let status = job.sub("status");
                cells::duration(status.sub("startTime"), status.sub("completionTime"), now).into()
            },
        ),
        cells::age_column(),
    ];
    columns.extend(cells::workload_columns());
    columns
}

pub(super) fn has_condition(status: &Value, kind: &str, value: &str) -> bool {
    let is_it =
        |condition: &Value| condition.text("type") == kind && condition.text("status") == value;
    status.items("conditions").iter().any(is_it)
}

fn state(job: &Value) -> &'static str {
    let is = |kind: &str| has_condition(job.sub("status"), kind, "True");
    if is("Complete") {
        "Complete"
    } else if is("Failed") {
        "Failed"
    } else if job.sub("metadata").present("deletionTimestamp") {
        "Terminating"
    } else if is("Suspended") {
        "Suspended"
    } else if is("FailureTarget") {
        "FailureTarget"
    } else {
        "Running"
    }
}

fn completions(job: &Value) -> String {
    let succeeded = job.sub("status").int("succeeded").unwrap_or(0);
    let spec = job.sub("spec");
    match (
        spec.int("completions"),
        spec.int("parallelism").unwrap_or(0),
    ) {
        (Some(completions), _) => format!("{succeeded}/{completions}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_tells_how_far_it_is() {
        let table = [
            (
                json!({"spec": {"completions": 3}, "status": {"succeeded": 1}}),
                "Running",
                "1/3",
            ),
            (json!({"spec": {"parallelism": 2}}), "Running", "0/1 of 2"),
            (
                json!({"spec": {}, "status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
                "Complete",
                "0/1",
            ),
        ];
        for (job, expected_state, expected_completions) in table {
            assert_eq!(
                (state(&job), completions(&job).as_str()),
                (expected_state, expected_completions)
            );
        }
    }
}
