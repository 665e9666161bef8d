//! Objects that the server sends and this component cannot decode.
//!
//! Such an object is not taken for absent: the cache keeps its last readable state, the log and a
//! Warning event on the object say what is wrong, and whoever needs the object can wait for it with
//! [`Informer::known`](super::Informer::known).

use std::collections::HashSet;
use std::sync::OnceLock;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_process::Shutdown;
use serde_json::Value;
use tokio::sync::watch;

use crate::events::EventRecorder;
use crate::{Client, Error, ObjectKey};

/// Tracks and reports the objects whose current state cannot be decoded.
pub(super) struct Unreadable {
    /// The keys of those objects. The set cannot outgrow the number of objects on the server.
    pub keys: watch::Sender<HashSet<ObjectKey>>,
    /// Started when it is first needed.
    recorder: OnceLock<EventRecorder>,
}

/// The key and reference of an object, which can be read even if the rest cannot be decoded.
pub(super) struct Identity {
    pub key: ObjectKey,
    pub reference: ObjectReference,
}

impl Identity {
    /// Reads an object's identity from its JSON. Returns `None` if the JSON is malformed or has no
    /// name.
    pub fn of(json: &[u8]) -> Option<Identity> {
        let object: Value = serde_json::from_slice(json).ok()?;
        let text = |path| {
            object
                .pointer(path)
                .and_then(Value::as_str)
                .map(str::to_owned)
        };
        let reference = ObjectReference {
            api_version: text("/apiVersion"),
            kind: text("/kind"),
            name: text("/metadata/name"),
            namespace: text("/metadata/namespace"),
            uid: text("/metadata/uid"),
            resource_version: text("/metadata/resourceVersion"),
            field_path: None,
        };
        let key = ObjectKey::new(
            reference.namespace.as_deref().unwrap_or_default(),
            reference.name.as_deref()?,
        );
        Some(Identity { key, reference })
    }
}

impl Unreadable {
    pub fn new() -> Unreadable {
        Unreadable {
            keys: watch::Sender::default(),
            recorder: OnceLock::new(),
        }
    }

    /// Marks an object as unreadable, and records a Warning event on it.
    pub fn note(&self, object: &Identity, error: &Error, client: &Client, shutdown: &Shutdown) {
        self.keys
            .send_if_modified(|keys| keys.insert(object.key.clone()));
        // An event about an event could be unreadable in turn.
        if object.reference.kind.as_deref() == Some("Event") {
            return;
        }
        let component = client.component();
        let recorder = self
            .recorder
            .get_or_init(|| EventRecorder::new(client, component, "", shutdown));
        // The decoder's message may quote a Secret's data, and more people can read events than
        // logs.
        let location = error
            .to_string()
            .rsplit_once(" at line ")
            .map(|(_, location)| format!(" (JSON line {location})"));
        let message = format!(
            "{component} cannot read this object{} and ignores its present state; correct or replace it",
            location.unwrap_or_default()
        );
        recorder.warning(&object.reference, "Unreadable", message);
    }

    /// Removes the mark from an object that is readable again, or was deleted.
    pub fn forget(&self, key: &ObjectKey) {
        self.keys.send_if_modified(|keys| keys.remove(key));
    }

    pub fn is_empty(&self) -> bool {
        self.keys.borrow().is_empty()
    }
}
