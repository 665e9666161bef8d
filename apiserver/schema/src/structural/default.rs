//! Defaults, set where an object leaves a field out, or null where there may be none.

use serde_json::Value;

use super::model::Schema;

impl Schema {
    /// Sets defaults everywhere in the value, also inside of what defaults made.
    pub fn fill_in(&self, value: &mut Value) {
        match value {
            Value::Object(members) => {
                for (name, schema) in self.properties() {
                    let Some(default) = &schema.default else {
                        continue;
                    };
                    let is_missing = members
                        .get(name)
                        .is_none_or(|value| value.is_null() && !schema.nullable);
                    if is_missing {
                        members.insert(name.to_owned(), Value::clone(default));
                    }
                }
                for (name, value) in members.iter_mut() {
                    if let Some(schema) = self.property(name) {
                        schema.fill_in(value);
                    } else if let Some(schema) = self.values() {
                        schema.default_item(value);
                    }
                }
            }
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.default_item(item));
                }
            }
            _ => {}
        }
    }

    fn default_item(&self, value: &mut Value) {
        if let Some(default) = self
            .default
            .as_ref()
            .filter(|_| value.is_null() && !self.nullable)
        {
            *value = Value::clone(default);
        }
        self.fill_in(value);
    }
}
