//! Earlier releases stored base64 as it was sent, wrapped over lines too, and only Go's clients can read that. It is served in
//! canonical form. The store keeps what it has until the object is next written.

use keelson_objects::schema::{self, FieldValidation};
use serde_json::Value;

use super::locate;
use crate::registry::Kind;

/// The fields of bytes, so that no other object is searched. `*` stands for every entry or item.
const BYTES: [(&str, &str); 8] = [
    ("APIService", "spec.caBundle"),
    ("CertificateSigningRequest", "spec.request"),
    ("CertificateSigningRequest", "status.certificate"),
    ("ConfigMap", "binaryData.*"),
    ("CustomResourceDefinition", "spec.conversion.webhook.clientConfig.caBundle"),
    ("MutatingWebhookConfiguration", "webhooks.*.clientConfig.caBundle"),
    ("Secret", "data.*"),
    ("ValidatingWebhookConfiguration", "webhooks.*.clientConfig.caBundle"),
];

/// The stored object of a built-in kind in canonical form. None: it is that already.
pub(super) fn mended(kind: &Kind, stored: &[u8]) -> Option<Value> {
    BYTES.iter().find(|(name, path)| kind.kind == *name && has_other_form(stored, 0, path))?;
    let mut object = serde_json::from_slice(stored).ok()?;
    let schema = schema::builtin().kind(&kind.group, &kind.version, &kind.kind)?;
    schema::decode(&mut object, schema, FieldValidation::Ignore).ok().map(|_| object)
}

fn has_other_form(json: &[u8], at: usize, path: &str) -> bool {
    match path.split_once('.').unwrap_or((path, "")) {
        ("", _) => match locate::end(json, at).map(|end| &json[at..end]) {
            Some([b'"', text @ .., b'"']) => !schema::is_canonical_base64(text),
            _ => true,
        },
        ("*", rest) => locate::parts(json, at).any(|(_, start)| has_other_form(json, start, rest)),
        (name, rest) => locate::member(json, at, name).is_some_and(|start| has_other_form(json, start, rest)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use keelson_objects::schema::{SchemaRef, Shape};

    use super::*;

    fn find_bytes(schema: SchemaRef<'_>, path: &str, found: &mut Vec<String>) {
        // It contains itself, and no bytes.
        if schema.type_name().is_some_and(|name| name.ends_with("JSONSchemaProps")) {
            return;
        }
        found.extend(path.strip_prefix('.').filter(|_| schema.shape() == Shape::Bytes).map(str::to_owned));
        let any = schema.items().or(schema.additional_properties()).map(|below| ("*", below));
        schema.properties().chain(any).for_each(|(name, below)| find_bytes(below, &format!("{path}.{name}"), found));
    }

    #[test]
    fn the_table_has_every_field_of_bytes() {
        let mut all = BTreeSet::new();
        for kind in apiserver_kinds::all() {
            let mut found = Vec::new();
            let schema = schema::builtin().kind(&kind.group, &kind.version, &kind.kind);
            schema.into_iter().for_each(|schema| find_bytes(schema, "", &mut found));
            all.extend(found.into_iter().map(|path| (kind.kind.to_string(), path)));
        }
        assert_eq!(Vec::from_iter(all), BYTES.map(|(kind, path)| (kind.to_owned(), path.to_owned())));
    }
}
