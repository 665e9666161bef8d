//! JSON text as upstream would serve it, whoever wrote it: an earlier release, or the server's own
//! code after decoding.
//!
//! A field that Go always writes is there, one that it leaves out when empty is not, and bytes are
//! in canonical base64. Every write passes through here, so it copies text in one pass and builds
//! no tree. Values and unknown fields stay as they are.

use serde_json::{Map, Value};

use super::model::{Definitions, Field, NodeId, Shape, TypeId};
use super::{SchemaRef, canonical_bytes, is_canonical_base64, normalize};
use crate::locate;
use crate::locate::after_space;

/// Deeper than any request may nest. Only the schema of a CustomResourceDefinition contains itself.
const MAX_DEPTH: usize = 256;

/// Where upstream has the object from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Protobuf cannot tell an empty list or map from none, so it comes back as `null`.
    Store,
    Memory,
}

/// None if the text is no JSON. What lies inside of a value that the schema does not describe is
/// not checked.
pub fn as_served(json: &[u8], schema: SchemaRef<'_>, source: Source) -> Option<Vec<u8>> {
    rewrite(json, schema, Some(source))
}

/// Without the fields that are `null`: earlier releases read the store too, during an upgrade, and
/// expect none.
pub fn as_stored(json: &[u8], schema: SchemaRef<'_>) -> Option<Vec<u8>> {
    rewrite(json, schema, None)
}

fn rewrite(json: &[u8], schema: SchemaRef<'_>, source: Option<Source>) -> Option<Vec<u8>> {
    let out = Vec::with_capacity(json.len() + 128);
    let mut writer = Writer {
        definitions: schema.definitions(),
        source,
        json,
        out,
        depth: 0,
    };
    let end = writer.value(after_space(json, 0), schema.node_id())?;
    (after_space(json, end) == json.len()).then_some(writer.out)
}

struct Writer<'a> {
    definitions: &'a Definitions,
    /// None: the text is for the store, and nothing is added to it.
    source: Option<Source>,
    json: &'a [u8],
    out: Vec<u8>,
    depth: usize,
}

/// What became of a member or an item, and where it ends in the input.
enum Part {
    Kept(usize),
    Dropped(usize),
}

impl<'a> Writer<'a> {
    /// Writes the value that begins at `at`, and returns where it ends.
    fn value(&mut self, at: usize, id: NodeId) -> Option<usize> {
        let node = self.definitions.node(id);
        let (end, closing) = match (node.shape, *self.json.get(at)?) {
            (Shape::Object, b'{') => (self.members(at, TypeId(node.inner))?, b'}'),
            (Shape::Map, b'{') => (self.entries(at, NodeId(node.inner))?, b'}'),
            (Shape::List, b'[') => (self.entries(at, NodeId(node.inner))?, b']'),
            (Shape::Bytes, _) => return self.bytes(at),
            _ => return self.copy(at),
        };
        self.out.push(closing);
        Some(end)
    }

    fn copy(&mut self, at: usize) -> Option<usize> {
        let end = match self.json.get(at)? {
            b'"' => locate::closing_quote(self.json, at + 1)? + 1,
            _ => locate::end(self.json, at).filter(|end| *end > at)?,
        };
        self.out
            .extend_from_slice(self.json[at..end].trim_ascii_end());
        Some(end)
    }

    fn bytes(&mut self, at: usize) -> Option<usize> {
        let start = self.out.len();
        let end = self.copy(at)?;
        let text = &self.out[start..];
        if !matches!(text, [b'"', inside @ .., b'"'] if is_canonical_base64(inside))
            && let Some(canonical) = canonical_bytes(&serde_json::from_slice(text).ok()?)
        {
            self.out.truncate(start);
            serde_json::to_writer(&mut self.out, &canonical).ok()?;
        }
        Some(end)
    }

    fn entries(&mut self, at: usize, id: NodeId) -> Option<usize> {
        self.parts(at, |writer, _, at| writer.value(at, id).map(Part::Kept))
    }

