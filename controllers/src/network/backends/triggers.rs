//! When the endpoints of a Service began to change: by it, readers of endpoints measure how long a
//! change takes to reach them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use keelson_client::ObjectKey;
use parking_lot::Mutex;

use crate::objects::{Pod, pods};

pub const ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// For each Service, when its pods last became ready or ceased to be, as it was last seen. In
/// order.
#[derive(Default)]
pub struct Triggers(Mutex<HashMap<ObjectKey, Vec<Timestamp>>>);

impl Triggers {
    /// The first change since this was last asked, if there was one; of a Service that is new here,
    /// when it was made.
    pub fn since_last(
        &self,
        key: &ObjectKey,
        service: &Service,
        pods: &[Arc<Pod>],
    ) -> Option<Timestamp> {
        let changed = |pod: &Arc<Pod>| {
            Some(
                pods::condition(pod, "Ready")?
                    .last_transition_time
                    .as_ref()?
                    .0,
            )
        };
        let mut now: Vec<Timestamp> = pods.iter().filter_map(changed).collect();
        now.sort_unstable();
        let Some(before) = self.0.lock().insert(key.clone(), now.clone()) else {
            return service
                .metadata
                .creation_timestamp
                .as_ref()
                .map(|time| time.0);
        };
        let mut before = before.into_iter().peekable();
        now.into_iter().find(|time| {
            while before.next_if(|known| known < time).is_some() {}
            before.next_if_eq(time).is_none()
        })
    }

    pub fn forget(&self, key: &ObjectKey) {
        self.0.lock().remove(key);
    }
}

/// The annotations of endpoints that are written now.
pub fn annotate(
    annotations: Option<&BTreeMap<String, String>>,
    triggered: Option<Timestamp>,
) -> Option<BTreeMap<String, String>> {
    let mut annotations = annotations.cloned().unwrap_or_default();
    match triggered {
        Some(time) => annotations.insert(ANNOTATION.to_owned(), time.to_string()),
        None => annotations.remove(ANNOTATION),
    };
    Some(annotations).filter(|annotations| !annotations.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::backends::fixtures;
    use crate::objects::meta;

    #[test]
    fn the_first_new_change_counts() {
        let second = |second| Timestamp::from_second(second).expect("a time");
        let mut service = fixtures::service();
        service.metadata.creation_timestamp = Some(meta::time(second(5)));
        let pods = |times: &[i64]| -> Vec<Arc<Pod>> {
            let pod = |time: &i64| {
                let mut pod = fixtures::pod("one", 80, true).as_ref().clone();
                let conditions = pod
                    .status
                    .as_mut()
                    .and_then(|status| status.conditions.as_mut());
                conditions.expect("conditions")[0].last_transition_time =
                    Some(meta::time(second(*time)));
                Arc::new(pod)
            };
            times.iter().map(pod).collect()
        };
        let key = ObjectKey::new("default", "web");
        let triggers = Triggers::default();
        let table: [(&[i64], Option<i64>); 7] = [
            (&[10, 11], Some(5)),
            (&[10, 11], None),
            (&[10, 14, 13], Some(13)),
            // At the same second as another one.
            (&[10, 14, 13, 14], Some(14)),
            (&[14, 14], None),
            (&[], None),
            (&[20], Some(20)),
        ];
        for (times, expected) in table {
            assert_eq!(
                triggers.since_last(&key, &service, &pods(times)),
                expected.map(second),
                "{times:?}"
            );
        }
        triggers.forget(&key);
        assert_eq!(triggers.since_last(&key, &service, &[]), Some(second(5)));
        assert_eq!(annotate(None, None), None);
        let marked = annotate(None, Some(second(0)));
        assert_eq!(
            marked
                .as_ref()
                .and_then(|all| all.get(ANNOTATION))
                .map(String::as_str),
            Some("1970-01-01T00:00:00Z")
        );
        assert_eq!(annotate(marked.as_ref(), None), None);
    }
}
