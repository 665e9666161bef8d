//! The object that a command is about, and requests for objects that came from the history.

use keelson_remote::{Remote, Target};
use keelson_terminal::{Error, Result};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The error is the server's.
pub type Response = Result<Value, (StatusCode, Error)>;

#[derive(Clone, Copy)]
pub struct Writer {
    /// The field manager.
    pub manager: &'static str,
    pub is_dry_run: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Named {
    pub group: String,
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

impl Named {
    /// KIND/NAME, or KIND for all of its objects. A kind whose definition is gone is known by its
    /// full name, `plural.group`.
    pub async fn resolve(remote: &Remote, object: &str) -> Result<Named> {
        let (kind, name) = if object.contains('/') {
            keelson_remote::split_object(object)?
        } else {
            (object, "")
        };
        let name = name.to_owned();
        match (
            remote.resolve(&format!("{kind}/any")).await,
            kind.split_once('.'),
        ) {
            (Ok(target), _) => Ok(Named {
                name,
                ..Named::of(target)
            }),
            (Err(_), Some((resource, group))) if group.contains('.') => Ok(Named {
                group: group.into(),
                resource: resource.into(),
                namespace: remote.namespace.clone(),
                name,
            }),
            (Err(error), _) => Err(error),
        }
    }

    pub fn of(
        Target {
            resource,
            namespace,
            name,
        }: Target,
    ) -> Named {
        Named {
            group: resource.group,
            resource: resource.resource,
            namespace,
            name,
        }
    }

    pub fn is(&self, group: &str, resource: &str) -> bool {
        self.group == group && self.resource == resource
    }

    /// Whether other objects are in it, or of it.
    pub fn has_contents(&self) -> bool {
        self.is("", "namespaces") || self.is("apiextensions.k8s.io", "customresourcedefinitions")
    }

    /// A route below `/keelson/v1/`, about this.
    pub fn route(&self, route: &str, more: &[(&str, &str)]) -> String {
        let Named {
            group,
            resource,
            namespace,
            name,
        } = self;
        let own = [
            ("group", &**group),
            ("resource", resource),
            ("namespace", namespace),
            ("name", name),
        ];
        keelson_remote::keelson_path(route, &[&own, more].concat())
    }

    /// Its path in the version that `object` is of; for a POST, that of its collection.
    fn path(&self, method: &Method, object: &Value) -> String {
        let (group, version) =
            keelson_objects::meta::split_api_version(keelson_objects::meta::api_version(object));
        let root = if group.is_empty() { "api" } else { "apis" };
        let within = if self.namespace.is_empty() {
            ""
        } else {
            "namespaces"
        };
        let name = if method == Method::POST {
            ""
        } else {
            &self.name
        };
        let segments = [
            root,
            group,
            version,
            within,
            &self.namespace,
            &self.resource,
            name,
        ];
        let mut url = Url::parse("https://server").expect("a constant URL");
        url.path_segments_mut()
            .expect("a URL with a path")
            .extend(segments.iter().filter(|it| !it.is_empty()));
        url.path().to_owned()
    }

    /// A request about this in the version of `object`, which is the body unless it is a GET.
    pub async fn send(
        &self,
        remote: &Remote,
        method: Method,
        object: &Value,
        writer: Writer,
    ) -> Result<Response> {
        let query = format!(
            "fieldManager={}{}",
            writer.manager,
            if writer.is_dry_run { "&dryRun=All" } else { "" }
        );
        let (path, body) = match method {
            Method::GET => (self.path(&method, object), Vec::new()),
            _ => (
                format!("{}?{query}", self.path(&method, object)),
                object.to_string().into_bytes(),
            ),
        };
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        Ok(
            keelson_remote::with_status(&path, remote.send(method, &path, headers, body).await?)
                .await,
        )
    }

    /// `deployment/web`, or with the resource's name where the kind is unknown.
    pub fn shown(&self, kind: &str) -> String {
        format!(
            "{}/{}",
            if kind.is_empty() {
                self.resource.clone()
            } else {
                kind.to_lowercase()
            },
            self.name
        )
    }
}
