//! Lists in pages, the order in which a namespace is emptied, and tokens.

use keelson_harness::Result;
use serde_json::json;

use super::collection::{assert_has, condition, each, is_rejection, name_of, version_of};
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    (
        "should return chunks of results for list calls",
        lists_come_in_pages,
    ),
    ("namespace deletion should delete pod first", pods_go_first),
    (
        "should create a serviceAccountToken and ensure a successful TokenReview",
        a_token_is_reviewed,
    ),
    (
        "should update ConfigMap successfully",
        an_update_needs_no_version,
    ),
];

/// The suite has 400 objects, and reads them three times.
fn lists_come_in_pages(stage: &Stage) -> Result<()> {
    const COUNT: usize = 60;
    const PAGE: usize = 17;
    let templates = stage.all("PodTemplate");
    let names: Vec<_> = (0..COUNT)
        .map(|number| format!("template-{number:02}"))
        .collect();
    for name in &names {
        stage.put(
            "PodTemplate",
            name,
            json!({ "template": stage.pod("true")? }),
        )?;
    }
    let mut page = templates.get(&format!("?limit={PAGE}"))?;
    let (version, mut seen) = (version_of(&page)?, Vec::<String>::new());
    loop {
        assert!(each(&page["items"]).count() <= PAGE);
        assert_eq!(version_of(&page)?, version);
        seen.extend(each(&page["items"]).map(|item| name_of(item).to_owned()));
        let Some(token) = page["metadata"]["continue"].as_str() else {
            break;
        };
        assert_eq!(page["metadata"]["remainingItemCount"], COUNT - seen.len());
        page = templates.get(&format!("?limit={PAGE}&continue={token}"))?;
    }
    assert_has(&page["metadata"], &json!({ "remainingItemCount": null }));
    assert_eq!(seen, names);
    assert_eq!(templates.names(&format!("?limit={}", COUNT + 1))?, names);
    Ok(())
}

fn pods_go_first(stage: &Stage) -> Result<()> {
    let (namespaces, pods) = (stage.all("Namespace"), stage.all("Pod"));
    let mut pod = stage.pod("sleep 3600")?;
    pod["metadata"]["finalizers"] = json!(["example.com/held"]);
    stage.start("held", pod)?;
    stage.put("ConfigMap", "later", json!({ "data": { "key": "value" } }))?;

    namespaces.delete(&stage.name)?;
    let namespace = namespaces.until(&stage.name, |one| {
        condition(one, "NamespaceDeletionContentFailure").is_some()
    })?;
    assert_eq!(namespace["status"]["phase"], "Terminating");
    pods.until("held", |pod| {
        pod["metadata"]["deletionTimestamp"].is_string() && pod["status"]["phase"] != "Running"
    })?;
    stage.all("ConfigMap").get("later")?;

    pods.update("held", |pod| pod["metadata"]["finalizers"] = json!([]))?;
    pods.until_gone("held")?;
    namespaces.until_gone(&stage.name)
}

/// The request says nothing: no name, no audience, no duration.
fn a_token_is_reviewed(stage: &Stage) -> Result<()> {
    let api = &stage.kubectl.api;
    stage.put("ServiceAccount", "clerk", json!({}))?;
    let request = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": { "audiences": null } });
    let granted = api.call(
        "POST",
        &stage.all("ServiceAccount").path("clerk/token"),
        Some(&request),
    )?;
    let review = json!({ "spec": { "token": granted["status"]["token"] } });
    let review = api.call(
        "POST",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        Some(&review),
    )?;
    assert_has(
        &review["status"],
        &json!({ "authenticated": true, "error": null }),
    );
    Ok(())
}

fn an_update_needs_no_version(stage: &Stage) -> Result<()> {
    let maps = stage.all("ConfigMap");
    stage.put("ConfigMap", "notes", json!({ "data": { "old": "1" } }))?;
    let response = maps.offer(
        "PUT",
        "notes",
        &json!({ "metadata": { "name": "notes" }, "data": { "new": "2" } }),
    )?;
    assert!(!is_rejection(&response), "{response}");
    assert_eq!(maps.get("notes")?["data"], json!({ "new": "2" }));
    Ok(())
}
