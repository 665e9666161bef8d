//! For every kind, a second server-side apply changes nothing. Tools that apply again and again
//! would otherwise see drift.

mod samples;

use std::collections::BTreeSet;

use http::Method;
use serde_json::{Value, json};

use crate::apply::apply_at;
use crate::harness::{Cluster, Rest, eventually};

/// Returns the path of the collection of each kind that can be applied, by its apiVersion and kind.
async fn collections(client: &mut Rest) -> Vec<((String, String), String)> {
    let (_, groups) = client.json(Method::GET, "/apis", Value::Null).await;
    let versions = items(&groups["groups"]).flat_map(|group| items(&group["versions"]));
    let mut found = Vec::new();
    for version in versions
        .map(|version| text(&version["groupVersion"]))
        .chain(["v1".to_owned()])
    {
        let root = if version == "v1" {
            "/api/v1".to_owned()
        } else {
            format!("/apis/{version}")
        };
        let (_, list) = client.json(Method::GET, &root, Value::Null).await;
        for resource in items(&list["resources"]) {
            let name = text(&resource["name"]);
            if !name.contains('/') && items(&resource["verbs"]).any(|verb| verb == "patch") {
                let scope = if resource["namespaced"] == true {
                    "/namespaces/default"
                } else {
                    ""
                };
                found.push((
                    (version.clone(), text(&resource["kind"])),
                    format!("{root}{scope}/{name}"),
                ));
            }
        }
    }
    found
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns the object without the fields that a write of its status, or of its owners, changes.
fn content(object: &Value) -> Value {
    let mut content = object.clone();
    content["status"] = Value::Null;
    content["metadata"]["managedFields"] = Value::Null;
    content["metadata"]["resourceVersion"] = Value::Null;
    content
}

/// Describes a difference between two responses. The API server's own controllers may have written
/// the status between them.
fn drift(before: &Value, after: &Value) -> Option<String> {
    let is_same = if before["status"] == after["status"] {
        before == after
    } else {
        content(before) == content(after)
    };
    (!is_same).then(|| format!("from {before}\n  to {after}"))
}

/// Writes each sample, by a create if `creates_first`, and applies it twice.
///
/// The applies are forced, as those of GitOps tools are: a value that the server has respelled or
/// defaulted conflicts with its creator.
async fn check_all_kinds(creates_first: bool) {
    let (_cluster, mut client) = Cluster::with_admin().await;
    client
        .create(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
            samples::definition("Widget"),
        )
        .await;
    client
        .create(
            "/api/v1/namespaces/default/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    client
        .once("/apis/example.com/v1", |list| list["resources"].is_array())
        .await;
    let (collections, samples) = (collections(&mut client).await, samples::all());
    let type_of = |sample: &Value| (text(&sample["apiVersion"]), text(&sample["kind"]));
    let sampled = BTreeSet::from_iter(samples.iter().map(type_of));
    assert_eq!(
        sampled,
        collections.iter().map(|(kind, _)| kind.clone()).collect(),
        "each kind needs a sample"
    );

    let (mut failures, mut applied) = (Vec::new(), Vec::new());
    for sample in &samples {
        let (_, collection) = collections
            .iter()
            .find(|(kind, _)| *kind == type_of(sample))
            .expect("it is served");
        let path = format!("{collection}/{}", text(&sample["metadata"]["name"]));
        let created = match creates_first {
            true => Some(
                client
                    .json(Method::POST, collection, sample.clone())
                    .await
                    .1,
            ),
            false => None,
        };
        let (code, first) = apply_at(&mut client, &path, "gitops", true, sample).await;
        if code != if creates_first { 200 } else { 201 } {
            failures.push(format!("{path}: the first apply got {first}"));
            continue;
        }
        if let Some(created) = created.filter(|created| content(created) != content(&first)) {
            failures.push(format!(
                "{path}: an apply changed what was created\nfrom {created}\n  to {first}"
            ));
        }
        applied.push((path, sample, first));
    }

    // Times are in seconds, so one that is written again would not differ before the next second.
    let last_write = jiff::Timestamp::now().as_second();
    eventually("the next second", async || {
        jiff::Timestamp::now().as_second() > last_write
    })
    .await;
    for (path, sample, first) in applied {
        let (_, second) = apply_at(&mut client, &path, "gitops", true, sample).await;
        failures.extend(
            drift(&first, &second)
                .map(|drift| format!("{path}: a second apply changed it\n{drift}")),
        );
        let (_, patched) = client.json(Method::PATCH, &path, json!({})).await;
        failures.extend(
            drift(&second, &patched)
                .map(|drift| format!("{path}: an empty patch changed it\n{drift}")),
        );
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_apply_changes_nothing() {
    check_all_kinds(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_apply_changes_nothing_after_a_create() {
    check_all_kinds(true).await;
}
