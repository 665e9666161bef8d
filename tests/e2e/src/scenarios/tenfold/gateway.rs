//! The limits of the gateway. No rule has a backend, so a request that finds its rule gets 503.

use std::net::TcpStream;

use keelson_harness::{MACHINE, Result, eventually, exchange};
use serde_json::{Value, json};

use super::{Limit, Rejection, Tenant, at_once};

pub const LIMITS: [Limit; 5] = [
    Limit {
        name: "gateway: paths of an Ingress",
        amount: 5000,
        error: Some("too large"),
        send: |tenant, count| {
            serve(
                tenant,
                false,
                (0..count).map(|number| format!("/{number}")),
                "/0",
            )
        },
    },
    Limit {
        name: "gateway: regular expressions of an Ingress",
        amount: 100,
        error: Some("regular expressions"),
        send: costly_rules,
    },
    Limit {
        name: "gateway: bytes of headers",
        amount: 65_000,
        error: Some("too large"),
        send: |tenant, bytes| {
            serve(tenant, false, ["/".to_owned()], "/")?;
            get(tenant, "/", &"x".repeat(bytes))
        },
    },
    Limit {
        name: "gateway: bytes of a path for costly expressions",
        amount: 5000,
        error: Some("414"),
        send: |tenant, bytes| {
            costly_rules(tenant, 1)?;
            get(tenant, &matching(bytes), "")
        },
    },
    Limit {
        name: "gateway: costly searches at once",
        amount: 256,
        error: None,
        send: |tenant, count| {
            costly_rules(tenant, 1)?;
            at_once(count, || get(tenant, &matching(600), ""))
        },
    },
];

fn costly_rules(tenant: &Tenant, count: usize) -> Result<Rejection> {
    serve(
        tenant,
        true,
        (0..count).map(|number| format!("/.*[a-m].{{500}}/v{number}$")),
        &matching(510),
    )
}

fn matching(bytes: usize) -> String {
    format!("/{}/v0", "a".repeat(bytes))
}

/// Waits until a request for `probe` finds a rule, or an event tells of a limit.
fn serve(
    tenant: &Tenant,
    is_regex: bool,
    paths: impl IntoIterator<Item = String>,
    probe: &str,
) -> Result<Rejection> {
    let backend = json!({ "service": { "name": "none", "port": { "number": 80 } } });
    let rule =
        |path| json!({ "path": path, "pathType": "ImplementationSpecific", "backend": backend });
    let rules = json!([{ "host": host(tenant), "http": { "paths": Value::from_iter(paths.into_iter().map(rule)) } }]);
    let annotations = json!({ "nginx.ingress.kubernetes.io/use-regex": is_regex.to_string() });
    let ingress = json!({ "metadata": { "name": "a", "annotations": annotations }, "spec": { "rules": rules } });
    if let Some(rejection) = tenant.post(
        &tenant.path("/apis/networking.k8s.io/v1", "ingresses"),
        &ingress,
    )? {
        return Ok(Some(rejection));
    }
    eventually("the gateway has the Ingress", || {
        let events = tenant.admin.get("events")?;
        let mut messages = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|event| event["message"].as_str());
        match messages.find(|message| message.contains("regular expressions")) {
            Some(message) => Ok(Some(message.to_owned())),
            None => get(tenant, probe, "")?.map_or(Ok(None), |rejection| Err(rejection.into())),
        }
    })
}

fn host(tenant: &Tenant) -> String {
    format!("{}.test", tenant.name)
}

fn get(tenant: &Tenant, path: &str, cookie: &str) -> Result<Rejection> {
    let stream = TcpStream::connect((MACHINE, 80))?;
    Ok(
        match exchange(
            stream,
            "GET",
            path,
            &[("Host", &host(tenant)), ("Cookie", cookie)],
            b"",
        ) {
            Ok(response) if response.code == 503 => None,
            Ok(response) if response.code == 431 => Some("431 too large".to_owned()),
            Ok(response) => Some(response.code.to_string()),
            Err(error) => Some(format!("too large, and closed: {error}")),
        },
    )
}
