//! JSON patch, RFC 6902, with limits on the number of operations, and on what they may grow to,
//! nest to and cost.

use keelson_formats::json::Limits;
use serde_json::Value;

use super::{Error, MAX_JSON_PATCH_OPERATIONS};

/// Copies together may not add more than a request body may hold.
const MAX_COPIED_BYTES: usize = 3 * 1024 * 1024;

/// Copies together may not add more values than a request body may hold either: in memory a value
/// is much larger than in JSON.
const MAX_COPIED_VALUES: usize = 500_000;
/// An insertion or a removal moves the members behind it. All operations together may move so many.
const MAX_SHIFTED_MEMBERS: usize = 50_000_000;

/// Applies the operations in order; the object is as it was if one of them fails.
pub fn json_patch(object: &mut Value, operations: &Value) -> Result<(), Error> {
    let Some(operations) = operations
        .as_array()
        .filter(|all| all.iter().all(Value::is_object))
    else {
        return Err(Error::Malformed(
            "error decoding patch: a JSON patch must be a list of operations".to_owned(),
        ));
    };
    if operations.len() > MAX_JSON_PATCH_OPERATIONS {
        return Err(Error::TooManyOperations(operations.len()));
    }
    let mut result = object.clone();
    let mut cost = Cost::default();
    for operation in operations {
        let Some(operation) = standard(operation.clone(), &result) else {
            continue;
        };
        let operation: json_patch::PatchOperation = serde_json::from_value(operation)
            .map_err(|error| Error::Inapplicable(error.to_string()))?;
        cost.add(&operation, &result).map_err(Error::Inapplicable)?;
        let one = std::slice::from_ref(&operation);
        json_patch::patch(&mut result, one).map_err(|error| inapplicable(&operation, &error))?;
    }
    *object = result;
    Ok(())
}

/// The operation as the RFC has it; None if there is nothing to do. Upstream allows more: an index
/// may count from the end, a value that is left out is null, and a member that an object lacks may
/// be replaced and tests as null.
fn standard(mut operation: Value, object: &Value) -> Option<Value> {
    let inserts = operation["op"] == "add" || operation["op"] == "copy";
    for (member, inserts) in [("path", inserts), ("from", false)] {
        if let Some(pointer) = operation[member]
            .as_str()
            .filter(|path| path.starts_with('/') && path.contains("/-"))
        {
            operation[member] = from_start(pointer, object, inserts).into();
        }
    }
    if operation.get("value").is_none() {
        operation["value"] = Value::Null;
    }
    let path = operation["path"].as_str().unwrap_or_default();
    let parent = path
        .rsplit_once('/')
        .and_then(|(parent, _)| object.pointer(parent));
    if parent.is_some_and(Value::is_object) && object.pointer(path).is_none() {
        if operation["op"] == "test" && operation["value"].is_null() {
            return None;
        }
        if operation["op"] == "replace" {
            operation["op"] = "add".into();
        }
    }
    Some(operation)
}

/// The pointer with its negative indexes counted from the start. Who `inserts` counts from the end
/// that the list will have.
fn from_start(pointer: &str, object: &Value, inserts: bool) -> String {
    let (mut resolved, mut node) = (String::new(), Some(object));
    let mut tokens = pointer.split('/').skip(1).peekable();
    while let Some(token) = tokens.next() {
        let grows = usize::from(inserts && tokens.peek().is_none());
        let length = node
            .and_then(Value::as_array)
            .map(|items| items.len() + grows);
        let index =
            length.and_then(|length| length.checked_sub(token.strip_prefix('-')?.parse().ok()?));
        let step = index.map_or_else(|| format!("/{token}"), |index| format!("/{index}"));
        node = node.and_then(|node| node.pointer(&step));
        resolved.push_str(&step);
    }
    resolved
}

/// Upstream's texts for the failures that users meet; the library's for the rest.
fn inapplicable(operation: &json_patch::PatchOperation, error: &json_patch::PatchError) -> Error {
    use json_patch::{PatchErrorKind, PatchOperation};
    let path = operation.path().as_str();
    let text = match (operation, &error.kind) {
        (PatchOperation::Test(_), PatchErrorKind::TestFailed) => {
            return Error::TestFailed(format!("testing value {path} failed: test failed"));
        }
        (PatchOperation::Test(_), _) => format!("testing path {path} failed: missing value"),
        (PatchOperation::Remove(_), _) => {
            format!("remove operation does not apply: doc is missing path: {path}: missing value")
        }
        (PatchOperation::Replace(_), _) => {
            format!("replace operation does not apply: doc is missing path: {path}: missing value")
        }
        (PatchOperation::Add(_), _) => {
            format!("add operation does not apply: doc is missing path: {path}: missing value")
        }
        (PatchOperation::Copy(_), _) => {
            format!("copy operation does not apply: doc is missing path: {path}: missing value")
        }
        (PatchOperation::Move(_), _) => {
            format!("move operation does not apply: doc is missing path: {path}: missing value")
        }
    };
    Error::Inapplicable(text)
}

/// What the operations of one patch have come to.
#[derive(Default)]
struct Cost {
    copied_bytes: usize,
    copied_values: usize,
    shifted_members: usize,
}

