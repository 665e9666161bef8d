//! The cluster as one user may see it, for the handlers below [`PREFIX`].
//!
//! These paths are open to every authenticated user, and so a handler must read through [`Caller`]
//! alone: each read is put to the authorizer as the `get` or `list` that the user would have had to
//! send.

mod parameters;

use std::sync::Arc;

use apiserver_auth::authorization;
pub use apiserver_auth::request_info::PREFIX;
use apiserver_auth::request_info::{RequestInfo, namespace_of};
use apiserver_cache::Entry;
use apiserver_registry::Kind;
use apiserver_registry::user::User;
use keelson_objects::status::{GroupResource, StatusError};
pub use parameters::Parameters;

use crate::Cluster;

#[derive(Clone)]
pub struct Caller {
    /// Reads through it are not authorized: what comes from it is shown only after [`Caller::may`].
    pub cluster: Cluster,
    pub user: Arc<User>,
}

impl Caller {
    /// Asks all authorizers, webhooks included.
    #[keelson_process::boxed]
    pub async fn may(&self, access: RequestInfo<'_>) -> bool {
        self.require(access).await.is_ok()
    }

    /// # Errors
    /// The 403 that the request itself would get.
    #[keelson_process::boxed]
    pub async fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError> {
        let namespace = namespace_of(
            access.verb,
            (access.group, access.resource),
            access.namespace,
            &access.name,
        );
        let info = RequestInfo {
            namespace,
            ..access.clone()
        };
        // These handlers read whole objects, and a node sees most pods only in part.
        if self.user.node().is_some() && access.group.is_empty() && access.resource == "pods" {
            let why = "a node reads pods only through the Kubernetes API";
            return Err(authorization::forbidden(&info.attributes(&self.user), why));
        }
        let outcome = self.cluster.evaluate(&self.user, &info).await;
        if outcome.is_allowed() {
            return Ok(());
        }
        Err(authorization::forbidden(
            &info.attributes(&self.user),
            outcome.reason(),
        ))
    }

    /// Whether the user may see this object, by a `get` or in a `list`.
    pub async fn may_read(&self, group: &str, resource: &str, namespace: &str, name: &str) -> bool {
        self.may(RequestInfo::list(group, resource, namespace))
            .await
            || self
                .may(RequestInfo::get(group, resource, namespace, name))
                .await
    }

    /// The kind of a resource, in its preferred version.
    pub fn kind(&self, group: &str, resource: &str) -> Result<Arc<Kind>, StatusError> {
        self.cluster
            .registry()
            .served_resource(group, resource)
            .ok_or_else(StatusError::no_such_resource)
    }

    /// The cached object. The namespace is ignored for a cluster-scoped kind.
    ///
    /// # Errors
    /// 403 whether or not the object exists, and only then 404.
    #[keelson_process::boxed]
    pub async fn get(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
    ) -> Result<Arc<Entry>, StatusError> {
        let namespace = if kind.namespaced() { namespace } else { "" };
        // The cache's keys are `<namespace>/<name>`: a slash in a name must not reach into a
        // namespace.
        if name.is_empty()
            || name.contains('/')
            || namespace.contains('/')
            || (kind.namespaced() && namespace.is_empty())
        {
            return Err(StatusError::bad_request(
                "an object is named by a namespace and a name, each without a slash",
            ));
        }
        self.require(RequestInfo::get(
            &kind.group,
            &kind.resource,
            namespace,
            name,
        ))
        .await?;
        let found = self.cluster.cache().get(kind, namespace, name);
        found.ok_or_else(|| {
            StatusError::not_found(&GroupResource::new(&kind.group, &kind.resource), name)
        })
    }
}
