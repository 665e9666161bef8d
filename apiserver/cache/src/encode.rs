//! From an object to the bytes in the store, without a copy of it.

use apiserver_validation::fields::Fields;
use bytes::Bytes;
use keelson_objects::meta::TRACEPARENT;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// An object as it is stored: JSON without resourceVersion.
pub fn encode(object: &Value) -> Bytes {
    encode_traced(object, None)
}

/// The same, with a trace context among its annotations.
pub fn encode_traced(object: &Value, traceparent: Option<&str>) -> Bytes {
    let metadata = object.sub("metadata");
    let annotations = traceparent.map(|traceparent| Edited {
        of: metadata.sub("annotations"),
        without: None,
        with: Some((TRACEPARENT, traceparent)),
    });
    let with = annotations.map(|annotations| ("annotations", annotations));
    let metadata = Edited {
        of: metadata,
        without: Some("resourceVersion"),
        with,
    };
    let object = Edited {
        of: object,
        without: None,
        with: Some(("metadata", metadata)),
    };
    // Most objects fit, and so are not moved as they grow.
    let mut json = Vec::with_capacity(4096);
    serde_json::to_writer(&mut json, &object).expect("a JSON value always serializes");
    json.into()
}

/// A map with one member left out, and one added or put in place of the member of that name.
struct Edited<'a, New> {
    of: &'a Value,
    without: Option<&'a str>,
    with: Option<(&'a str, New)>,
}

impl<New: Serialize> Serialize for Edited<'_, New> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (mut map, mut with) = (serializer.serialize_map(None)?, self.with.as_ref());
        for (name, value) in self.of.as_object().into_iter().flatten() {
            match with.take_if(|(new, _)| new == name) {
                Some((_, new)) => map.serialize_entry(name, new)?,
                None if self.without == Some(name) => {}
                None => map.serialize_entry(name, value)?,
            }
        }
        if let Some((name, new)) = with {
            map.serialize_entry(name, new)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use keelson_objects::meta;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_bytes_are_those_of_an_edited_copy() {
        let table = [
            json!({"name": "a"}),
            json!({"resourceVersion": "7", "annotations": {"a": "b"}, "name": "a"}),
            json!({"annotations": {TRACEPARENT: "old", "resourceVersion": "kept"}, "resourceVersion": "7"}),
        ];
        for metadata in table {
            let object = json!({"kind": "Pod", "metadata": metadata, "spec": {"metadata": {"resourceVersion": "1"}}});
            let mut copy = object.clone();
            meta::set_resource_version(&mut copy, "");
            assert_eq!(encode(&object), copy.to_string());
            meta::set_annotation(&mut copy, TRACEPARENT, "new");
            assert_eq!(encode_traced(&object, Some("new")), copy.to_string());
        }
    }
}
