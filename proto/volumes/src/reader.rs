//! Reads a volume's annotations, and remembers one that cannot be parsed.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

pub type Annotations = Option<BTreeMap<String, String>>;

/// Returns the annotation with this key, which is JSON text.
pub fn annotation<T: DeserializeOwned>(annotations: &Annotations, key: &str) -> Option<T> {
    serde_json::from_str(annotations.as_ref()?.get(key)?).ok()
}

pub struct Reader<'a> {
    annotations: &'a Annotations,
    /// The key of an annotation that is present and invalid.
    pub unreadable: Option<&'static str>,
}

impl<'a> Reader<'a> {
    pub fn new(annotations: &'a Annotations) -> Reader<'a> {
        Reader {
            annotations,
            unreadable: None,
        }
    }

    pub fn text(&self, key: &str) -> Option<String> {
        self.annotations.as_ref()?.get(key).cloned()
    }

    pub fn json<T: DeserializeOwned>(&mut self, key: &'static str) -> Option<T> {
        self.valid(key, |_| true)
    }

    pub fn valid<T: DeserializeOwned>(
        &mut self,
        key: &'static str,
        is_valid: impl FnOnce(&T) -> bool,
    ) -> Option<T> {
        let value = serde_json::from_str(self.annotations.as_ref()?.get(key)?)
            .ok()
            .filter(is_valid);
        if value.is_none() {
            self.unreadable = Some(key);
        }
        value
    }
}
