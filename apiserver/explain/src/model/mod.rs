//! Types for the objects that `why` examines, with only the fields that it reads.
//!
//! An absent field has its zero value, as in Go. With k8s-openapi's types each read would unwrap
//! several options, and the API server, which does not use them otherwise, would link the code for
//! all their fields.

/// Declares the parts of objects.
macro_rules! parts {
    ($($(#[$doc:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Default, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name {
            $($(#[$attribute])* #[serde(deserialize_with = "crate::model::null_as_default")] pub $field: $type),*
        }
    )*};
}

/// Declares whole objects, which dereference to their metadata. A type that serves only one
/// resource names it.
macro_rules! objects {
    ($($(#[$doc:meta])* $name:ident $(in $resource:ident)? { $($fields:tt)* })*) => {$(
        parts! { $(#[$doc])* $name { api_version: String, #[serde(rename = "kind")] kind_name: String, metadata: Meta, $($fields)* } }

        impl Object for $name {
            fn parse(json: bytes::Bytes) -> Option<$name> {
                let mut object: $name = serde_json::from_slice(&json).ok()?;
                object.metadata.group = keelson_objects::meta::split_api_version(&object.api_version).0.to_owned();
                object.metadata.kind = std::mem::take(&mut object.kind_name);
                object.metadata.json = json;
                Some(object)
            }
        }

        impl std::ops::Deref for $name {
            type Target = Meta;

            fn deref(&self) -> &Meta {
                &self.metadata
            }
        }

        $(impl Stored for $name {
            const RESOURCE: crate::objects::Resource<'static> = crate::objects::$resource;
        })?
    )*};
}

mod kinds;
mod pod;

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::ops::Deref;
use std::sync::Arc;

use apiserver_cache::Entry;
use bytes::Bytes;
use keelson_objects::selector::label::Selector;
use keelson_objects::time;
pub use kinds::*;
pub use pod::*;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::objects::{Ref, Resource};

pub type Texts = BTreeMap<String, String>;

pub trait Object: Default + Deref<Target = Meta> {
    fn parse(json: Bytes) -> Option<Self>;

    /// Converts a built-in object, which has been validated and so has the form of its kind.
    fn from_value(object: &Value) -> Self {
        Self::parse(object.to_string().into()).unwrap_or_default()
    }

    /// Parses one entry at a time, so that a long list takes no more memory than its largest
    /// object.
    fn each(entries: impl IntoIterator<Item = Arc<Entry>>) -> impl Iterator<Item = Self> {
        entries
            .into_iter()
            .filter_map(|entry| Self::parse(entry.to_json()))
    }
}

pub trait Stored: Object {
    const RESOURCE: Resource<'static>;
}

fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

objects! {
    /// An object of any kind.
    Any {}
}

parts! {
    Meta {
        #[serde(skip)] group: String, #[serde(skip)] kind: String, #[serde(skip)] json: Bytes,
        name: String, namespace: String, uid: String, generation: i64, labels: Texts, annotations: Texts,
        owner_references: Vec<Reference>, finalizers: Vec<String>, deletion_grace_period_seconds: i64,
        #[serde(rename = "creationTimestamp")] created: Time, #[serde(rename = "deletionTimestamp")] deleted: Time,
    }
    /// Any of the API's references to another object.
    Reference {
        api_version: String, kind: String, namespace: String, name: String, uid: String, controller: bool, field_path: String,
    }
    Condition {
        r#type: String, status: String, reason: String, message: String,
        #[serde(rename = "lastTransitionTime")] since: Time, #[serde(rename = "lastUpdateTime")] updated: Time,
    }
    Manager { manager: String, time: Time, subresource: String, fields_v1: Value }
    Managed { metadata: Managers }
    Managers { managed_fields: Vec<Manager> }
}

impl Meta {
    pub fn to_ref(&self) -> Ref {
        Ref::new(&self.kind, &self.namespace, &self.name)
    }

    /// Parses the same object as another type.
    pub fn read<T: Object>(&self) -> Option<T> {
        T::parse(self.json.clone())
    }

    /// A custom kind may have the name of a built-in one.
    pub fn group_and_kind(&self) -> (&str, &str) {
        (&self.group, &self.kind)
    }

    pub fn is_leaving(&self) -> bool {
        self.deleted.0.is_some()
    }

    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.get(key).map(String::as_str)
    }

    pub fn controller(&self) -> Option<&Reference> {
        self.owner_references.iter().find(|owner| owner.controller)
    }

    pub fn controller_kind(&self) -> Option<&str> {
        self.controller().map(|owner| owner.kind.as_str())
    }

    /// The managed fields are large and rarely needed, so they are parsed only here.
    pub fn managers(&self) -> Vec<Manager> {
        serde_json::from_slice::<Managed>(&self.json)
            .unwrap_or_default()
            .metadata
            .managed_fields
    }

    /// Returns when somebody last wrote anything but the status.
    pub fn last_written(&self) -> Time {
        self.managers()
            .iter()
            .filter(|it| it.subresource != "status")
            .map(|it| it.time)
            .fold(self.created, Ord::max)
    }
}

/// Returns the labels that people have given a pod, and not its controller or its node.
pub fn given_labels(labels: &Texts) -> Texts {
    const ENDS: [&str; 7] = [
        "-hash",
        "template-generation",
        "controller-uid",
        "job-name",
        "completion-index",
        "/pod-name",
        "/pod-index",
    ];
    let mut labels = labels.clone();
    labels.retain(|key, _| {
        !ENDS.iter().any(|end| key.ends_with(end)) && !key.starts_with("topology.kubernetes.io/")
    });
    labels
}

pub fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Seconds since the epoch. An absent time is earlier than all others.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "String")]
pub struct Time(pub Option<i64>);

impl From<String> for Time {
    fn from(text: String) -> Time {
        Time(time::parse(&text).map(|time| time.as_second()))
    }
}

#[derive(Default, Deserialize)]
pub struct Conditions(pub Vec<Condition>);

impl Conditions {
    pub fn get(&self, name: &str) -> Option<&Condition> {
        self.0.iter().find(|condition| condition.r#type == name)
    }

    pub fn if_true(&self, name: &str) -> Option<&Condition> {
        self.get(name)
            .filter(|condition| condition.status == "True")
    }

    pub fn if_false(&self, name: &str) -> Option<&Condition> {
        self.get(name)
            .filter(|condition| condition.status == "False")
    }
}

/// A selector in either of the API's forms. An absent one selects everything.
#[derive(Default, Deserialize)]
pub struct LabelSelector(pub Value);

impl LabelSelector {
    pub fn parse(&self) -> Selector {
        let is_flat = self
            .0
            .as_object()
            .is_none_or(|members| members.values().all(Value::is_string));
        let structured = if is_flat {
            &json!({ "matchLabels": self.0 })
        } else {
            &self.0
        };
        Selector::from_value(structured).unwrap_or_else(|_| Selector::everything())
    }
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(untagged)]
pub enum PortRef {
    Number(i64),
    Name(String),
    #[default]
    Absent,
}

impl Display for PortRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PortRef::Number(number) => number.fmt(formatter),
            PortRef::Name(name) => name.fmt(formatter),
            PortRef::Absent => Ok(()),
        }
    }
}
