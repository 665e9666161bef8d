//! What is said of many mistakes below one long key is much smaller than that key so many times.

use apiserver_schema::structural::Schema;
use keelson_formats::json::{Limits, parse_json};
use serde_json::{Value, json};

const KEY: usize = 100_000;
const MISTAKES: usize = 1000;

fn schema() -> Schema {
    let entry = json!({ "type": "object", "properties": { "words": { "type": "array", "items": { "type": "string" } } } });
    Schema::read(Some(
        &json!({ "type": "object", "additionalProperties": entry }),
    ))
}

#[test]
fn duplicate_fields() {
    let fields =
        Vec::from_iter((0..MISTAKES).map(|number| format!(r#""{number}":0,"{number}":0"#)))
            .join(",");
    let body = format!(r#"{{"{}":{{{fields}}}}}"#, "k".repeat(KEY));
    let duplicates = parse_json(body.as_bytes(), &Limits::default())
        .expect("JSON")
        .duplicates;
    assert_eq!(duplicates.len(), 100);
    assert!(duplicates.concat().len() < KEY);
}

#[test]
fn validation_errors() {
    let errors = schema().validate(
        &json!({ "k".repeat(KEY): { "words": vec![0; MISTAKES] } }),
        None,
        "",
    );
    assert_eq!(errors.len(), 200);
    assert!(errors[0].field == format!("{}....words[0]", "k".repeat(512)));
    assert!(
        errors
            .iter()
            .all(|error| error.field.len() + error.detail.len() < 2000)
    );
}

#[test]
fn unknown_fields() {
    let mut object = json!({ "k".repeat(KEY): Value::from_iter((0..MISTAKES).map(|number| (number.to_string(), 0))) });
    assert!(schema().prune(&mut object).concat().len() < KEY);
    assert!(object == json!({ "k".repeat(KEY): {} }));
}
