//! Definitions of custom kinds: the schema that their makers wrote, with what every object has.

use serde_json::{Map, Value, json};

use super::definitions::Dialect;
use super::descriptions::Descriptions;
use super::resource::{Custom, Served};

pub(super) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
pub(super) const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

const KEEPS_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";

/// The kind's definition and its list's, by their names.
pub(super) fn definitions(
    resource: &Served,
    custom: &Custom,
    dialect: Dialect,
    descriptions: &Descriptions,
) -> [(String, Value); 2] {
    let writer = Writer {
        dialect,
        descriptions,
    };
    let name = resource.custom_name();
    let (mut own, mut list) = (
        writer.own((custom.schema)()),
        writer.list(resource, custom, &name),
    );
    for (definition, kind) in [(&mut own, &resource.kind), (&mut list, &custom.list_kind)] {
        definition["x-kubernetes-group-version-kind"] =
            json!([{"group": resource.group, "kind": kind, "version": resource.version}]);
        if !custom.selectable_fields.is_empty() {
            let paths: Vec<Value> = custom
                .selectable_fields
                .iter()
                .map(|path| json!({"fieldPath": path}))
                .collect();
            definition["x-kubernetes-selectable-fields"] = paths.into();
        }
    }
    [
        (name, own),
        (resource.custom_list_name(&custom.list_kind), list),
    ]
}

struct Writer<'a> {
    dialect: Dialect,
    descriptions: &'a Descriptions,
}

impl Writer<'_> {
    fn own(&self, schema: Option<Value>) -> Value {
        let bare = json!({"type": "object"});
        let Some(mut schema) = schema.filter(Value::is_object) else {
            return bare;
        };
        // Clients take what is not listed for an error as soon as anything is.
        if self.dialect == Dialect::V2 && schema[KEEPS_UNKNOWN] == true {
            return bare;
        }
        self.adapt(&mut schema);
        let properties = properties(&mut schema);
        properties.insert(
            "metadata".to_owned(),
            self.reference(OBJECT_META, "Standard object's metadata."),
        );
        self.add_type(properties);
        schema
    }

    /// Makes a schema what the dialect can say, everywhere below too.
    fn adapt(&self, schema: &mut Value) {
        let Some(members) = schema.as_object_mut() else {
            return;
        };
        if self.dialect == Dialect::V2 {
            simplify(members);
        } else if members.get("x-kubernetes-int-or-string") == Some(&Value::Bool(true)) {
            unfold(members);
        }
        for name in ["items", "additionalProperties"] {
            members
                .get_mut(name)
                .into_iter()
                .for_each(|schema| self.adapt(schema));
        }
        let of_properties = members.get_mut("properties").and_then(Value::as_object_mut);
        of_properties
            .into_iter()
            .flat_map(Map::values_mut)
            .for_each(|schema| self.adapt(schema));
        let is_open =
            self.dialect == Dialect::V2 && members.get(KEEPS_UNKNOWN) == Some(&Value::Bool(true));
        if !is_open && members.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true)) {
            let properties = properties(schema);
            self.add_type(properties);
            properties.insert(
                "metadata".to_owned(),
                self.reference(OBJECT_META, "Standard object's metadata."),
            );
            let mut required = schema["required"].as_array().cloned().unwrap_or_default();
            for name in ["kind", "apiVersion"] {
                if !required.iter().any(|known| known == name) {
                    required.push(name.into());
                }
            }
            schema["required"] = required.into();
        }
    }

    fn list(&self, resource: &Served, custom: &Custom, name: &str) -> Value {
        let items = json!({
            "description": format!("List of {}.", resource.resource),
            "type": "array",
            "items": {"$ref": self.dialect.reference(name)},
        });
        let mut list = json!({
            "description": format!("{} is a list of {}", custom.list_kind, resource.kind),
            "type": "object",
            "required": ["items"],
            "properties": {"items": items, "metadata": self.reference(LIST_META, "Standard list metadata.")},
        });
        self.add_type(properties(&mut list));
        list
    }

    fn add_type(&self, properties: &mut Map<String, Value>) {
        for name in ["apiVersion", "kind"] {
            let text = self
                .descriptions
                .find("io.k8s.api.core.v1.Pod", name)
                .unwrap_or_default();
            properties.insert(
                name.to_owned(),
                json!({"type": "string", "description": text}),
            );
        }
    }

    fn reference(&self, name: &str, description: &str) -> Value {
        let target = json!({"$ref": self.dialect.reference(name)});
        match self.dialect {
            Dialect::V2 => json!({"$ref": target["$ref"], "description": description}),
            Dialect::V3 => json!({"allOf": [target], "description": description}),
        }
    }
}

