//! Events about destinations that cannot be used. Only a gateway knows, because names resolve on
//! each node.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;

use crate::sync::Context;

/// The first rejection of each Ingress or Service, keyed by its UID.
pub type Refused = BTreeMap<Box<str>, (ObjectReference, String)>;

#[derive(Default)]
pub struct Told {
    refused: Refused,
    /// Made for the first event.
    events: Option<EventRecorder>,
}

impl Told {
    /// The end of a rejection is an event too, by which `keelson why` knows that it is over.
    pub fn update(&mut self, refused: Refused, context: &Context) {
        if refused == self.refused {
            return;
        }
        let (watcher, node) = (&context.watcher, &context.options.hostname_override);
        let events = self.events.get_or_insert_with(|| {
            EventRecorder::new(&watcher.client, "gateway", node, &watcher.shutdown)
        });
        for (_, (about, message)) in refused
            .iter()
            .filter(|(uid, now)| self.refused.get(*uid) != Some(now))
        {
            events.warning(about, "DestinationRefused", message);
        }
        for (_, (about, _)) in self
            .refused
            .iter()
            .filter(|(uid, _)| !refused.contains_key(*uid))
        {
            events.normal(
                about,
                "DestinationAllowed",
                "No destination is refused any more",
            );
        }
        self.refused = refused;
    }
}
