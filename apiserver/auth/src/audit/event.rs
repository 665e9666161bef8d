//! The audit Event (audit.k8s.io/v1) of one request: what is gathered while it runs, and its JSON
//! at each stage.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use apiserver_registry::user::User;
use jiff::Timestamp;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::confidential::{self, Holds};
use super::policy::{API_VERSION, Detail, Level, Stage};
use crate::request_info::RequestInfo;

/// A client chooses its URI, its user agent and much of an error's message. More than this of any
/// is cut off.
const TEXT_LIMIT: usize = 4096;
/// A larger request or response object is left out, and the event says so.
pub(super) const OBJECT_LIMIT: usize = 4 << 20;

/// Where a request came from, as its listener knows it.
pub struct Origin<'a> {
    pub audit_id: Cow<'a, str>,
    pub uri: Cow<'a, str>,
    pub user_agent: &'a str,
    /// The client addresses that the request's headers claim, followed by the peer address of its
    /// connection.
    pub source_ips: Vec<IpAddr>,
}

pub(super) struct Event {
    pub detail: Detail,
    audit_id: String,
    uri: String,
    verb: String,
    user: Arc<User>,
    pub impersonated: Option<(Arc<User>, Option<&'static str>)>,
    source_ips: Vec<IpAddr>,
    user_agent: String,
    pub object_ref: Option<ObjectRef>,
    pub status: Option<ResponseStatus>,
    pub request_object: Option<Box<RawValue>>,
    pub response_object: Option<Box<RawValue>>,
    received: String,
    annotations: BTreeMap<String, String>,
    holds: Option<Holds>,
    /// The request was authorized, and has reached the pipeline.
    pub is_executing: bool,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectRef {
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_group: String,
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    subresource: String,
}

#[derive(Default, Serialize)]
pub(super) struct ResponseStatus {
    pub metadata: Empty,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub status: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub reason: Value,
    pub code: u16,
}

#[derive(Default, Serialize)]
pub(super) struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Encoded<'a> {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID")]
    audit_id: &'a str,
    stage: Stage,
    #[serde(rename = "requestURI")]
    request_uri: &'a str,
    verb: &'a str,
    user: UserInfo<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<UserInfo<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_metadata: Option<AuthenticationMetadata>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "<[_]>::is_empty")]
    source_ips: &'a [IpAddr],
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_ref: Option<&'a ObjectRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status: Option<&'a ResponseStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_object: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_object: Option<&'a RawValue>,
    request_received_timestamp: &'a str,
    stage_timestamp: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: &'a BTreeMap<String, String>,
}

#[derive(Serialize)]
struct UserInfo<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    username: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    groups: &'a [String],
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    extra: &'a BTreeMap<String, Vec<String>>,
}

impl<'a> From<&'a User> for UserInfo<'a> {
    fn from(user: &'a User) -> UserInfo<'a> {
        UserInfo {
            username: &user.name,
            uid: &user.uid,
            groups: &user.groups,
            extra: &user.extra,
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AuthenticationMetadata {
    impersonation_constraint: &'static str,
}

pub(super) fn limited(text: &str) -> String {
    match text.len() > TEXT_LIMIT {
        true => format!(
            "{}...TRUNCATED",
            &text[..text.floor_char_boundary(TEXT_LIMIT)]
        ),
        false => text.to_owned(),
    }
}

impl Event {
    pub fn new(
        detail: Detail,
        user: Arc<User>,
        info: &RequestInfo<'_>,
        origin: Origin<'_>,
    ) -> Event {
        let object_ref = info.path.is_empty().then(|| ObjectRef {
            resource: limited(info.resource),
            namespace: limited(info.namespace),
            name: limited(&info.name),
            api_group: limited(info.group),
            api_version: limited(info.version),
            subresource: limited(info.subresource),
            ..ObjectRef::default()
        });
        Event {
            detail,
            audit_id: limited(&origin.audit_id),
            uri: limited(&origin.uri),
            verb: limited(info.verb),
            user,
            impersonated: None,
            source_ips: origin.source_ips,
            user_agent: limited(origin.user_agent),
            object_ref,
            status: None,
            request_object: None,
            response_object: None,
            received: time::micro(Timestamp::now()),
            annotations: BTreeMap::new(),
            holds: Holds::of(info),
            is_executing: false,
        }
    }

    /// As upstream, the first value of a key stays.
    pub fn annotate(&mut self, key: &str, value: impl FnOnce() -> String) {
        if !self.annotations.contains_key(key) {
            self.annotations.insert(key.to_owned(), value());
        }
    }

    /// Whether the error's message would put into the log what the event leaves out. Any step of a
    /// write may quote a Secret: a decoder, a rule, a webhook.
    pub fn withholds(&self, error: &StatusError) -> bool {
        let is_write = !matches!(&*self.verb, "get" | "list" | "watch");
        let is_confidential = self.holds.is_some() && self.is_executing;
        is_write
            && (is_confidential
                || (self.request_object.is_none() && confidential::quotes_body(error)))
    }

    /// An object as the event holds it. None: it is too large, and the event says so.
    pub fn embed(&mut self, mut object: Value) -> Option<Box<RawValue>> {
        confidential::hide(&mut object, self.holds);
        if self.detail.omit_managed_fields {
            let items = object.get_mut("items").and_then(Value::as_array_mut);
            items.into_iter().flatten().for_each(remove_managed_fields);
            remove_managed_fields(&mut object);
        }
        let raw = serde_json::value::to_raw_value(&object)
            .ok()
            .filter(|raw| raw.get().len() <= OBJECT_LIMIT);
        if raw.is_none() {
            self.mark_truncated();
        }
        raw
    }

    pub fn mark_truncated(&mut self) {
        self.annotate("audit.k8s.io/truncated", || "true".to_owned());
    }

    /// One line of JSON, without its newline.
    pub fn encode(&self, stage: Stage) -> Vec<u8> {
        let now = (stage != Stage::RequestReceived).then(time::now_micro);
        let constraint = self
            .impersonated
            .as_ref()
            .and_then(|(_, constraint)| *constraint);
        let encoded = Encoded {
            kind: "Event",
            api_version: API_VERSION,
            level: self.detail.level,
            audit_id: &self.audit_id,
            stage,
            request_uri: &self.uri,
            verb: &self.verb,
            user: self.user.as_ref().into(),
            impersonated_user: self
                .impersonated
                .as_ref()
                .map(|(user, _)| user.as_ref().into()),
            authentication_metadata: constraint.map(|impersonation_constraint| {
                AuthenticationMetadata {
                    impersonation_constraint,
                }
            }),
            source_ips: &self.source_ips,
            user_agent: &self.user_agent,
            object_ref: self.object_ref.as_ref(),
            response_status: self.status.as_ref(),
            request_object: self.request_object.as_deref(),
            response_object: self.response_object.as_deref(),
            request_received_timestamp: &self.received,
            stage_timestamp: now.as_ref().unwrap_or(&self.received),
            annotations: &self.annotations,
        };
        let mut line = Vec::with_capacity(1024);
        serde_json::to_writer(&mut line, &encoded)
            .expect("strings and maps of strings always serialize");
        line
    }
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.shift_remove("managedFields");
    }
}