    fn members(&mut self, at: usize, id: TypeId) -> Option<usize> {
        let (definitions, first) = (self.definitions, self.out.len() + 1);
        let properties = definitions.properties_of(id);
        // A bit for each property.
        let mut written = 0_u128;
        let end = self.parts(at, |writer, name, at| {
            let Some(position) = definitions.position_of(id, name) else {
                return writer.copy(at).map(Part::Kept);
            };
            let field = definitions.field(properties[position].field);
            let start = writer.out.len();
            if writer.json[at..].starts_with(b"null") {
                return Some(Part::Dropped(at + "null".len()));
            }
            let end = writer.value(at, field.node)?;
            if writer.is_unset(field, &writer.out[start..]) {
                return Some(Part::Dropped(end));
            }
            written |= 1 << position;
            Some(Part::Kept(end))
        })?;
        if self.source.is_none() {
            return Some(end);
        }
        for (position, property) in properties.iter().enumerate() {
            let field = definitions.field(property.field);
            if written & (1 << position) == 0 && normalize::is_always_written(definitions, field) {
                self.comma(first);
                for piece in ["\"", definitions.text(property.name), "\":"] {
                    self.out.extend_from_slice(piece.as_bytes());
                }
                serde_json::to_writer(&mut self.out, &normalize::unset(definitions, field)).ok()?;
            }
        }
        Some(end)
    }

    fn is_unset(&self, field: &Field, text: &[u8]) -> bool {
        let value = match text {
            b"[]" => Value::Array(Vec::new()),
            b"{}" => Value::Object(Map::new()),
            b"\"\"" => Value::String(String::new()),
            b"false" => Value::Bool(false),
            b"0" => Value::from(0),
            _ => return false,
        };
        let is_collection = matches!(
            self.definitions.node(field.node).shape,
            Shape::List | Shape::Map
        );
        (is_collection && matches!(text, b"[]" | b"{}") && self.source == Some(Source::Store))
            || normalize::is_omitted(self.definitions, field, &value)
    }

    /// Begins a part of the object or list whose content begins at `first` in the output.
    fn comma(&mut self, first: usize) {
        if self.out.len() > first {
            self.out.push(b',');
        }
    }

