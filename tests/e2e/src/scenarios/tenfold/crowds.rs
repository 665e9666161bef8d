//! Limits that take so many objects or writes that they are passed by a tenth only. Ten times as
//! many would not fit under the cap, or take many minutes each.

use keelson_harness::{Result, eventually};
use serde_json::json;

use super::searches::about;
use super::{Limit, Rejection, Tenant, config_map};

pub const LIMITS: [Limit; 4] = [
    Limit {
        name: "spans of a trace",
        amount: 10_000,
        error: None,
        send: spans,
    },
    Limit {
        name: "revisions that revert searches",
        amount: 10_000,
        error: Some("410"),
        send: |tenant, count| {
            let first = format!(
                "&resource=configmaps&name=a&revision={}",
                revise(tenant, count)?
            );
            tenant.send("GET", &about(tenant, "history/object", &first), &[], "")
        },
    },
    Limit {
        name: "MB of an undelete",
        amount: 133,
        error: Some("128 MiB"),
        send: undelete,
    },
    Limit {
        name: "deleted objects of a plan",
        amount: 49_990,
        error: Some("at most 50000"),
        send: plan_deletion,
    },
];

/// A write that fails is a span too, and costs least.
fn spans(tenant: &Tenant, count: usize) -> Result<Rejection> {
    tenant.admin.run("create service clusterip a --tcp=80")?;
    let path = about(tenant, "trace", "&resource=services&name=a");
    let parent = format!(
        "00-{}-0000000000000001-01",
        tenant.get(&path)?["trace"].as_str().unwrap_or_default()
    );
    let delete = |_| {
        (
            tenant
                .head("DELETE", "/api/v1", "services/b")
                .header("traceparent", &parent),
            json!({}),
        )
    };
    tenant.many(count, 16, 404, delete)?;
    eventually("the trace is full, and says that it has more", || {
        let trace = tenant.get(&path)?;
        let (spans, omitted) = (
            trace["spans"].as_array().map_or(0, Vec::len),
            &trace["omitted"],
        );
        if spans == 10_000 && omitted != 0 {
            Ok(None)
        } else {
            Err(format!("{spans} and {omitted} spans").into())
        }
    })
}

/// Gives a ConfigMap so many revisions, and returns the first.
fn revise(tenant: &Tenant, count: usize) -> Result<String> {
    let created = tenant.admin.api.call(
        "POST",
        &tenant.path("/api/v1", "configmaps"),
        Some(&config_map("a", 0)),
    )?;
    let patch = |number: usize| json!({ "data": { "v": number.to_string() } });
    tenant.many(count - 1, 1, 200, |number| {
        (
            tenant.head("PATCH", "/api/v1", "configmaps/a"),
            patch(number),
        )
    })?;
    Ok(created["metadata"]["resourceVersion"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

/// An administrator asks, since the tenant's rights end with its namespace.
fn undelete(tenant: &Tenant, megabytes: usize) -> Result<Rejection> {
    let map = |number| {
        (
            tenant.head("POST", "/api/v1", "configmaps"),
            config_map(&format!("m{number}"), 1_000_000),
        )
    };
    tenant.many(megabytes, 1, 201, map)?;
    tenant
        .admin
        .run(&format!("delete namespace {}", tenant.name))?;
    let path = format!(
        "/keelson/v1/history/deleted?resource=namespaces&name={}",
        tenant.name
    );
    match tenant.admin.api.call("GET", &path, None) {
        Ok(deleted)
            if deleted["contents"]
                .as_array()
                .is_some_and(|contents| contents.len() > megabytes) =>
        {
            Ok(None)
        }
        Ok(_) => Err("objects are missing".into()),
        Err(rejection) => Ok(Some(rejection.to_string())),
    }
}

fn plan_deletion(tenant: &Tenant, count: usize) -> Result<Rejection> {
    tenant.grant("delete", "", "namespaces")?;
    let map = |number| json!({ "metadata": { "name": format!("m{number}") } });
    tenant.many(count, 16, 201, |number| {
        (tenant.head("POST", "/api/v1", "configmaps"), map(number))
    })?;
    tenant.post(
        "/keelson/v1/plan",
        &json!({ "action": "delete", "resource": "namespaces", "name": tenant.name }),
    )
}
