//! Whole Kubernetes objects within an object (`x-kubernetes-embedded-resource`).

use serde_json::Value;

use super::model::Schema;

/// Where one lies.
pub struct Embedded {
    /// As RFC 6901 has it.
    pub pointer: String,
    /// As messages name it.
    pub field: String,
}

impl Schema {
    pub fn embedded(&self, object: &Value) -> Vec<Embedded> {
        let mut found = Vec::new();
        if self.embeds {
            self.find_embedded(
                object,
                &Embedded {
                    pointer: String::new(),
                    field: String::new(),
                },
                &mut found,
            );
        }
        found
    }

    fn find_embedded(&self, value: &Value, at: &Embedded, found: &mut Vec<Embedded>) {
        if self.is_embedded && value.is_object() {
            found.push(Embedded {
                pointer: at.pointer.clone(),
                field: at.field.clone(),
            });
        }
        if !self.embeds {
            return;
        }
        match value {
            Value::Object(members) => {
                for (name, value) in members {
                    let Some(schema) = self.member(name) else {
                        continue;
                    };
                    let dot = if at.field.is_empty() { "" } else { "." };
                    let escaped = name.replace('~', "~0").replace('/', "~1");
                    let at = Embedded {
                        pointer: format!("{}/{escaped}", at.pointer),
                        field: format!("{}{dot}{name}", at.field),
                    };
                    schema.find_embedded(value, &at, found);
                }
            }
            Value::Array(items) => {
                let Some(schema) = &self.items else { return };
                for (index, item) in items.iter().enumerate() {
                    let at = Embedded {
                        pointer: format!("{}/{index}", at.pointer),
                        field: format!("{}[{index}]", at.field),
                    };
                    schema.find_embedded(item, &at, found);
                }
            }
            _ => {}
        }
    }
}
