use apiserver_schema::structural::Schema as Structural;
use apiserver_validation::{Errors, Path};
use serde_json::{Value, json};

use super::*;

/// A kind whose spec has these properties and rules.
fn schema(properties: Value, rules: Value) -> Value {
    let spec =
        json!({"type": "object", "properties": properties, "x-kubernetes-validations": rules});
    json!({"type": "object", "properties": {"spec": spec}})
}

fn evaluated(schema: &Value, spec: Value, old: Option<Value>) -> (String, Vec<String>) {
    let whole = |spec: Value| json!({"apiVersion": "a/v1", "kind": "A", "metadata": {"name": "a"}, "spec": spec});
    let old = old.map(whole);
    let verdict =
        Rules::default().evaluate(&Structural::read(Some(schema)), &whole(spec), old.as_ref());
    let errors: Vec<String> = verdict.errors.iter().map(ToString::to_string).collect();
    (errors.join("; "), verdict.warnings)
}

fn checked(schema: &Value) -> String {
    let mut errors = Errors::new();
    check(schema, &Path::root("schema"), &mut errors);
    errors
        .into_vec()
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

#[test]
fn objects_fulfil_the_rules_of_their_kind() {
    let properties =
        json!({"min": {"type": "integer"}, "max": {"type": "integer"}, "name": {"type": "string"}});
    let rule = |change: Value| {
        let mut rule = json!({"rule": "self.min <= self.max"});
        change
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(field, value)| rule[field] = value.clone());
        schema(properties.clone(), json!([rule]))
    };
    let table = [
        (json!({}), json!({"min": 1, "max": 2}), ""),
        (
            json!({}),
            json!({"min": 3, "max": 2}),
            "spec: Invalid value: failed rule: self.min <= self.max",
        ),
        (
            json!({}),
            json!({"min": 3}),
            "spec: Invalid value: \"object\": no such key: max evaluating rule: self.min <= self.max",
        ),
        (
            json!({"message": "mixed up"}),
            json!({"min": 3, "max": 2}),
            "spec: Invalid value: mixed up",
        ),
        (
            json!({"messageExpression": "string(self.min) + ' is more'", "fieldPath": ".min"}),
            json!({"min": 3, "max": 2}),
            "spec.min: Invalid value: 3 is more",
        ),
        (
            json!({"message": "m", "messageExpression": "self.name"}),
            json!({"min": 3, "max": 2}),
            "spec: Invalid value: m",
        ),
        (
            json!({"message": "m", "reason": "FieldValueForbidden"}),
            json!({"min": 3, "max": 2}),
            "spec: Forbidden: m",
        ),
    ];
    for (change, spec, expected) in table {
        assert_eq!(
            evaluated(&rule(change.clone()), spec, None).0,
            expected,
            "{change}"
        );
    }
}

#[test]
fn changes_are_evaluated_by_what_was() {
    let properties = json!({
        "size": {"type": "integer", "x-kubernetes-validations": [{"rule": "self >= oldSelf", "message": "shrinks"}]},
        "color": {"type": "string", "x-kubernetes-validations": [
            {"rule": "oldSelf.hasValue() || self == 'red'", "optionalOldSelf": true, "message": "begins red"},
        ]},
        "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"], "items": {
            "type": "object", "properties": {"name": {"type": "string"}, "port": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.port == oldSelf.port", "message": "moves"}],
        }},
    });
    let schema = schema(properties, json!([]));
    let told = |spec: Value, old: Option<Value>| evaluated(&schema, spec, old).0;
    assert_eq!(told(json!({"size": 1}), None), "");
    assert_eq!(
        told(json!({"size": 1}), Some(json!({"size": 2}))),
        "spec.size: Invalid value: 1: shrinks"
    );
    assert_eq!(
        told(json!({"color": "blue"}), None),
        "spec.color: Invalid value: \"blue\": begins red"
    );
    assert_eq!(
        told(json!({"color": "blue"}), Some(json!({"color": "red"}))),
        ""
    );
    let port = |name: &str, port: u16| json!({"name": name, "port": port});
    let old = json!({"ports": [port("a", 1), port("b", 2)]});
    assert_eq!(
        told(
            json!({"ports": [port("b", 2), port("c", 3), port("a", 1)]}),
            Some(old.clone())
        ),
        ""
    );
    assert_eq!(
        told(json!({"ports": [port("b", 3)]}), Some(old)),
        "spec.ports[0]: Invalid value: moves"
    );
}

