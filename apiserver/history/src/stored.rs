//! Decodes the values that the history has recorded from the store.

use apiserver_schema::protobuf;
use keelson_objects::meta;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// A stored value, as clients would see it but for its resourceVersion.
pub(super) fn parse(value: &[u8]) -> Option<Value> {
    let mut object = serde_json::from_slice(value)
        .ok()
        .or_else(|| protobuf::decode(value).ok())
        .filter(Value::is_object)?;
    meta::remove_annotation(&mut object, meta::TRACEPARENT);
    Some(object)
}

/// Returns a stored value as JSON. A store that was moved here from upstream has protobuf.
pub(super) fn json(value: &[u8]) -> Option<Box<RawValue>> {
    let text = serde_json::from_slice::<Box<RawValue>>(value).ok();
    text.or_else(|| to_raw_value(&protobuf::decode(value).ok()?).ok())
        .filter(|text| text.get().starts_with('{'))
}
