//! What people are told of a pod: events, addressed to it or to one of its containers, and the
//! reasons in its status.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ObjectReference, Pod};
use keelson_client::events::{EventRecorder, EventType};
use nodeagent_host::redaction::Redaction;
use serde::{Deserialize, Serialize};

use crate::spec;

/// Records events of one pod. Cheap to clone.
#[derive(Clone)]
pub struct PodEvents {
    recorder: EventRecorder,
    reference: Arc<ObjectReference>,
    /// The lists of the spec that are complete from the beginning, with the names in them.
    lists: Arc<[(&'static str, Vec<String>)]>,
    /// For the warnings about containers.
    redaction: Option<Arc<dyn Fn() -> Redaction + Send + Sync>>,
}

impl PodEvents {
    pub fn new(recorder: &EventRecorder, pod: &Pod) -> PodEvents {
        let names = |list: &[Container]| -> Vec<String> {
            list.iter()
                .map(|container| container.name.clone())
                .collect()
        };
        let lists = [
            ("initContainers", names(spec::init_containers(pod))),
            ("containers", names(spec::app_containers(pod))),
        ];
        PodEvents {
            recorder: recorder.clone(),
            reference: Arc::new(keelson_client::reference(pod)),
            lists: Arc::new(lists),
            redaction: None,
        }
    }

    /// For whoever repeats what a container has said.
    pub fn redacted(&self, redaction: impl Fn() -> Redaction + Send + Sync + 'static) -> PodEvents {
        PodEvents {
            redaction: Some(Arc::new(redaction)),
            ..self.clone()
        }
    }

    pub fn normal(&self, container: &str, reason: &str, message: &str) {
        self.recorder.event(
            &self.of_container(container),
            EventType::Normal,
            reason,
            message,
        );
    }

    pub fn warning(&self, container: &str, reason: &str, message: &str) {
        let redacted = self
            .redaction
            .as_ref()
            .map(|redaction| redaction().apply(message));
        let message = redacted.as_deref().unwrap_or(message);
        self.recorder.event(
            &self.of_container(container),
            EventType::Warning,
            reason,
            message,
        );
    }

    pub fn pod_normal(&self, reason: &str, message: &str) {
        self.recorder
            .event(&self.reference, EventType::Normal, reason, message);
    }

    pub fn pod_warning(&self, reason: &str, message: &str) {
        self.recorder
            .event(&self.reference, EventType::Warning, reason, message);
    }

    fn of_container(&self, name: &str) -> ObjectReference {
        let known = self
            .lists
            .iter()
            .find(|(_, names)| names.iter().any(|known| known == name));
        let list = known.map_or("ephemeralContainers", |(list, _)| list);
        ObjectReference {
            field_path: Some(format!("spec.{list}{{{name}}}")),
            ..(*self.reference).clone()
        }
    }
}

/// A node as events refer to it: with its name for the uid, by which clients look for them.
pub fn of_node(name: &str) -> ObjectReference {
    ObjectReference {
        kind: Some("Node".to_owned()),
        name: Some(name.to_owned()),
        uid: Some(name.to_owned()),
        ..ObjectReference::default()
    }
}

/// A CamelCase reason and its message, as a container's `waiting` state has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub reason: String,
    pub message: String,
}

impl Reason {
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        Reason {
            reason: reason.to_owned(),
            message: message.into(),
        }
    }
}
