//! What is kept of every object's metadata, and how a mistake in an object is described.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{ObjectKey, key_of};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::GATEWAY_GROUP;

#[derive(Clone, Debug)]
pub struct Meta {
    pub key: ObjectKey,
    pub uid: Box<str>,
    pub version: Box<str>,
    pub generation: i64,
    /// Unix seconds.
    pub created: i64,
}

impl From<&ObjectMeta> for Meta {
    fn from(meta: &ObjectMeta) -> Meta {
        Meta {
            key: key_of(meta),
            uid: meta.uid.as_deref().unwrap_or_default().into(),
            version: meta.resource_version.as_deref().unwrap_or_default().into(),
            generation: meta.generation.unwrap_or_default(),
            created: meta
                .creation_timestamp
                .as_ref()
                .map_or(0, |time| time.0.as_second()),
        }
    }
}

impl Meta {
    pub fn reference(&self, kind: Kind) -> ObjectReference {
        self.reference_as(kind.name())
    }

    /// For any kind of Ingress or of Gateway API.
    pub fn reference_as(&self, kind: &str) -> ObjectReference {
        let group = if kind.starts_with("Ingress") {
            "networking.k8s.io"
        } else {
            GATEWAY_GROUP
        };
        ObjectReference {
            api_version: Some(format!("{group}/v1")),
            kind: Some(kind.to_owned()),
            namespace: Some(self.key.namespace.to_string()),
            name: Some(self.key.name.to_string()),
            uid: Some(self.uid.to_string()),
            ..ObjectReference::default()
        }
    }
}

/// Lets informers hold a type that has a field `meta` of the type [`Meta`].
#[macro_export]
macro_rules! cached {
    ($($kind:ty),*) => {$(
        impl keelson_client::Cached for $kind {
            fn key(&self) -> keelson_client::ObjectKey {
                self.meta.key.clone()
            }

            fn uid(&self) -> &str {
                &self.meta.uid
            }

            fn resource_version(&self) -> &str {
                &self.meta.version
            }
        }
    )*};
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Ingress,
    Gateway,
    HttpRoute,
    GrpcRoute,
    TlsRoute,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Ingress => "Ingress",
            Kind::Gateway => "Gateway",
            Kind::HttpRoute => "HTTPRoute",
            Kind::GrpcRoute => "GRPCRoute",
            Kind::TlsRoute => "TLSRoute",
        }
    }

    pub fn resource(self) -> &'static str {
        match self {
            Kind::Ingress => "ingresses",
            Kind::Gateway => "gateways",
            Kind::HttpRoute => "httproutes",
            Kind::GrpcRoute => "grpcroutes",
            Kind::TlsRoute => "tlsroutes",
        }
    }
}

/// The object from which a rule comes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    pub kind: Kind,
    pub key: ObjectKey,
}

/// The reason and the message of an event or a condition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub fn new(reason: &'static str, message: impl Into<String>) -> Problem {
        const MAX_MESSAGE_BYTES: usize = 900;
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        Problem { reason, message }
    }
}

/// An object as the API sends it.
#[derive(Deserialize)]
pub struct Document {
    #[serde(default)]
    pub kind: String,
    #[serde(deserialize_with = "keelson_client::slim_metadata")]
    pub metadata: ObjectMeta,
    #[serde(default)]
    pub spec: Value,
    pub status: Option<Box<RawValue>>,
}

/// An object's status, which stays text until the controller reads it.
#[derive(Debug)]
pub struct Status(pub Option<Box<RawValue>>);

impl Status {
    pub fn value(&self) -> Value {
        self.0
            .as_ref()
            .and_then(|raw| serde_json::from_str(raw.get()).ok())
            .unwrap_or_default()
    }
}

pub fn annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    keelson_client::annotation(meta, name).map(str::trim)
}

pub(crate) fn comma_separated(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

pub(crate) fn shares(meta: &ObjectMeta) -> Arc<[String]> {
    comma_separated(annotation(meta, crate::SHARE_HOSTS).unwrap_or_default())
        .map(str::to_owned)
        .collect()
}

/// Whether a list of [`crate::SHARE_HOSTS`] has the namespace.
pub(crate) fn includes(shares: &[String], namespace: &str) -> bool {
    shares.iter().any(|it| it == "*" || it == namespace)
}

/// Empty for anything but a string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Empty for anything but a list.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn port(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

/// Whether it has one of the annotations for which cert-manager makes a Certificate.
pub(crate) fn names_issuer(meta: &ObjectMeta) -> bool {
    ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer"]
        .iter()
        .any(|key| annotation(meta, key).is_some())
        || annotation(meta, "kubernetes.io/tls-acme") == Some("true")
}