impl Cost {
    /// Counts an operation before it is applied to the object.
    fn add(
        &mut self,
        operation: &json_patch::PatchOperation,
        object: &Value,
    ) -> Result<(), String> {
        use json_patch::PatchOperation::{Add, Copy, Move, Remove, Replace, Test};
        let path = operation.path();
        let members_beside = |pointer: &str| match pointer
            .rsplit_once('/')
            .and_then(|(parent, _)| object.pointer(parent))
        {
            Some(Value::Array(items)) => items.len(),
            Some(Value::Object(fields)) => fields.len(),
            _ => 0,
        };
        let placed = match operation {
            Test(_) => return Ok(()),
            Add(add) => Some(&add.value),
            Replace(replace) => Some(&replace.value),
            Copy(copy) => object.pointer(copy.from.as_str()),
            Move(moved) => {
                self.shifted_members += members_beside(moved.from.as_str());
                // What does not go deeper need not be measured.
                object
                    .pointer(moved.from.as_str())
                    .filter(|_| path.count() > moved.from.count())
            }
            Remove(_) => None,
        };
        self.shifted_members += members_beside(path.as_str());
        if self.shifted_members > MAX_SHIFTED_MEMBERS {
            return Err(
                "the patch has too many operations on lists or maps of this size".to_owned(),
            );
        }
        let Some(size) = placed.map(Size::of) else {
            return Ok(());
        };
        if path.count() + size.depth > Limits::default().depth {
            return Err("exceeded max depth".to_owned());
        }
        if matches!(operation, Copy(_) | Move(_)) {
            self.copied_bytes += size.bytes;
            self.copied_values += size.values;
        }
        if self.copied_bytes > MAX_COPIED_BYTES || self.copied_values > MAX_COPIED_VALUES {
            let copied = self.copied_bytes;
            return Err(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {copied}, exceeding the limit {MAX_COPIED_BYTES}"
            ));
        }
        Ok(())
    }
}

struct Size {
    /// About those of its JSON.
    bytes: usize,
    values: usize,
    /// Levels of lists and maps.
    depth: usize,
}

impl Size {
    fn of(value: &Value) -> Size {
        let empty = Size {
            bytes: 2,
            values: 1,
            depth: 1,
        };
        let with = |whole: Size, (key_bytes, member): (usize, &Value)| {
            let member = Size::of(member);
            let (bytes, values) = (
                whole.bytes + key_bytes + member.bytes,
                whole.values + member.values,
            );
            Size {
                bytes,
                values,
                depth: whole.depth.max(member.depth + 1),
            }
        };
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => Size {
                bytes: 8,
                values: 1,
                depth: 0,
            },
            Value::String(text) => Size {
                bytes: text.len() + 2,
                values: 1,
                depth: 0,
            },
            Value::Array(items) => items.iter().map(|item| (0, item)).fold(empty, with),
            Value::Object(fields) => fields
                .iter()
                .map(|(key, field)| (key.len() + 3, field))
                .fold(empty, with),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operations_apply_in_order() {
        let mut object = json!({"a": {"b": [1, 2]}, "c": 3});
        let patch = json!([
            {"op": "test", "path": "/c", "value": 3},
            {"op": "add", "path": "/a/b/-", "value": 4},
            {"op": "remove", "path": "/a/b/0"},
            {"op": "replace", "path": "/c", "value": 5},
            {"op": "copy", "from": "/c", "path": "/d"},
            {"op": "move", "from": "/d", "path": "/e~1f"},
        ]);
        json_patch(&mut object, &patch).unwrap();
        assert_eq!(object, json!({"a": {"b": [2, 4]}, "c": 5, "e/f": 5}));
    }

    #[test]
    fn a_failing_operation_changes_nothing() {
        let mut object = json!({"a": 1});
        let patch =
            json!([{"op": "add", "path": "/b", "value": 1}, {"op": "remove", "path": "/x"}]);
        let error = json_patch(&mut object, &patch).unwrap_err();
        assert_eq!(
            error,
            Error::Inapplicable(
                "remove operation does not apply: doc is missing path: /x: missing value"
                    .to_owned()
            )
        );
        assert_eq!(object, json!({"a": 1}));
    }

    #[test]
    fn a_patch_cannot_nest_deeper_than_a_request_or_shift_without_end() {
        let too_deep = Err(Error::Inapplicable("exceeded max depth".to_owned()));
        let copies = (0..16).map(
            |round| json!({"op": "copy", "from": "/x", "path": "/x".repeat((1 << round) + 1)}),
        );
        assert_eq!(
            json_patch(&mut json!({"x": {"x": 1}}), &copies.collect()),
            too_deep
        );
        let wrapping = [
            json!({"op": "add", "path": "/y", "value": {}}),
            json!({"op": "move", "from": "/x", "path": "/y/x"}),
            json!({"op": "move", "from": "/y", "path": "/x"}),
        ];
        assert_eq!(
            json_patch(
                &mut json!({"x": 1}),
                &wrapping.iter().cycle().take(9000).cloned().collect()
            ),
            too_deep
        );
        let appending = Value::Array(vec![json!({"op": "add", "path": "/a/-", "value": 1}); 1000]);
        assert!(json_patch(&mut json!({"a": vec![0; 100_000]}), &appending).is_err());
        assert!(json_patch(&mut json!({"a": vec![0; 10_000]}), &appending).is_ok());
    }

    #[test]
    fn limits_hold() {
        let operation = json!({"op": "add", "path": "/a", "value": 1});
        let patch = Value::Array(vec![operation; MAX_JSON_PATCH_OPERATIONS + 1]);
        assert_eq!(
            json_patch(&mut json!({}), &patch),
            Err(Error::TooManyOperations(MAX_JSON_PATCH_OPERATIONS + 1))
        );
        let doubling = json!({"op": "copy", "from": "/a", "path": "/a/-"});
        let patch = Value::Array(vec![doubling; 60]);
        assert!(matches!(
            json_patch(&mut json!({"a": [1]}), &patch),
            Err(Error::Inapplicable(_))
        ));
        assert!(matches!(
            json_patch(&mut json!({}), &json!({"op": "add"})),
            Err(Error::Malformed(_))
        ));
    }
}
