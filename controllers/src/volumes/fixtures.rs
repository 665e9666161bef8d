//! Objects for the tests of the planners that return [`Write`]s, and a map of objects to apply
//! those to.

use std::collections::BTreeMap;

use keelson_client::local_volumes::annotation_patch;
use keelson_objects::value::merge_patch;
use keelson_volumes::storage::{BIND_COMPLETED, PROVISIONED_BY, directories};
use serde_json::{Value, json};

use super::writes::{Verb, Write};
use crate::objects::fixtures::at;

pub fn merged(mut object: Value, change: &Value) -> Value {
    merge_patch(&mut object, change);
    object
}

/// Holds objects of all kinds by their names, which are also their UIDs.
#[derive(Default)]
pub struct Cluster {
    pub objects: BTreeMap<String, Value>,
    pub events: Vec<String>,
    pub second: i64,
}

impl Cluster {
    /// Each claim `NAME` is bound to the image `pv-NAME`, which has 1Gi on the node `a`.
    pub fn with_claims(names: &[&str]) -> Cluster {
        let mut cluster = Cluster::default();
        for name in names {
            let (volume, size) = (format!("pv-{name}"), json!({"storage": "1Gi"}));
            cluster.patch(name, json!({"kind": "PersistentVolumeClaim", "metadata": {"annotations": {BIND_COMPLETED: "yes"}},
                "spec": {"volumeName": volume, "resources": {"requests": size}}, "status": {"phase": "Bound", "capacity": size}}));
            cluster.patch(
                &volume,
                json!({"kind": "PersistentVolume", "metadata": {"labels": {directories::NODE: "a"}},
                "spec": {"capacity": size, "claimRef": {"uid": name}, "local": {"path": "/v", "fsType": "xfs"}}}),
            );
            cluster.annotate(&volume, json!({PROVISIONED_BY: directories::PROVISIONER}));
        }
        cluster
    }

    /// Creates the object if it does not exist, and removes it if it is deleted and has no
    /// finalizer left.
    pub fn patch(&mut self, name: &str, change: Value) {
        let new = json!({"metadata": {"name": name, "uid": name, "creationTimestamp": at(self.second).to_string()}});
        let object = merged(self.objects.remove(name).unwrap_or(new), &change);
        if object["metadata"]["deletionTimestamp"].is_null()
            || !object["metadata"]["finalizers"][0].is_null()
        {
            self.objects.insert(name.to_owned(), object);
        }
    }

    pub fn annotate(&mut self, name: &str, annotations: Value) {
        self.patch(name, annotation_patch(None, annotations));
    }

    pub fn delete(&mut self, name: &str) {
        self.patch(
            name,
            json!({"metadata": {"deletionTimestamp": at(self.second).to_string()}}),
        );
    }

    pub fn get(&self, name: &str) -> Value {
        self.objects.get(name).cloned().unwrap_or_default()
    }

    pub fn annotation(&self, name: &str, key: &str) -> Option<&str> {
        self.objects[name]["metadata"]["annotations"][key].as_str()
    }

    /// Applies what the planner returns until nothing changes any more.
    pub fn settle(&mut self, mut plan: impl FnMut(&Cluster) -> Vec<Write>) {
        for _ in 0..20 {
            let writes = plan(self);
            let is_settled = writes
                .iter()
                .all(|write| matches!(write.verb, Verb::LastingEvent(_)));
            for Write { target, verb, .. } in writes {
                let name = target.name.unwrap_or_default();
                match verb {
                    Verb::Create(change) | Verb::Patch(change) => self.patch(&name, change),
                    Verb::Status(status) => self.patch(&name, json!({"status": status})),
                    Verb::Delete => self.delete(&name),
                    Verb::Event(notice) | Verb::LastingEvent(notice) => {
                        self.events.push(notice.reason.to_owned())
                    }
                }
            }
            if is_settled {
                return;
            }
        }
        panic!("the planner keeps writing: {:?}", plan(self));
    }
}