    /// Writes an object or a list without its closing bracket. `write` gets each value's name and
    /// position.
    fn parts(
        &mut self,
        at: usize,
        mut write: impl FnMut(&mut Self, &'a [u8], usize) -> Option<Part>,
    ) -> Option<usize> {
        let json = self.json;
        let is_object = json[at] == b'{';
        let closing = if is_object { b'}' } else { b']' };
        self.out.push(json[at]);
        self.depth = Some(self.depth + 1).filter(|depth| *depth <= MAX_DEPTH)?;
        let (first, mut at) = (self.out.len(), after_space(json, at + 1));
        let mut is_more = *json.get(at)? != closing;
        while is_more {
            let (before, mut name) = (self.out.len(), &[][..]);
            self.comma(first);
            if is_object {
                let end = locate::closing_quote(json, at + 1).filter(|_| json[at] == b'"')? + 1;
                name = &json[at + 1..end - 1];
                self.out.extend_from_slice(&json[at..end]);
                self.out.push(b':');
                let colon =
                    Some(after_space(json, end)).filter(|colon| json.get(*colon) == Some(&b':'))?;
                at = after_space(json, colon + 1);
            }
            let end = match write(self, name, at)? {
                Part::Kept(end) => end,
                Part::Dropped(end) => {
                    self.out.truncate(before);
                    end
                }
            };
            at = after_space(json, end);
            is_more = *json.get(at)? == b',';
            if is_more {
                at = after_space(json, at + 1);
            }
        }
        self.depth -= 1;
        (json[at] == closing).then_some(at + 1)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{FieldValidation, builtin, decode};

    fn schema(name: &str) -> SchemaRef<'static> {
        builtin()
            .definition(&format!("io.k8s.api.{name}"))
            .expect("a built-in type")
    }

    fn served(text: &str, name: &str, source: Source) -> Option<Value> {
        as_served(text.as_bytes(), schema(name), source)
            .map(|json| serde_json::from_slice(&json).expect("JSON"))
    }

    #[test]
    fn keys_are_those_that_go_writes() {
        let table = [
            (
                "core.v1.Event",
                json!({"metadata": {"labels": {}, "creationTimestamp": null}, "count": 0, "related": null}),
                json!({"metadata": {}, "involvedObject": {}, "source": {}, "firstTimestamp": null, "lastTimestamp": null,
                    "eventTime": null, "reportingComponent": "", "reportingInstance": ""}),
            ),
            (
                "core.v1.PodStatus",
                json!({"conditions": [{"type": "Ready", "status": "True", "reason": ""}], "podIPs": [], "later": [0]}),
                json!({"conditions": [{"type": "Ready", "status": "True", "lastProbeTime": null, "lastTransitionTime": null}],
                    "later": [0]}),
            ),
            (
                "core.v1.TypedLocalObjectReference",
                json!({"kind": "PersistentVolumeClaim"}),
                json!({"kind": "PersistentVolumeClaim", "name": "", "apiGroup": null}),
            ),
            (
                "rbac.v1.Role",
                json!({"rules": []}),
                json!({"metadata": {}, "rules": null}),
            ),
            (
                "core.v1.Secret",
                json!({"data": {"wrapped": "YW\nJj", "empty": ""}, "immutable": false}),
                json!({"metadata": {}, "data": {"wrapped": "YWJj", "empty": ""}, "immutable": false}),
            ),
        ];
        for (name, written, expected) in table {
            for text in [
                written.to_string(),
                format!("{written:#}"),
                expected.to_string(),
            ] {
                assert_eq!(
                    served(&text, name, Source::Store).as_ref(),
                    Some(&expected),
                    "{text}"
                );
            }
        }
        let in_memory = served(r#"{"rules":[]}"#, "rbac.v1.Role", Source::Memory);
        assert_eq!(in_memory, Some(json!({"metadata": {}, "rules": []})));
    }

    #[test]
    fn no_field_is_stored_as_null() {
        let written = br#"{"metadata":{"name":"a"},"revision":0,"data":{"raw":null}}"#;
        assert_eq!(
            as_stored(written, schema("apps.v1.ControllerRevision")).as_deref(),
            Some(&written[..])
        );
        let rule = as_stored(
            br#"{"verbs":[],"namespaces":null}"#,
            schema("flowcontrol.v1.ResourcePolicyRule"),
        );
        assert_eq!(rule.as_deref(), Some(&br#"{"verbs":[]}"#[..]));
    }

    #[test]
    fn what_was_decoded_is_served_as_it_is() {
        for schema in builtin().kinds() {
            let mut object = json!({});
            decode(&mut object, schema, FieldValidation::Strict).expect("an empty object");
            for text in ["{}".to_owned(), object.to_string()] {
                let served = as_served(text.as_bytes(), schema, Source::Store).expect("JSON");
                assert_eq!(
                    serde_json::from_slice::<Value>(&served).ok().as_ref(),
                    Some(&object),
                    "{text}"
                );
            }
        }
        assert!(
            builtin()
                .types
                .iter()
                .all(|of| u32::from(of.properties.length) <= u128::BITS)
        );
    }

    #[test]
    fn damaged_text_does_not_become_json() {
        let whole =
            r#"{"metadata":{"name":"a","labels":{}},"rules":[{"verbs":["get"]},{"verbs":null}]}"#;
        for (from, to) in (0..=whole.len()).flat_map(|to| (0..to).map(move |from| (from, to))) {
            let cut = [&whole[..from], &whole[to..]].concat();
            let is_json = |text: &[u8]| serde_json::from_slice::<Value>(text).is_ok();
            let served = as_served(cut.as_bytes(), schema("rbac.v1.Role"), Source::Store);
            assert_eq!(
                served.is_some_and(|json| is_json(&json)),
                is_json(cut.as_bytes()),
                "{cut}"
            );
        }
    }
}
