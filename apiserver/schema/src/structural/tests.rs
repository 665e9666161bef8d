//! Schemas as definitions have them, and what becomes of objects under them.

use serde_json::{Value, json};

use super::Schema;

fn widget() -> Schema {
    Schema::read(Some(&json!({
        "type": "object",
        "required": ["spec"],
        "properties": {
            "spec": {
                "type": "object",
                "required": ["size"],
                "properties": {
                    "size": {"type": "integer", "format": "int32", "minimum": 1, "maximum": 10},
                    "color": {"type": "string", "enum": ["red", "blue"], "default": "red"},
                    "name": {"type": "string", "pattern": "^[a-z]+$", "maxLength": 5},
                    "port": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
                    "since": {"type": "string", "format": "date-time"},
                    "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                        "properties": {"known": {"type": "object", "properties": {"a": {"type": "string"}}}}},
                    "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                    "parts": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
                        "maxItems": 3,
                        "items": {"type": "object", "required": ["id"], "properties": {
                            "id": {"type": "string"},
                            "count": {"type": "integer", "default": 1},
                            "note": {"type": "string", "nullable": true}}}},
                    "tags": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
                    "template": {"type": "object", "x-kubernetes-embedded-resource": true, "properties": {
                        "spec": {"type": "object", "properties": {"x": {"type": "integer"}}}}},
                },
            },
        },
    })))
}

fn messages(spec: Value, old: Option<Value>) -> Vec<String> {
    let object = |spec: Value| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {}, "spec": spec});
    let old = old.map(object);
    let errors = widget().validate(&object(spec), old.as_ref(), "");
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn mistakes_are_told_in_known_words() {
    let table = [
        (json!({"size": 1}), vec![]),
        (json!({}), vec!["spec.size: Required value"]),
        (
            json!({"size": 11}),
            vec![
                "spec.size: Invalid value: 11: spec.size in body should be less than or equal to 10",
            ],
        ),
        (
            json!({"size": "1"}),
            vec![
                r#"spec.size: Invalid value: "string": spec.size in body must be of type integer: "string""#,
            ],
        ),
        (
            json!({"size": 1, "color": "green"}),
            vec![r#"spec.color: Unsupported value: "green": supported values: "red", "blue""#],
        ),
        (
            json!({"size": 1, "name": "A"}),
            vec![r#"spec.name: Invalid value: "A": spec.name in body should match '^[a-z]+$'"#],
        ),
        (
            json!({"size": 1, "name": "abcdef"}),
            vec!["spec.name: Too long: may not be more than 5 bytes"],
        ),
        (
            json!({"size": 1, "port": 80, "since": "2026-01-01T00:00:00Z"}),
            vec![],
        ),
        (json!({"size": 1, "port": "http"}), vec![]),
        (
            json!({"size": 1, "since": "yesterday"}),
            vec![
                r#"spec.since: Invalid value: "yesterday": spec.since in body must be of type date-time: "yesterday""#,
            ],
        ),
        (
            json!({"size": 1, "parts": [{"id": "a"}, {}]}),
            vec!["spec.parts[1].id: Required value"],
        ),
        (
            json!({"size": 1, "parts": [{"id": "a"}, {"id": "b"}, {"id": "c"}, {"id": "d"}]}),
            vec!["spec.parts: Too many: 4: must have at most 3 items"],
        ),
        (
            json!({"size": 1, "labels": {"a": 1}}),
            vec![
                r#"spec.labels.a: Invalid value: "integer": spec.labels.a in body must be of type string: "integer""#,
            ],
        ),
    ];
    for (spec, expected) in table {
        assert_eq!(messages(spec.clone(), None), expected, "{spec}");
    }
}

#[test]
fn what_was_wrong_already_may_stay() {
    let old = json!({"size": 11, "parts": [{"id": "a", "count": "x"}]});
    assert_eq!(
        messages(
            json!({"size": 11, "name": "a", "parts": [{"id": "b"}, {"id": "a", "count": "x"}]}),
            Some(old.clone())
        ),
        [""; 0]
    );
    assert_eq!(messages(json!({"size": 12}), Some(old)).len(), 1);
}

#[test]
fn unknown_fields_go_and_defaults_come() {
    let schema = widget();
    let mut object = json!({
        "apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "extra": 1,
        "spec": {
            "size": 1, "typo": true, "color": null,
            "free": {"any": {"thing": 1}, "known": {"a": "b", "c": "d"}},
            "parts": [{"id": "a", "other": 1, "note": null}, {"id": "b", "count": null}],
            "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": {"x": 1, "y": 2}, "z": 1},
        },
    });
    assert_eq!(
        schema.prune(&mut object),
        [
            "extra",
            "spec.free.known.c",
            "spec.parts[0].other",
            "spec.template.spec.y",
            "spec.template.z",
            "spec.typo"
        ]
    );
    schema.fill_in(&mut object);
    assert_eq!(
        object["spec"],
        json!({
            "size": 1, "color": "red",
            "free": {"any": {"thing": 1}, "known": {"a": "b"}},
            "parts": [{"id": "a", "note": null, "count": 1}, {"id": "b", "count": 1}],
            "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}, "spec": {"x": 1}},
        })
    );
    let embedded = schema.embedded(&object);
    assert_eq!(embedded.len(), 1);
    assert_eq!(
        (&*embedded[0].pointer, &*embedded[0].field),
        ("/spec/template", "spec.template")
    );
}

#[test]
fn nothing_stands_twice_in_sets_and_maps() {
    let object = json!({"spec": {
        "tags": ["a", "b", "a", "a"],
        "parts": [{"id": "x"}, {"id": "y"}, {"id": "x", "count": 2}],
    }});
    let errors: Vec<String> = widget()
        .check_lists(&object)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        errors,
        [
            r#"spec.tags[2]: Duplicate value: "a""#,
            r#"spec.parts[2]: Duplicate value: {"id":"x"}"#
        ]
    );
}

