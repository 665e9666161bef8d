//! Methods of earlier releases that have other names now.

use keelson_objects::structural::Schema;
use serde_json::Value;

use crate::rules::{Rules, Verdict};

impl Rules {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&self, schema: &Schema, object: &Value, old: Option<&Value>) -> Verdict {
        self.evaluate(schema, object, old)
    }
}
