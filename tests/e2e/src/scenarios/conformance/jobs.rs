//! When a Job has failed, and when it has done enough.

use keelson_harness::Result;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::collection::{assert_has, condition, is_true, merged};
use super::stage::{Spec, Stage};

const ODD_ONES_FAIL: &str = "exit $((JOB_COMPLETION_INDEX % 2))";

pub const SPECS: &[Spec] = &[
    (
        "the pod failure policy on exit code to fail the job early",
        an_exit_code_fails_the_job,
    ),
    (
        "to ignore failure matching on DisruptionTarget condition",
        evictions_do_not_count,
    ),
    (
        "should execute all indexes despite some failing when using backoffLimitPerIndex",
        |stage| {
            let status = json!({ "failedIndexes": "1,3", "completedIndexes": "0,2", "failed": 4, "succeeded": 2 });
            fails(
                stage,
                ODD_ONES_FAIL,
                json!({ "completions": 4, "backoffLimitPerIndex": 1 }),
                status,
            )
        },
    ),
    (
        "when the number of failed indexes exceeds maxFailedIndexes",
        |stage| {
            let spec = json!({ "parallelism": 1, "completions": 4, "backoffLimitPerIndex": 0, "maxFailedIndexes": 0 });
            fails(
                stage,
                "exit 1",
                spec,
                json!({ "failedIndexes": "0", "failed": 1 }),
            )
        },
    ),
    (
        "should mark indexes as failed when the FailIndex action is matched",
        |stage| {
            let spec = json!({ "completions": 2, "backoffLimitPerIndex": 1, "podFailurePolicy": on_code_one("FailIndex") });
            let status = json!({ "failedIndexes": "1", "completedIndexes": "0", "failed": 1, "succeeded": 1 });
            fails(stage, ODD_ONES_FAIL, spec, status)
        },
    ),
    (
        "with successPolicy should succeeded when all indexes succeeded",
        |stage| {
            let spec = json!({ "completions": 2, "successPolicy": { "rules": [{ "succeededCount": 2 }] } });
            has_done_enough(
                stage,
                "true",
                spec,
                json!({ "succeeded": 2, "failed": null }),
            )
        },
    ),
    (
        "with successPolicy succeededIndexes rule should succeeded",
        |stage| {
            let spec = json!({ "completions": 5, "successPolicy": { "rules": [{ "succeededIndexes": "0" }] } });
            has_done_enough(
                stage,
                ODD_ONES_FAIL,
                spec,
                json!({ "succeeded": 1, "completedIndexes": "0" }),
            )
        },
    ),
    (
        "with successPolicy succeededCount rule should succeeded",
        |stage| {
            let policy = json!({ "rules": [{ "succeededCount": 1 }] });
            let spec =
                json!({ "completions": 5, "backoffLimit": i32::MAX, "successPolicy": policy });
            has_done_enough(
                stage,
                ODD_ONES_FAIL,
                spec,
                json!({ "succeeded": 1, "completedIndexes": "0" }),
            )
        },
    ),
];

fn on_code_one(action: &str) -> Value {
    json!({ "rules": [{ "action": action, "onExitCodes": { "operator": "In", "values": [1] } }] })
}

/// Indexed, and two pods at a time, unless `spec` says otherwise.
fn begin(stage: &Stage, pod: Value, spec: Value) -> Result<()> {
    let template = merged(
        pod,
        json!({ "spec": { "restartPolicy": "Never", "terminationGracePeriodSeconds": 1 } }),
    );
    let usual = json!({ "parallelism": 2, "completionMode": "Indexed", "manualSelector": false, "template": template });
    stage
        .put("Job", "work", json!({ "spec": merged(usual, spec) }))
        .map(drop)
}

