//! StorageVersionMigration: its API, and what it does to the objects of a CustomResourceDefinition.

use keelson_harness::{Result, eventually};
use serde_json::{Value, json};

use super::collection::{
    APPLY, Collection, MERGE, OPERATIONS, STRATEGIC, each, is_true, version_of,
};
use super::life_cycle::LifeCycle;
use super::stage::{Spec, Stage};

pub const SPECS: &[Spec] = &[
    ("CRUD operations for storageversionmigrations", operations),
    (
        "a migration rewrites the objects, and then the stored versions",
        objects_are_rewritten,
    ),
];

const MIGRATION: &str = "StorageVersionMigration";
const DEFINITION: &str = "CustomResourceDefinition";

fn operations(stage: &Stage) -> Result<()> {
    let status = |reason| json!({ "conditions": [{ "type": "Test", "status": "True", "reason": reason, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" }] });
    let life = LifeCycle::of(
        MIGRATION,
        json!({ "spec": { "resource": { "resource": "absent" } } }),
    );
    LifeCycle {
        patches: &[STRATEGIC, APPLY, MERGE, OPERATIONS],
        statuses: Some(["One", "Two"].map(status)),
        ..life
    }
    .run(stage)
}

fn objects_are_rewritten(stage: &Stage) -> Result<()> {
    /// More than the migrator lists at once.
    const OBJECTS: usize = 55;
    let group = format!("{}.example.com", stage.name);
    let (name, definitions) = (format!("barges.{group}"), stage.all(DEFINITION));
    let versions = |stored: &str| {
        ["v1", "v2"].map(|name| json!({ "name": name, "served": true, "storage": name == stored, "schema": { "openAPIV3Schema": { "type": "object" } } }))
    };
    let spec = json!({ "group": group, "scope": "Namespaced", "names": { "plural": "barges", "kind": "Barge" }, "versions": versions("v1") });
    stage.put(DEFINITION, &name, json!({ "spec": spec }))?;
    definitions.until(&name, |definition| is_true(definition, "Established"))?;
    let barges = Collection::new(
        &stage.kubectl.api,
        &format!("{group}/v1"),
        "Barge",
        Some(&stage.name),
    );
    for number in 0..OBJECTS {
        barges.create(&json!({ "metadata": { "name": format!("b{number}") } }))?;
    }
    let switched = version_of(&definitions.patch(
        &name,
        MERGE,
        &json!({ "spec": { "versions": versions("v2") } }),
    )?)?;
    let migrate = |suffix: &str| {
        let own = format!("{}-{suffix}", stage.name);
        stage.put(
            MIGRATION,
            &own,
            json!({ "spec": { "resource": { "group": group, "resource": "barges" } } }),
        )?;
        stage
            .all(MIGRATION)
            .until(&own, |it| is_true(it, "Succeeded") || is_true(it, "Failed"))
    };
    let stored_versions = || {
        definitions
            .get(&name)
            .map(|definition| definition["status"]["storedVersions"].clone())
    };
    let until_writable = |expected: bool| {
        eventually("the policy has changed", || {
            match stage.kubectl.api.call(
                "PUT",
                &barges.path("b7?dryRun=All"),
                Some(&barges.get("b7")?),
            ) {
                response if response.is_ok() == expected => Ok(()),
                response => Err(format!("{response:?}").into()),
            }
        })
    };

    let rule = json!({ "apiGroups": [group], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["barges"] });
    let policy = json!({ "matchConstraints": { "resourceRules": [rule] }, "validations": [{ "expression": "object.metadata.name != 'b7'" }] });
    stage.put(
        "ValidatingAdmissionPolicy",
        &stage.name,
        json!({ "spec": policy }),
    )?;
    let binding = json!({ "spec": { "policyName": stage.name, "validationActions": ["Deny"] } });
    stage.put("ValidatingAdmissionPolicyBinding", &stage.name, binding)?;
    until_writable(false)?;
    let failed = migrate("rejected")?;
    assert!(
        is_true(&failed, "Failed") && failed["status"].to_string().contains("/b7"),
        "{failed}"
    );
    assert_eq!(stored_versions()?, json!(["v1", "v2"]));

    stage
        .all("ValidatingAdmissionPolicyBinding")
        .delete(&stage.name)?;
    until_writable(true)?;
    assert!(is_true(&migrate("whole")?, "Succeeded"));
    assert_eq!(stored_versions()?, json!(["v2"]));
    let migrated = barges.get("")?["items"].take();
    let is_rewritten = |barge: &&Value| version_of(barge).is_ok_and(|version| version > switched);
    assert_eq!(each(&migrated).filter(is_rewritten).count(), OBJECTS);

    assert!(is_true(&migrate("again")?, "Succeeded"));
    assert_eq!(
        barges.get("")?["items"],
        migrated,
        "objects that are current were written again"
    );
    Ok(())
}
