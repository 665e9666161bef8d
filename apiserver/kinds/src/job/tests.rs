use super::*;

fn completed(mut job: Value) -> Value {
    let schema = apiserver_schema::builtin()
        .kind("batch", "v1", "Job")
        .expect("a kind");
    apiserver_schema::default(&mut job, schema);
    JobStrategy.default(&mut job);
    job
}

fn job() -> Value {
    let mut job = completed(
        json!({"metadata": {"name": "pi", "uid": "u1"}, "spec": {"template": {
        "spec": {"restartPolicy": "Never", "containers": [{"name": "pi", "image": "perl:5"}]}}}}),
    );
    selector::generate(&mut job);
    selector::share_labels(&mut job);
    job
}

fn texts(errors: Errors) -> Vec<String> {
    errors.into_vec().iter().map(ToString::to_string).collect()
}

fn validate(job: &Value) -> Vec<String> {
    let mut errors = Errors::new();
    let (spec, path) = (job.sub("spec"), Path::root("spec"));
    selector::validate_generated(job, &mut errors);
    spec::validate(spec, &path, &mut errors);
    selector::validate(spec, &path, &mut errors);
    validate_hostnames(job, &mut errors);
    texts(errors)
}

#[test]
fn a_job_finds_its_pods_by_its_uid() {
    let mut job = job();
    assert_eq!(validate(&job), [""; 0]);
    assert_eq!(
        job.at(&["spec", "selector"]),
        &json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u1"}})
    );
    assert_eq!(
        job.at(&["metadata", "labels"]),
        job.at(&["spec", "template", "metadata", "labels"])
    );
    let spec = job.sub("spec");
    assert_eq!(
        (
            spec.int("completions"),
            spec.int("parallelism"),
            spec.int("backoffLimit")
        ),
        (Some(1), Some(1), Some(6))
    );

    job["metadata"]["name"] = "pi-2".into();
    selector::rename(&mut job, "pi");
    assert_eq!(validate(&job), [""; 0]);
    assert_eq!(job.at(&["metadata", "labels"]).text("job-name"), "pi-2");
}

#[test]
fn jobs_are_validated() {
    type Change = fn(&mut Value);
    let table: [(Change, &str); 9] = [
        (
            |spec| spec["template"]["spec"]["restartPolicy"] = "Always".into(),
            "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\"",
        ),
        (
            |spec| spec["parallelism"] = (-1).into(),
            "spec.parallelism: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            |spec| spec["maxFailedIndexes"] = 1.into(),
            "spec.backoffLimitPerIndex: Required value: when maxFailedIndexes is specified; spec.maxFailedIndexes: Invalid value: 1: requires indexed completion mode",
        ),
        (
            |spec| {
                spec["completionMode"] = "Indexed".into();
                spec["completions"] = Value::Null;
            },
            "spec.completions: Required value: when completion mode is Indexed",
        ),
        (
            |spec| spec["podFailurePolicy"] = json!({"rules": [{"action": "FailJob"}]}),
            "spec.podFailurePolicy.rules[0]: Invalid value: specifying one of OnExitCodes and OnPodConditions is required; spec.podReplacementPolicy: Unsupported value: \"TerminatingOrFailed\": supported values: \"Failed\"",
        ),
        (
            |spec| {
                spec["podReplacementPolicy"] = "Failed".into();
                spec["podFailurePolicy"] = json!({"rules": [
                    {"action": "", "onExitCodes": {"operator": "In", "containerName": "x", "values": [3, 0]}}]});
            },
            "spec.podFailurePolicy.rules[0].action: Required value: valid values: [\"Count\" \"FailIndex\" \"FailJob\" \"Ignore\"]; spec.podFailurePolicy.rules[0].onExitCodes.containerName: Invalid value: \"x\": must be one of the container or initContainer names in the pod template; spec.podFailurePolicy.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for the In operator; spec.podFailurePolicy.rules[0].onExitCodes.values: Invalid value: [3,0]: must be ordered",
        ),
        (
            |spec| {
                spec["completionMode"] = "Indexed".into();
                spec["successPolicy"] =
                    json!({"rules": [{"succeededIndexes": "0", "succeededCount": 2}]});
            },
            "spec.successPolicy.rules[0].succeededCount: Invalid value: 2: must be less than or equal to 1 (the number of specified completions); spec.successPolicy.rules[0].succeededCount: Invalid value: 2: must be less than or equal to 1 (the number of indexes in the specified succeededIndexes field)",
        ),
        (
            |spec| spec["managedBy"] = "me".into(),
            "spec.managedBy: Invalid value: \"me\": must be a domain-prefixed path (such as \"acme.io/foo\")",
        ),
        (
            |spec| spec["template"]["metadata"]["labels"]["job-name"] = "other".into(),
            "must be 'pi'",
        ),
    ];
    for (change, expected) in table {
        let mut job = job();
        change(&mut job["spec"]);
        let found = validate(&job).join("; ");
        assert!(
            found == expected || (expected.len() < 20 && found.contains(expected)),
            "{found}"
        );
    }
}

#[test]
fn a_waiting_job_may_be_sent_elsewhere() {
    let (old, mut new) = (job(), job());
    new["spec"]["template"]["spec"]["nodeSelector"] = json!({"zone": "a"});
    new["spec"]["parallelism"] = 3.into();
    let validate = |new: &Value, old: &Value| {
        let mut errors = Errors::new();
        update::validate(new, old, &mut errors);
        texts(errors)
    };
    let refused = validate(&new, &old);
    assert!(
        refused.len() == 1
            && refused[0].starts_with("spec.template: ")
            && refused[0].ends_with("field is immutable")
    );
    let mut waiting = old.clone();
    waiting["spec"]["suspend"] = true.into();
    assert_eq!(validate(&new, &waiting), [""; 0]);
    new["spec"]["completions"] = 9.into();
    assert_eq!(
        validate(&new, &waiting),
        ["spec.completions: Invalid value: 9: field is immutable"]
    );
}

#[test]
fn an_end_stays_an_end() {
    let condition = |kind: &str| json!({"type": kind, "status": "True"});
    let with = |status: Value| {
        let mut job = job();
        job["status"] = status;
        job
    };
    let times = ("2026-01-01T00:00:00Z", "2026-01-01T00:01:00Z");
    let running = with(json!({"startTime": times.0, "active": 1}));
    let conditions = json!([condition("SuccessCriteriaMet"), condition("Complete")]);
    let complete = with(
        json!({"startTime": times.0, "completionTime": times.1, "succeeded": 1, "conditions": conditions}),
    );
    let validate = |new: &Value, old: &Value| {
        let mut errors = Errors::new();
        status::validate(new, old, &mut errors);
        texts(errors)
    };
    assert_eq!(validate(&running, &with(json!({}))), [""; 0]);
    assert_eq!(validate(&complete, &running), [""; 0]);
    let back = validate(&running, &complete).join("; ");
    for expected in [
        "cannot disable the terminal Complete=True condition",
        "cannot decrease the succeeded counter",
    ] {
        assert!(back.contains(expected), "{back}");
    }
    let early = with(
        json!({"startTime": times.0, "completionTime": times.1, "conditions": [condition("Complete")]}),
    );
    assert_eq!(
        validate(&early, &running),
        [
            "status.conditions: Invalid value: cannot set Complete=True condition without the SuccessCriteriaMet=true condition"
        ]
    );
}
