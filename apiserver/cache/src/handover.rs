//! What the writer of an object knows of it, kept until the store's event comes, so that the cache
//! need not parse it again.
//!
//! The cache still changes only by events. A handover counts if the event has the very bytes that
//! were written, and without one the cache decodes those itself, as it does for the writes of other
//! servers.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_registry::Kind;
use bytes::Bytes;
use keelson_objects::meta;
use parking_lot::Mutex;
use serde_json::Value;

use super::texts::Texts;
use super::{Cache, Entry, decode};

/// The most objects that are kept for each kind. So many pile up only if the feed has fallen behind
/// or has relisted.
const MAX_OBJECTS: usize = 256;
const MAX_OBJECT_BYTES: usize = 32 << 10;

/// The objects that this process has just written, keyed by their store key without the kind's
/// prefix.
#[derive(Default)]
pub(super) struct Handovers(Mutex<HashMap<String, Known>>);

struct Known {
    stored: Bytes,
    served: Bytes,
    labels: Texts,
    fields: Texts,
}

/// Takes its object back when it is dropped, unless the write was committed.
pub struct Handover {
    to: Option<Arc<Handovers>>,
    key: String,
}

impl Cache {
    /// `served` and `stored` are what [`written`](super::converted::written) has made of the
    /// object.
    pub fn hand_over(
        &self,
        kind: &Kind,
        key: String,
        object: &Value,
        (served, stored): (&Bytes, &Bytes),
    ) -> Handover {
        let is_plain = kind.form.is_none()
            && served.len() <= MAX_OBJECT_BYTES
            && served.starts_with(kind.opening.as_bytes());
        let to = self
            .kinds
            .load()
            .of(kind)
            .filter(|_| is_plain)
            .map(|of_kind| of_kind.handovers.clone());
        if let Some(to) = &to {
            to.put(
                key.clone(),
                Known::of(kind, object, served.clone(), stored.clone()),
            );
        }
        Handover { to, key }
    }
}

impl Known {
    fn of(kind: &Kind, object: &Value, served: Bytes, stored: Bytes) -> Known {
        let labels = meta::labels(object).into_iter().flatten();
        let labels = labels
            .flat_map(|(key, value)| [key, value.as_str().unwrap_or_default()])
            .collect();
        let fields = kind
            .selectable_fields
            .iter()
            .map(|field| field.value(kind, object))
            .collect();
        Known {
            stored,
            served,
            labels,
            fields,
        }
    }
}

impl Handovers {
    fn put(&self, key: String, known: Known) {
        let mut all = self.0.lock();
        if all.len() >= MAX_OBJECTS {
            all.clear();
        }
        all.insert(key, known);
    }

    /// The entry that [`decode`](decode::decode) would make of these bytes, if this process has
    /// just written them.
    pub fn take(&self, kind: &Kind, key: &str, stored: &[u8], revision: i64) -> Option<Entry> {
        let mut all = self.0.lock();
        all.get(key).filter(|known| known.stored == stored)?;
        let Known {
            served,
            labels,
            fields,
            ..
        } = all.remove(key)?;
        drop(all);
        let entry = decode::assemble(kind, key, &served, revision, labels, fields).ok()?;
        if cfg!(debug_assertions) {
            let decoded =
                decode::decode(kind, key, stored, revision).expect("what was written can be read");
            assert_eq!(
                (entry.traced_json(), &entry.labels, &entry.fields),
                (decoded.traced_json(), &decoded.labels, &decoded.fields)
            );
        }
        Some(entry)
    }
}

impl Handover {
    pub fn committed(mut self) {
        self.to = None;
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        if let Some(to) = &self.to {
            to.0.lock().remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use apiserver_validation::fields::Fields;
    use serde_json::json;

    use super::*;
    use crate::converted::written;

    #[tokio::test]
    async fn only_the_bytes_that_were_written_get_their_entry_and_only_once() {
        let phase = |pod: &Value| pod.sub("status").text("phase").to_owned();
        let kind = Kind::new("", "v1", "Pod", "pods")
            .traced()
            .selectable_field("status.phase", phase);
        let condition = json!({"type": "Ready", "status": "True", "lastProbeTime": null});
        for conditions in [json!([]), json!([condition])] {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c"}]}, "status": {"phase": "Running", "conditions": conditions}});
            let (served, stored) = written(&kind, &pod, Some("00-1")).await.unwrap();
            assert!(!str::from_utf8(&stored).unwrap().contains("null"));
            let handovers = Handovers::default();
            handovers.put(
                "n/p".to_owned(),
                Known::of(&kind, &pod, served, stored.clone()),
            );
            assert!(
                handovers.take(&kind, "n/p", &stored[1..], 7).is_none(),
                "another server was faster"
            );
            let entry = handovers.take(&kind, "n/p", &stored, 7).unwrap();
            assert_eq!(
                entry.to_json(),
                decode::decode(&kind, "n/p", &stored, 7).unwrap().to_json()
            );
            assert_eq!(
                (entry.traceparent(), entry.field(&kind, "status.phase")),
                (Some("00-1"), Some("Running"))
            );
            assert!(handovers.take(&kind, "n/p", &stored, 8).is_none());
        }
    }
}
