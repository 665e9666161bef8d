//! What a pod can make its node hold: environment, arguments, volumes and logs.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::{Limit, Rejection, Tenant, config_map};

/// The size of the value in the ConfigMap `a`. Linux passes no value of more than 128 KiB to a
/// process.
const VALUE: usize = 100_000;
const TOO_LARGE: &str = "would be larger than";

pub const LIMITS: [Limit; 5] = [
    Limit {
        name: "node: bytes of an environment",
        amount: 8 << 20,
        error: Some("larger than 8 MiB"),
        send: |tenant, bytes| {
            let env = (0..bytes / VALUE).map(|number| variable(&format!("V{number}")));
            start(
                tenant,
                config_map("a", VALUE),
                json!({ "env": Value::from_iter(env) }),
                json!([]),
            )
        },
    },
    Limit {
        name: "node: variables of an environment",
        amount: 110_000,
        error: Some("larger than 8 MiB"),
        send: variables,
    },
    Limit {
        name: "node: bytes of arguments",
        amount: 8 << 20,
        error: Some("larger than 8 MiB"),
        send: |tenant, bytes| {
            let container = json!({ "env": [variable("V")], "args": vec!["$(V)"; bytes / VALUE] });
            start(tenant, config_map("a", VALUE), container, json!([]))
        },
    },
    Limit {
        name: "node: bytes of volumes",
        amount: 127 << 20,
        error: Some("larger than 128 MiB"),
        send: volumes,
    },
    Limit {
        name: "node: MB of a container's log",
        amount: 48,
        error: None,
        send: log,
    },
];

/// Creates the pod `a`, whose only container has these fields.
pub fn create(tenant: &Tenant, image: &str, mut container: Value, volumes: Value) -> Result<()> {
    (container["name"], container["image"]) = (
        "main".into(),
        format!("{}/{image}:1", tenant.registry).into(),
    );
    let spec = json!({
        "containers": [container], "volumes": volumes, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0,
    });
    let rejection = tenant.post(
        &tenant.path("/api/v1", "pods"),
        &json!({ "metadata": { "name": "a" }, "spec": spec }),
    )?;
    rejection.map_or(Ok(()), |rejection| Err(rejection.into()))
}

fn variable(name: &str) -> Value {
    json!({ "name": name, "valueFrom": { "configMapKeyRef": { "name": "a", "key": "v" } } })
}

/// Served if the agent hands the container to the runtime. Linux then starts it, or finds its
/// arguments too long.
fn start(tenant: &Tenant, map: Value, mut container: Value, volumes: Value) -> Result<Rejection> {
    tenant
        .admin
        .api
        .call("POST", &tenant.path("/api/v1", "configmaps"), Some(&map))?;
    container["command"] = json!(["true"]);
    create(tenant, "busybox", container, volumes)?;
    eventually("the container ends, or an event tells of a limit", || {
        let state = tenant.admin.get("pod a")?["status"]["containerStatuses"][0]["state"].clone();
        if state["terminated"].is_object() {
            let log = tenant.admin.run("logs a")?;
            let is_served = state["terminated"]["exitCode"] == 0
                || format!("{state} {log}").contains("argument list too long");
            return Ok((!is_served).then(|| format!("{state} {log}")));
        }
        let events = tenant.admin.get("events")?;
        let mut messages = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|event| event["message"].as_str());
        let rejection = messages
            .find(|message| message.contains(TOO_LARGE))
            .ok_or(state.to_string())?;
        Ok(Some(rejection.to_owned()))
    })
}

/// Each has a short name and no value.
fn variables(tenant: &Tenant, count: usize) -> Result<Rejection> {
    const KEYS: usize = 1000;
    let data = Value::from_iter((0..KEYS).map(|number| (format!("{number:x}"), "")));
    let source =
        |number| json!({ "prefix": format!("{number:x}_"), "configMapRef": { "name": "a" } });
    let container = json!({ "envFrom": Value::from_iter((0..count / KEYS).map(source)) });
    start(
        tenant,
        json!({ "metadata": { "name": "a" }, "data": data }),
        container,
        json!([]),
    )
}

fn volumes(tenant: &Tenant, bytes: usize) -> Result<Rejection> {
    const VOLUMES: usize = 4;
    let items = (0..bytes / VOLUMES / 1_000_000)
        .map(|number| json!({ "key": "v", "path": number.to_string() }));
    let source = json!({ "name": "a", "items": Value::from_iter(items) });
    let volumes =
        (0..VOLUMES).map(|number| json!({ "name": format!("v{number}"), "configMap": source }));
    let mounts = (0..VOLUMES)
        .map(|number| json!({ "name": format!("v{number}"), "mountPath": format!("/v{number}") }));
    start(
        tenant,
        config_map("a", 1_000_000),
        json!({ "volumeMounts": Value::from_iter(mounts) }),
        volumes.collect(),
    )
}

/// Prints lines of 1,000 bytes.
pub fn print(bytes: usize) -> String {
    format!("yes {} | head -c {bytes}", "x".repeat(999))
}

/// All of the log is kept while it fits, and else its newest four to five files.
fn log(tenant: &Tenant, megabytes: usize) -> Result<Rejection> {
    let bytes = megabytes * 1_000_000;
    create(
        tenant,
        "busybox",
        json!({ "command": ["sh", "-c", print(bytes)] }),
        json!([]),
    )?;
    crate::scenarios::pods::phase(&tenant.admin, "a", "Succeeded")?;
    let mut log = tenant.begin("GET", &tenant.path("/api/v1", "pods/a/log"), &[], "")??;
    let kept = std::io::copy(&mut log, &mut std::io::sink())? as usize;
    let expected = if bytes < 50 << 20 {
        bytes..=bytes
    } else {
        38 << 20..=50 << 20
    };
    if expected.contains(&kept) {
        Ok(None)
    } else {
        Err(format!("{kept} bytes are kept").into())
    }
}