/// The Job as it is when it has ended.
fn ends(stage: &Stage, how: &str, reason: Option<&str>) -> Result<Value> {
    let job = stage.all("Job").until("work", |job| {
        is_true(job, "Complete") || is_true(job, "Failed")
    })?;
    assert!(is_true(&job, how), "{}", job["status"]);
    if let Some(reason) = reason {
        assert_eq!(
            condition(&job, how).map(|ending| &ending["reason"]),
            Some(&reason.into())
        );
    }
    Ok(job)
}

fn fails(stage: &Stage, script: &str, spec: Value, status: Value) -> Result<()> {
    begin(stage, stage.pod(script)?, spec)?;
    assert_has(&ends(stage, "Failed", None)?["status"], &status);
    Ok(())
}

fn has_done_enough(stage: &Stage, script: &str, spec: Value, status: Value) -> Result<()> {
    begin(stage, stage.pod(script)?, spec)?;
    let job = ends(stage, "Complete", Some("SuccessPolicy"))?;
    let met = condition(&job, "SuccessCriteriaMet").ok_or("SuccessCriteriaMet is missing")?;
    assert_has(met, &json!({ "status": "True", "reason": "SuccessPolicy" }));
    assert_has(
        &job["status"],
        &merged(
            status,
            json!({ "active": null, "ready": 0, "terminating": 0 }),
        ),
    );
    Ok(())
}

/// A pod that finds in `/data` what those before it have left.
fn remembering(stage: &Stage, script: &str, data: &TempDir) -> Result<Value> {
    let mut pod = stage.pod(script)?;
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{ "name": "data", "mountPath": "/data" }]);
    let volume = json!({ "name": "data", "hostPath": { "path": data.path().join("new"), "type": "DirectoryOrCreate" } });
    Ok(merged(
        pod,
        json!({ "spec": { "nodeSelector": { "kubernetes.io/hostname": "node-2" }, "volumes": [volume] } }),
    ))
}

/// Without the policy the Job would go on, and complete.
fn an_exit_code_fails_the_job(stage: &Stage) -> Result<()> {
    let data = tempfile::tempdir()?;
    let pod = remembering(
        stage,
        "[ -e /data/tried ] || { touch /data/tried; exit 1; }",
        &data,
    )?;
    let spec = json!({ "completionMode": "NonIndexed", "completions": 4, "podFailurePolicy": on_code_one("FailJob") });
    begin(stage, pod, spec)?;
    ends(stage, "Failed", Some("PodFailurePolicy")).map(drop)
}

/// Three pods are evicted, where two may fail. Those in their place end at once.
fn evictions_do_not_count(stage: &Stage) -> Result<()> {
    const IS_MARKED: &str = "[ -e /data/$JOB_COMPLETION_INDEX ]";
    let (data, pods) = (tempfile::tempdir()?, stage.all("Pod"));
    let script = format!("{IS_MARKED} || {{ touch /data/$JOB_COMPLETION_INDEX; sleep 3600; }}");
    let mut pod = remembering(stage, &script, &data)?;
    pod["spec"]["containers"][0]["readinessProbe"] = json!({ "exec": { "command": ["sh", "-c", IS_MARKED] }, "periodSeconds": 1, "timeoutSeconds": 30 });
    let rule = json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] });
    let spec = json!({ "parallelism": 3, "completions": 3, "backoffLimit": 2, "podFailurePolicy": { "rules": [rule] } });
    begin(stage, pod, spec)?;

    stage
        .all("Job")
        .until("work", |job| job["status"]["ready"] == 3)?;
    let running = pods.names("?fieldSelector=status.phase=Running")?;
    assert_eq!(running.len(), 3);
    for name in &running {
        let eviction =
            json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
        stage.kubectl.api.call(
            "POST",
            &pods.path(&format!("{name}/eviction")),
            Some(&eviction),
        )?;
    }
    running.iter().try_for_each(|name| pods.until_gone(name))?;
    assert_eq!(
        ends(stage, "Complete", Some("CompletionsReached"))?["status"]["succeeded"],
        3
    );
    Ok(())
}