#[test]
fn without_a_schema_nothing_is_known_or_wrong() {
    let schema = Schema::read(None);
    let mut object = json!({"metadata": {"name": "a"}, "spec": {"a": 1}});
    assert!(schema.validate(&object, None, "").is_empty());
    assert_eq!(schema.prune(&mut object), ["spec"]);
    let keeps = Schema::read(Some(&json!({"x-kubernetes-preserve-unknown-fields": true})));
    let mut object = json!({"spec": {"a": 1}});
    assert!(keeps.prune(&mut object).is_empty());
}

mod never_panics {
    use proptest::prelude::*;
    use serde_json::{Map, Value};

    use super::Schema;

    fn any_value() -> impl Strategy<Value = Value> {
        let words = prop::sample::select(vec![
            "type",
            "object",
            "array",
            "string",
            "integer",
            "properties",
            "items",
            "additionalProperties",
            "required",
            "default",
            "nullable",
            "x-kubernetes-list-type",
            "map",
            "set",
            "x-kubernetes-list-map-keys",
            "anyOf",
            "not",
            "x-kubernetes-embedded-resource",
            "x-kubernetes-int-or-string",
            "pattern",
            "format",
            "enum",
            "a",
            "b",
            "[",
        ]);
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            (-3_i64..3).prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            words.clone().prop_map(Value::from),
        ];
        leaf.prop_recursive(5, 60, 6, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((words.clone(), inner), 0..6).prop_map(|members| {
                    Value::Object(
                        members
                            .into_iter()
                            .map(|(name, value)| (name.to_owned(), value))
                            .collect::<Map<_, _>>(),
                    )
                }),
            ]
        })
    }

    proptest! {
        #[test]
        fn whatever_the_schema_and_the_object(schema in any_value(), mut object in any_value(), old in any_value()) {
            let schema = Schema::read(Some(&schema));
            schema.prune(&mut object);
            prop_assert!(schema.prune(&mut object).is_empty());
            schema.fill_in(&mut object);
            let _ = schema.validate(&object, Some(&old), "");
            let _ = schema.check_lists(&object);
            let _ = schema.embedded(&object);
        }
    }
}
