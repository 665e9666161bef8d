//! The cluster as one user may see it, for the handlers below [`PREFIX`].
//!
//! These paths are open to every authenticated user, and so a handler must read through [`Caller`] alone: each read is put to the
//! authorizer as the `get` or `list` that the user would have had to send.

use std::sync::Arc;

use keelson_objects::status::{GroupResource, StatusError};

use crate::authorization;
use crate::cache::Entry;
use crate::cluster::Cluster;
use crate::registry::Kind;
use crate::request_info::RequestInfo;
use crate::user::User;

/// Where Keelson's own API begins.
pub(crate) const PREFIX: &str = "/keelson/v1/";

#[derive(Clone)]
pub(crate) struct Caller {
    /// Reads through it are not authorized: what comes from it is shown only after [`Caller::may`].
    pub cluster: Cluster,
    pub user: Arc<User>,
}

/// What a user may or may not do. An empty namespace is the whole cluster, and an empty name is every object.
#[derive(Clone, Copy, Default)]
pub(crate) struct Access<'a> {
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Access<'a> {
    pub fn get(group: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> Access<'a> {
        Access { verb: "get", group, resource, subresource: "", namespace, name }
    }

    pub fn list(group: &'a str, resource: &'a str, namespace: &'a str) -> Access<'a> {
        Access { verb: "list", group, resource, namespace, ..Access::default() }
    }

    fn info(self) -> RequestInfo<'a> {
        let Access { verb, group, resource, subresource, namespace, name } = self;
        // As for any request, a namespace is in itself.
        let namespace = if group.is_empty() && resource == "namespaces" { name } else { namespace };
        RequestInfo { verb, group, resource, subresource, namespace, name: name.into(), ..RequestInfo::default() }
    }
}

impl Caller {
    /// Asks all authorizers, webhooks included.
    pub async fn may(&self, access: Access<'_>) -> bool {
        self.require(access).await.is_ok()
    }

    /// # Errors
    /// The 403 that the request itself would get.
    pub async fn require(&self, access: Access<'_>) -> Result<(), StatusError> {
        let info = access.info();
        let outcome = self.cluster.evaluate(&self.user, &info).await;
        if outcome.is_allowed() {
            return Ok(());
        }
        Err(authorization::forbidden(&info.attributes(&self.user), outcome.reason()))
    }

    /// Whether the user may see this object, by a `get` or in a `list`.
    pub async fn may_read(&self, group: &str, resource: &str, namespace: &str, name: &str) -> bool {
        self.may(Access::list(group, resource, namespace)).await
            || self.may(Access::get(group, resource, namespace, name)).await
    }

    /// The kind of a resource, in its preferred version.
    pub fn kind(&self, group: &str, resource: &str) -> Result<Arc<Kind>, StatusError> {
        self.cluster.registry().served_resource(group, resource).ok_or_else(StatusError::no_such_resource)
    }

    /// The cached object. The namespace is ignored for a cluster-scoped kind.
    ///
    /// # Errors
    /// 403 whether or not the object exists, and only then 404.
    pub async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Arc<Entry>, StatusError> {
        let namespace = if kind.namespaced() { namespace } else { "" };
        // The cache's keys are `<namespace>/<name>`: a slash in a name must not reach into a namespace.
        if name.is_empty()
            || name.contains('/')
            || namespace.contains('/')
            || (kind.namespaced() && namespace.is_empty())
        {
            return Err(StatusError::bad_request("an object is named by a namespace and a name, each without a slash"));
        }
        self.require(Access::get(&kind.group, &kind.resource, namespace, name)).await?;
        let found = self.cluster.cache().get(kind, namespace, name);
        found.ok_or_else(|| StatusError::not_found(&GroupResource::new(&kind.group, &kind.resource), name))
    }
}
