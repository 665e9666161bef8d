//! Objects of built-in kinds are served with exactly the keys that upstream writes, also if an
//! earlier release stored them or the server's own code completed them.

use apiserver_registry::Kind;
use apiserver_schema::{SchemaRef, Source, locate};
use bytes::Bytes;

fn schema_of(kind: &Kind) -> Option<SchemaRef<'static>> {
    apiserver_schema::builtin()
        .kind(&kind.group, &kind.version, &kind.kind)
        .filter(|_| kind.form.is_none())
}

/// An object as it is served, and as it is stored. Mostly one pass makes both, since they differ
/// only where a field is `null`.
pub(super) fn to_store(kind: &Kind, json: Bytes) -> (Bytes, Bytes) {
    let Some(served) = from_store(kind, &json).map(Bytes::from) else {
        return (json.clone(), json);
    };
    let has_null = memchr::memmem::find(&served, b":null").is_some();
    let stored = schema_of(kind)
        .filter(|_| has_null)
        .and_then(|schema| apiserver_schema::as_stored(&json, schema));
    (served.clone(), stored.map_or(served, Bytes::from))
}

/// None for an object of a custom kind, and for text that is no JSON.
pub(super) fn from_store(kind: &Kind, json: &[u8]) -> Option<Vec<u8>> {
    apiserver_schema::as_served(json, schema_of(kind)?, Source::Store)
}

/// The same for a response that does not come from the cache. None also for one of another kind,
/// such as a Status.
pub fn as_served(json: &[u8], schema: SchemaRef<'_>, source: Source) -> Option<Vec<u8>> {
    let (_, _, kind) = schema.group_version_kind()?;
    let start = locate::member(json, 0, "kind")?;
    let named = json[start..locate::end(json, start)?]
        .strip_prefix(b"\"")?
        .strip_suffix(b"\"")?;
    (named == kind.as_bytes())
        .then(|| apiserver_schema::as_served(json, schema, source))
        .flatten()
}
