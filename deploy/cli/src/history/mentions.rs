//! Finds the fields by which the copy of a namespace could still reach the original, without I/O.
//! Only their paths are returned, and never their values.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use keelson_objects::meta;
use serde_json::Value;

/// This annotation repeats the object, and nothing acts on it.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The fields that select or label objects within one namespace.
const LOCAL_LABELS: [&str; 3] = ["labels", "matchLabels", "selector"];
/// The volume sources that a copy shares with the original, whatever they are called.
const SHARED_SOURCES: [&str; 2] = ["hostPath", "nfs"];

/// The words that stand for the original: the name of its namespace, and the addresses of its
/// Services.
pub struct Original {
    words: Vec<String>,
}

impl Original {
    pub fn new(namespace: &str, objects: &[Value]) -> Original {
        let services = objects
            .iter()
            .filter(|object| meta::kind(object) == "Service");
        let addresses = services.flat_map(|service| {
            service["spec"]["clusterIPs"]
                .as_array()
                .into_iter()
                .flatten()
        });
        let addresses = addresses
            .filter_map(Value::as_str)
            .filter(|address| *address != "None");
        Original {
            words: [namespace]
                .into_iter()
                .chain(addresses)
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Returns the paths of the object's fields that name the original, such as
    /// `spec.containers[web].env[DB_HOST].value`.
    pub fn mentions_in(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        for (key, value) in object.as_object().into_iter().flatten() {
            match key.as_str() {
                "apiVersion" | "kind" | "status" => {}
                "metadata" => self.search(
                    &value["annotations"],
                    "metadata.annotations",
                    "",
                    &mut found,
                ),
                "data" if meta::kind(object) == "Secret" => {
                    self.search_encoded(value, key, &mut found)
                }
                "binaryData" => self.search_encoded(value, key, &mut found),
                _ => self.search(value, key, key, &mut found),
            }
        }
        found
    }

    fn search_encoded(&self, data: &Value, path: &str, found: &mut Vec<String>) {
        for (key, encoded) in data.as_object().into_iter().flatten() {
            let decoded = BASE64_STANDARD
                .decode(encoded.as_str().unwrap_or_default())
                .unwrap_or_default();
            if self.is_named_in(&String::from_utf8_lossy(&decoded)) {
                found.push(format!("{path}.{key}"));
            }
        }
    }

    /// `field` is the last key of `path`.
    fn search(&self, value: &Value, path: &str, field: &str, found: &mut Vec<String>) {
        match value {
            Value::String(text) => {
                // An application often has the name of its namespace, and so have its containers,
                // accounts and Secrets.
                let is_reference =
                    (field == "name" || field.ends_with("Name") || field == "serviceAccount")
                        && !path.starts_with("data.")
                        && *text == self.words[0];
                if !is_reference && field != "image" && self.is_named_in(text) {
                    found.push(path.to_owned());
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    let name = item["name"]
                        .as_str()
                        .map_or_else(|| index.to_string(), str::to_owned);
                    self.search(item, &format!("{path}[{name}]"), field, found);
                }
            }
            Value::Object(fields) => {
                for (key, value) in fields {
                    let is_local = value.is_object()
                        && LOCAL_LABELS.contains(&key.as_str())
                        && field != "namespaceSelector";
                    if field == "volumes" && SHARED_SOURCES.contains(&key.as_str()) {
                        found.push(format!("{path}.{key}"));
                    } else if !is_local && key != LAST_APPLIED {
                        self.search(value, &format!("{path}.{key}"), key, found);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns true if the text has one of the words, and not only as a part of a longer DNS label.
    fn is_named_in(&self, text: &str) -> bool {
        let (text, is_of_label) = (text.to_ascii_lowercase(), |letter: char| {
            letter.is_ascii_alphanumeric() || letter == '-'
        });
        self.words
            .iter()
            .flat_map(|word| text.match_indices(word.as_str()))
            .any(|(start, word)| {
                !text[..start].ends_with(is_of_label)
                    && !text[start + word.len()..].starts_with(is_of_label)
            })
    }
}
