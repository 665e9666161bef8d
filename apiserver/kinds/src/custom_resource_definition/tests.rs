//! Definitions that are accepted, and what is said of those that are not.

use serde_json::{Value, json};

use super::*;

fn definition() -> Value {
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object",
                "properties": {"spec": {"type": "object", "properties": {"size": {"type": "integer"}}}},
            }}}],
        },
        "status": {"storedVersions": ["v1"]},
    })
}

fn mistakes(definition: &Value) -> Vec<String> {
    let mut errors = Errors::new();
    validate(definition, &mut errors);
    errors.into_vec().iter().map(ToString::to_string).collect()
}

#[test]
fn names_and_versions_follow_rules() {
    assert_eq!(mistakes(&definition()), [""; 0]);
    let table = [
        (
            "/spec/group",
            json!("other.com"),
            vec![
                r#"metadata.name: Invalid value: "widgets.example.com": must be spec.names.plural+"."+spec.group"#,
            ],
        ),
        (
            "/spec/scope",
            json!("World"),
            vec![
                r#"spec.scope: Unsupported value: "World": supported values: "Cluster", "Namespaced""#,
            ],
        ),
        (
            "/spec/names/kind",
            json!(""),
            vec!["spec.names.kind: Required value"],
        ),
        (
            "/spec/names/listKind",
            json!("Widget"),
            vec![
                r#"spec.names.listKind: Invalid value: "Widget": kind and listKind may not be the same"#,
            ],
        ),
        (
            "/spec/versions/0/storage",
            json!(false),
            vec![
                "spec.versions: Invalid value: must have exactly one version marked as storage version",
            ],
        ),
        (
            "/status/storedVersions",
            json!([]),
            vec!["status.storedVersions: Invalid value: []: must have at least one stored version"],
        ),
    ];
    for (pointer, value, expected) in table {
        let mut definition = definition();
        *definition.pointer_mut(pointer).unwrap() = value;
        assert_eq!(mistakes(&definition), expected, "{pointer}");
    }
}

#[test]
fn schemas_are_structural() {
    const SCHEMA: &str = "spec.validation.openAPIV3Schema";
    let table = [
        (
            json!({"type": "string"}),
            vec![format!(
                r#"{SCHEMA}.type: Invalid value: "string": must be object at the root"#
            )],
        ),
        (
            json!({"type": "object", "properties": {"a": {}}}),
            vec![format!(
                "{SCHEMA}.properties[a].type: Required value: must not be empty for specified object fields"
            )],
        ),
        (
            json!({"type": "object", "properties": {"a": {"type": "array"}}}),
            vec![format!(
                "{SCHEMA}.properties[a].items: Required value: must be specified"
            )],
        ),
        (
            json!({"type": "object", "properties": {"a": {"type": "integer", "default": "x"}}}),
            vec![format!(
                r#"{SCHEMA}.properties[a].default: Invalid value: "string":  in body must be of type integer: "string""#
            )],
        ),
    ];
    for (schema, expected) in table {
        let mut definition = definition();
        definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = schema.clone();
        assert_eq!(mistakes(&definition), expected, "{schema}");
    }
}

#[test]
fn defaults_are_set_and_the_storage_version_is_noted() {
    let mut definition = definition();
    definition["spec"]["names"] = json!({"plural": "widgets", "kind": "Widget"});
    DefinitionStrategy.default(&mut definition);
    assert_eq!(definition["spec"]["names"]["singular"], "widget");
    assert_eq!(definition["spec"]["names"]["listKind"], "WidgetList");
    definition["spec"]["versions"][0]["name"] = "v2".into();
    note_storage_version(&mut definition);
    assert_eq!(definition["status"]["storedVersions"], json!(["v1", "v2"]));
}

#[test]
fn a_conditions_time_is_that_of_its_last_change() {
    let mut definition = definition();
    set_condition(
        &mut definition,
        "Established",
        "False",
        "Installing",
        "m",
        "2026-01-01T00:00:00Z",
    );
    set_condition(
        &mut definition,
        "Established",
        "False",
        "NotAccepted",
        "m",
        "2026-01-02T00:00:00Z",
    );
    assert_eq!(
        condition(&definition, "Established").unwrap()["lastTransitionTime"],
        "2026-01-01T00:00:00Z"
    );
    set_condition(
        &mut definition,
        "Established",
        "True",
        "InitialNamesAccepted",
        "m",
        "2026-01-03T00:00:00Z",
    );
    assert_eq!(
        condition(&definition, "Established").unwrap()["lastTransitionTime"],
        "2026-01-03T00:00:00Z"
    );
    assert!(is_true(&definition, "Established"));
}
