//! Objects and times for tests.

use jiff::Timestamp;

/// As a manifest has it.
pub fn object<K: serde::de::DeserializeOwned>(manifest: serde_json::Value) -> K {
    serde_json::from_value(manifest).expect("a valid object")
}

pub fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time within range")
}