#[test]
fn what_was_wrong_before_is_warned_of() {
    let rules = json!([{"rule": "self.a == 'x'", "message": "no"}]);
    let schema = schema(
        json!({"a": {"type": "string"}, "b": {"type": "string"}}),
        rules,
    );
    let (errors, warnings) = evaluated(&schema, json!({"a": "y"}), Some(json!({"a": "y"})));
    assert_eq!(
        (errors.as_str(), warnings),
        ("", vec!["spec: Invalid value: no".to_owned()])
    );
    assert_eq!(
        evaluated(
            &schema,
            json!({"a": "y", "b": "z"}),
            Some(json!({"a": "y"}))
        )
        .0,
        "spec: Invalid value: no"
    );
}

#[test]
fn rules_are_evaluated_with_their_definition() {
    let properties = json!({"name": {"type": "string"}, "names": {"type": "array", "items": {"type": "string"}}});
    let told = |rule: Value| checked(&schema(properties.clone(), json!([rule])));
    let at = "schema.properties[spec].x-kubernetes-validations[0]";
    let table = [
        (json!({"rule": "self.name == 'a'"}), String::new()),
        (
            json!({"rule": " "}),
            format!("{at}.rule: Required value: rule is not specified"),
        ),
        (
            json!({"rule": "self.none"}),
            format!(
                "{at}.rule: Invalid value: {{\"rule\":\"self.none\"}}: compilation failed: ERROR: <input>:1:5: undefined field \
                 'none'\n | self.none\n | ....^"
            ),
        ),
        (
            json!({"rule": "self.name"}),
            format!(
                "{at}.rule: Invalid value: {{\"rule\":\"self.name\"}}: cel expression must evaluate to a bool"
            ),
        ),
        (
            json!({"rule": "true", "optionalOldSelf": true}),
            format!(
                "{at}.optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule"
            ),
        ),
        (
            json!({"rule": "true", "fieldPath": ".none"}),
            format!("{at}.fieldPath: Invalid value: \".none\": must be a valid path"),
        ),
        (
            json!({"rule": "self.names.all(a, self.names.all(b, a != b))"}),
            format!(
                "{at}.rule: Forbidden: estimated rule cost exceeds budget by factor of more than 100x (try simplifying the rule, \
                 or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
            ),
        ),
    ];
    for (rule, expected) in table {
        let found = told(rule.clone());
        assert!(
            found.starts_with(&expected) && found.is_empty() == expected.is_empty(),
            "{rule}: {found}"
        );
    }
}

#[test]
fn items_that_cannot_be_compared_have_no_past() {
    let items = json!({"type": "string", "maxLength": 10, "x-kubernetes-validations": [{"rule": "self == oldSelf"}]});
    let list = json!({"list": {"type": "array", "maxItems": 10, "items": items}});
    let told = checked(&schema(list, json!([])));
    assert!(told.ends_with("oldSelf cannot be used on the uncorrelatable portion of the schema within schema.properties[spec].properties[list]"), "{told}");
}

#[test]
fn a_map_list_does_not_equal_a_repetition_of_one_item() {
    let ports = json!({"type": "array", "maxItems": 2, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"],
        "items": {"type": "object", "properties": {"port": {"type": "integer"}}}});
    let rules = json!([{"rule": "self.ports == [self.ports[1], self.ports[0]] && self.ports != [self.ports[0], self.ports[0]]"}]);
    let schema = schema(json!({"ports": ports}), rules);
    assert_eq!(
        evaluated(&schema, json!({"ports": [{"port": 1}, {"port": 2}]}), None).0,
        ""
    );
}
