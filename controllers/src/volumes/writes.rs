//! The writes that the planners of local volumes and their snapshots return, and the executor of
//! these writes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;
use keelson_client::local_volumes::annotation_patch;
use keelson_client::{Client, DeleteOptions, Error, Object, Patch, Resource, reference};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::framework::Context;
use crate::objects::storage::Notice;

/// The minimum time between two events about one lasting problem. More would use up the rate limit
/// that the event about its end needs.
pub const REPEAT_EVENT: Duration = Duration::from_secs(1800);

/// One change of an object. A patch or a deletion fails with a conflict if the object is no longer
/// as the planner saw it.
#[derive(Debug)]
pub struct Write {
    resource: Resource,
    pub target: ObjectReference,
    pub verb: Verb,
}

#[derive(Debug)]
pub enum Verb {
    Create(Value),
    /// Applies a merge patch.
    Patch(Value),
    /// Applies a merge patch to the status.
    Status(Value),
    Delete,
    Event(Notice),
    /// Records an event unless the same one was recorded within [`REPEAT_EVENT`].
    LastingEvent(Notice),
}

impl Write {
    pub fn new<K: Object>(object: &K, verb: Verb) -> Write {
        Write {
            resource: Resource::of::<K>(),
            target: reference(object),
            verb,
        }
    }

    pub fn create<K: Object>(object: &K) -> Write {
        Write::new(object, Verb::Create(json!(object)))
    }

    pub fn patch<K: Object>(object: &K, change: Value) -> Write {
        Write::new(object, Verb::Patch(change))
    }

    /// Sets annotations as [`annotation_patch`] takes them.
    pub fn annotate<K: Object>(object: &K, annotations: Value) -> Write {
        Write::patch(object, annotation_patch(None, annotations))
    }

    /// Warns of a problem that the planner will find again until it is solved.
    pub fn warn<K: Object>(object: &K, reason: &'static str, message: String) -> Write {
        Write::new(object, Verb::LastingEvent(Notice::warning(reason, message)))
    }
}

#[derive(Clone)]
pub struct Writer {
    pub client: Client,
    events: EventRecorder,
    /// When each lasting event was recorded, by its object's UID and its message.
    recorded: Arc<Mutex<HashMap<(String, String), Instant>>>,
}

impl Writer {
    pub fn new(context: &Context, component: &str) -> Writer {
        Writer {
            client: context.client.clone(),
            events: context.events(component),
            recorded: Arc::default(),
        }
    }

    /// Stops at the first write that fails.
    pub async fn apply_in_order(&self, writes: Vec<Write>) -> Result<(), Error> {
        for write in writes {
            self.apply(write).await?;
        }
        Ok(())
    }

    pub async fn apply(
        &self,
        Write {
            resource,
            target,
            verb,
        }: Write,
    ) -> Result<(), Error> {
        let api = self
            .client
            .dynamic(&resource, target.namespace.as_deref().unwrap_or_default());
        let (name, uid) = (
            target.name.as_deref().unwrap_or_default(),
            target.uid.as_deref().unwrap_or_default(),
        );
        let conditional = |mut change: Value| {
            change["metadata"]["resourceVersion"] = json!(target.resource_version);
            Patch::Merge(change)
        };
        match verb {
            Verb::Create(object) => drop(api.create(&object).await?),
            Verb::Patch(change) => drop(api.patch(name, &conditional(change)).await?),
            Verb::Status(status) => drop(
                api.patch_status(name, &conditional(json!({"status": status})))
                    .await?,
            ),
            Verb::Delete => {
                let resource_version = target.resource_version.clone();
                api.delete(
                    name,
                    &DeleteOptions {
                        resource_version,
                        ..DeleteOptions::of_uid(uid)
                    },
                )
                .await?;
            }
            Verb::LastingEvent(notice) if self.is_repeated(uid, &notice.message) => {}
            Verb::Event(notice) | Verb::LastingEvent(notice) => {
                notice.record(&self.events, &target)
            }
        }
        Ok(())
    }

    fn is_repeated(&self, uid: &str, message: &str) -> bool {
        let (mut recorded, key) = (self.recorded.lock(), (uid.to_owned(), message.to_owned()));
        if recorded
            .get(&key)
            .is_some_and(|time| time.elapsed() < REPEAT_EVENT)
        {
            return true;
        }
        recorded.retain(|_, time| time.elapsed() < REPEAT_EVENT);
        recorded.insert(key, Instant::now());
        false
    }
}