fn properties(schema: &mut Value) -> &mut Map<String, Value> {
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    schema["properties"]
        .as_object_mut()
        .expect("made an object above")
}

/// Says in words of OpenAPI that a value may be of two types.
fn unfold(members: &mut Map<String, Value>) {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    let says_so =
        |schema: Option<&Value>| schema.is_some_and(|schema| schema.get("anyOf") == Some(&either));
    if members.get("anyOf") == Some(&either)
        || says_so(members.get("allOf").and_then(|all| all.get(0)))
    {
        return;
    }
    if !members.contains_key("anyOf") {
        members.insert("anyOf".to_owned(), either);
        return;
    }
    let mut all = vec![json!({ "anyOf": either })];
    all.extend(
        members
            .get("allOf")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .cloned(),
    );
    members.insert("allOf".to_owned(), all.into());
}

/// What v2 cannot say goes, and so does what makes clients refuse good objects.
fn simplify(members: &mut Map<String, Value>) {
    for name in ["allOf", "oneOf", "anyOf", "not"] {
        members.shift_remove(name);
    }
    let keeps_unknown = members.get(KEEPS_UNKNOWN) == Some(&Value::Bool(true));
    let is_nullable = members.shift_remove("nullable") == Some(Value::Bool(true));
    if keeps_unknown || is_nullable {
        members.shift_remove("items");
        members.shift_remove("properties");
    }
    let kind = members
        .get("type")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let is_lost =
        (kind == "array" && !members.contains_key("items")) || (kind == "object" && keeps_unknown);
    if is_nullable || is_lost {
        members.shift_remove("type");
    }
    let nullable: Vec<String> = members
        .get("properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
        .filter(|(_, schema)| schema["nullable"] == true)
        .map(|(name, _)| name.clone())
        .collect();
    if let Some(Value::Array(required)) = members.get_mut("required") {
        required.retain(|name| !nullable.iter().any(|nullable| name == nullable));
        if required.is_empty() {
            members.shift_remove("required");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(schema: Value, dialect: Dialect) -> Value {
        let mut schema = schema;
        Writer {
            dialect,
            descriptions: &Descriptions::inflate(),
        }
        .adapt(&mut schema);
        schema
    }

    #[test]
    fn version_2_says_what_it_can() {
        let table = [
            (
                json!({"type": "string", "anyOf": [{"pattern": "a"}]}),
                json!({"type": "string"}),
            ),
            (
                json!({"type": "object", "nullable": true, "properties": {"a": {}}}),
                json!({}),
            ),
            (
                json!({"type": "object", "properties": {"a": {}}, "x-kubernetes-preserve-unknown-fields": true}),
                json!({"x-kubernetes-preserve-unknown-fields": true}),
            ),
            (
                json!({"type": "object", "required": ["a"], "properties": {"a": {"type": "string", "nullable": true}}}),
                json!({"type": "object", "properties": {"a": {}}}),
            ),
        ];
        for (schema, expected) in table {
            assert_eq!(written(schema.clone(), Dialect::V2), expected, "{schema}");
        }
    }

    #[test]
    fn version_3_tells_of_two_types_and_of_objects_within() {
        let either = json!([{"type": "integer"}, {"type": "string"}]);
        let port = written(json!({"x-kubernetes-int-or-string": true}), Dialect::V3);
        assert_eq!(port["anyOf"], either);
        assert_eq!(written(port.clone(), Dialect::V3), port);
        let template = written(
            json!({"type": "object", "x-kubernetes-embedded-resource": true}),
            Dialect::V3,
        );
        assert_eq!(template["required"], json!(["kind", "apiVersion"]));
        assert!(template["properties"]["metadata"]["allOf"].is_array());
    }
}
