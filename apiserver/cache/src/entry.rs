//! One cached object: its bytes as clients get them, and the little that selectors ask for.

use std::borrow::Borrow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use apiserver_registry::{CachedObject, Kind};
use bytes::{BufMut, Bytes, BytesMut};
use keelson_objects::selector::label::Labels;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::json::Json;
use super::texts::Texts;

/// Immutable; shared by the cache, lists, watchers and writers.
#[derive(Debug)]
pub struct Entry {
    /// `<namespace>/<name>` or `<name>`.
    pub key: Box<str>,
    pub revision: i64,
    /// The object with its resourceVersion.
    pub json: Json,
    /// Where the digits of the resourceVersion lie in `json`.
    pub(super) version_at: (u32, u32),
    /// Where managedFields lie in `json`, once a watcher has asked. The range is empty if there are
    /// none.
    pub(super) managed_fields_at: OnceLock<Range<u32>>,
    pub(crate) trace: Option<Box<Cut>>,
    pub(crate) labels: Texts,
    /// Values of the kind's selectable fields, in the kind's order.
    pub(crate) fields: Texts,
    /// With it, only the metadata in `json` is of the kind: see `converted.rs`.
    pub(super) foreign: Option<Box<Foreign>>,
}

/// The conversion state of an object that is stored in another version than its kind's, and that
/// only a webhook can convert.
#[derive(Debug, Default)]
pub(super) struct Foreign {
    pub api_version: String,
    pub converted: OnceLock<Arc<Entry>>,
    /// Held by the request that has the object converted.
    pub turn: tokio::sync::Mutex<()>,
}

/// What was cut out of an object's JSON, and where.
#[derive(Debug)]
pub(super) struct Cut {
    pub at: usize,
    pub text: String,
}

impl Entry {
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Empty for cluster-scoped objects.
    pub fn namespace(&self) -> &str {
        self.key
            .split_once('/')
            .map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or(&self.key, |(_, name)| name)
    }

    /// The resourceVersion as a number: the store revision of the last write.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the encoded object with its resourceVersion. It may be decompressed or read from the
    /// scratch file for this call, so do not keep the results of many entries.
    pub fn to_json(&self) -> Bytes {
        self.json.bytes()
    }

    pub fn json_length(&self) -> usize {
        self.json.length()
    }

    /// The value of a field that selectors of its kind may name, without parsing the object.
    pub fn field(&self, kind: &Kind, name: &str) -> Option<&str> {
        let index = kind
            .selectable_fields
            .iter()
            .position(|field| field.name == name)?;
        self.fields.get(index)
    }

    /// The object, parsed anew.
    pub fn value(&self) -> Result<Value, StatusError> {
        serde_json::from_slice(&self.to_json()).map_err(|error| {
            StatusError::internal(format!(
                "stored object {} cannot be read: {error}",
                self.key
            ))
        })
    }

    /// The same bytes under another resourceVersion: what a DELETED event shows.
    pub(super) fn json_at(&self, revision: i64) -> Bytes {
        let (from, to) = (self.version_at.0 as usize, self.version_at.1 as usize);
        let present = self.to_json();
        let mut json = BytesMut::with_capacity(present.len() + 4);
        json.put_slice(&present[..from]);
        json.put_slice(revision.to_string().as_bytes());
        json.put_slice(&present[to..]);
        json.freeze()
    }

    /// What a webhook has made of it, if one had to and has.
    pub fn converted(&self) -> Option<&Arc<Entry>> {
        self.foreign.as_ref()?.converted.get()
    }

    pub fn bytes(&self) -> usize {
        self.json_length() + self.key.len() + 128
    }

    /// Returns the length of what selectors read, which always stays in memory.
    pub(super) fn index_bytes(&self) -> usize {
        self.key.len() + self.labels.bytes() + self.fields.bytes()
    }
}

impl Labels for Entry {
    fn label(&self, key: &str) -> Option<&str> {
        self.labels.value(key)
    }
}

/// An entry in the ordered set, which is ordered by key as the store is.
#[derive(Clone)]
pub(super) struct Slot(pub Arc<Entry>);

impl Borrow<str> for Slot {
    fn borrow(&self) -> &str {
        &self.0.key
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Slot) -> bool {
        self.0.key == other.0.key
    }
}

impl Eq for Slot {}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Slot) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Slot) -> std::cmp::Ordering {
        self.0.key.cmp(&other.0.key)
    }
}

impl CachedObject for Entry {
    fn namespace(&self) -> &str {
        Entry::namespace(self)
    }

    fn name(&self) -> &str {
        Entry::name(self)
    }

    fn to_json(&self) -> Bytes {
        Entry::to_json(self)
    }

    fn value(&self) -> Result<Value, StatusError> {
        Entry::value(self)
    }
}
