//! What both listeners hand to the pipeline, and what they get back.

use std::sync::Arc;

use apiserver_auth::request_info::{RequestInfo, Target};
use apiserver_cache::query::Options;
use apiserver_cache::{Listing, WatchStream};
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Verb};
use bytes::Bytes;
use serde_json::Value;

/// One request about one kind. Everything is decoded but the body.
#[derive(Clone)]
pub struct Request {
    pub user: Arc<User>,
    pub verb: Verb,
    pub kind: Arc<Kind>,
    /// Empty for the main resource.
    pub subresource: String,
    /// Empty for cluster-scoped kinds and for requests across namespaces.
    pub namespace: String,
    pub name: String,
    /// What follows `.../proxy/`, for connect subresources.
    pub rest: String,
    pub options: Options,
    pub body: Body,
    pub guard: Option<LeaderGuard>,
    /// W3C trace context of the caller.
    pub traceparent: Option<String>,
    pub user_agent: String,
}

/// The patch type of server-side apply.
pub const APPLY: &str = "application/apply-patch+yaml";

impl Request {
    /// Creates a request without a body. `kind` is the one that the target names.
    pub fn new(
        target: Target<'_>,
        user: Arc<User>,
        verb: Verb,
        kind: Arc<Kind>,
        options: Options,
    ) -> Request {
        Request {
            user,
            verb,
            kind,
            subresource: target.subresource.to_owned(),
            namespace: target.namespace.to_owned(),
            name: target.name.to_owned(),
            rest: String::new(),
            options,
            body: Body::default(),
            guard: None,
            traceparent: None,
            user_agent: String::new(),
        }
    }

    pub fn info(&self) -> RequestInfo<'_> {
        let Request {
            kind,
            subresource,
            namespace,
            name,
            ..
        } = self;
        let (group, version, resource) = (&kind.group, &kind.version, &kind.resource);
        let target = Target {
            group,
            version,
            resource,
            subresource,
            namespace,
            name,
        };
        RequestInfo::new(self.verb.name(), target, &self.options)
    }

    pub fn is_apply(&self) -> bool {
        self.verb == Verb::Patch && self.body.content_type == APPLY
    }

    /// What the API server asks of itself: that an object be made.
    pub fn to_create(kind: &Arc<Kind>, namespace: &str, name: &str, object: &Value) -> Request {
        let body = Body {
            bytes: object.to_string().into(),
            content_type: String::new(),
        };
        Request {
            body,
            ..Request::own(Verb::Create, kind, namespace, name)
        }
    }

    /// That the status of a cluster-scoped object change.
    pub fn for_status(kind: &Arc<Kind>, name: &str) -> Request {
        Request {
            subresource: "status".to_owned(),
            ..Request::own(Verb::Update, kind, "", name)
        }
    }

    /// Anything else that it asks of itself.
    pub fn own(verb: Verb, kind: &Arc<Kind>, namespace: &str, name: &str) -> Request {
        Request {
            user: Arc::new(User::api_server()),
            verb,
            kind: kind.clone(),
            subresource: String::new(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            rest: String::new(),
            options: Options::default(),
            body: Body::default(),
            guard: None,
            traceparent: None,
            user_agent: "kube-apiserver".to_owned(),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Body {
    pub bytes: Bytes,
    /// Media type without parameters; empty means JSON.
    pub content_type: String,
}

/// The Lease that makes the caller a leader: the write commits only while it is held so.
#[derive(Debug, Clone)]
pub struct LeaderGuard {
    pub namespace: String,
    pub name: String,
    pub holder: String,
    pub transitions: i64,
}

/// A successful response. Errors are `StatusError`.
pub struct Reply {
    pub code: u16,
    pub content: Content,
    /// Texts for the Warning header.
    pub warnings: Vec<String>,
}

pub enum Content {
    /// One object in JSON, with its resourceVersion.
    Object(Bytes),
    /// A list over shared buffers.
    List(Listing),
    Watch(Box<WatchStream>),
}

impl Reply {
    /// An object that is not served from shared buffers.
    pub fn value(code: u16, value: &Value) -> Reply {
        let bytes = serde_json::to_vec(value).expect("a JSON value always serializes");
        Reply {
            code,
            content: Content::Object(bytes.into()),
            warnings: Vec::new(),
        }
    }

    pub fn bytes(code: u16, bytes: Bytes) -> Reply {
        Reply {
            code,
            content: Content::Object(bytes),
            warnings: Vec::new(),
        }
    }
}
