//! What is known of the objects of a kind.

use apiserver_registry::Kind;
use apiserver_schema::{SchemaRef, Shape, builtin};
use keelson_cel::{Schema, Shape as Read};

use crate::rules::declare;

/// None: objects of this kind can look anyhow.
pub fn schema_of(kind: &Kind) -> Option<Schema> {
    if let Some(form) = &kind.form {
        let (_, metadata) = builtin()
            .kind("", "v1", "Pod")?
            .properties()
            .find(|(name, _)| *name == "metadata")?;
        let schema = Some(form.schema()).filter(|schema| !schema.preserves_unknown)?;
        return Some(declare::object(schema, Some(read(metadata, &mut Vec::new()))).schema);
    }
    builtin()
        .kind(&kind.group, &kind.version, &kind.kind)
        .map(|schema| read(schema, &mut Vec::new()))
}

/// `above` are the types around, one of which may be within itself.
fn read<'d>(schema: SchemaRef<'d>, above: &mut Vec<&'d str>) -> Schema {
    match schema.shape() {
        Shape::Object => {
            let name = schema.type_name().unwrap_or_default();
            if above.contains(&name) {
                return Schema::DYN;
            }
            above.push(name);
            let fields: Vec<(Box<str>, Schema)> = schema
                .properties()
                .map(|(name, field)| (name.into(), read(field, above)))
                .collect();
            above.pop();
            Schema::object(name.rsplit('.').next().unwrap_or_default(), fields)
        }
        Shape::Map => schema
            .additional_properties()
            .map_or(Schema::DYN, |value| Schema::map(read(value, above))),
        Shape::List => schema
            .items()
            .map_or(Schema::DYN, |item| Schema::list(read(item, above))),
        Shape::String => Schema::string(),
        Shape::Bytes => Schema::new(Read::Bytes),
        Shape::Boolean => Schema::new(Read::Bool),
        Shape::Integer32 | Shape::Integer64 => Schema::new(Read::Integer),
        Shape::Number => Schema::new(Read::Number),
        Shape::Time | Shape::MicroTime => Schema::new(Read::DateTime),
        _ => Schema::DYN,
    }
}
