//! What admission plugins and handlers may ask of the server.
//!
//! [`Cluster`] is a cheap clone. Reads come from the watch cache; `current` and `modify` are exact.
//! Further requests go through the pipeline, which depends on this crate and is known here only as
//! [`Requests`].

#![forbid(unsafe_code)]

pub mod backups;
pub mod caller;
pub mod certificates;
pub mod connection;
pub mod handler;
pub mod observed;
pub mod reach;
pub mod request;
pub mod response;
pub mod settings;
pub mod turns;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::authentication::{Authenticator, Issuer, Sources};
use apiserver_auth::authorization;
use apiserver_auth::authorization::{Authorizer, Decision, Outcome, Rights};
use apiserver_auth::request_info::{Attributes, RequestInfo};
use apiserver_cache::{Cache, Entry, Snapshot};
use apiserver_outbound::Clients;
use apiserver_registry::port_range::PortRange;
use apiserver_registry::user::User;
use apiserver_registry::{CachedObject, ClusterView, Kind, Registry};
use apiserver_storage::Store;
use async_trait::async_trait;
use bytes::Bytes;
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

use crate::request::{Reply, Request};
use crate::settings::Settings;

/// The state that all requests share.
pub struct Shared {
    pub registry: Registry,
    pub settings: Settings,
    pub store: Store,
    pub cache: Arc<Cache>,
    pub authenticator: Authenticator,
    pub authorizer: Box<dyn Authorizer>,
    /// Signs service-account tokens; None without a signing key.
    pub issuer: Option<Issuer>,
    pub clients: Clients,
}

pub const DEFINITIONS: GroupResource<'static> = GroupResource {
    group: "apiextensions.k8s.io",
    resource: "customresourcedefinitions",
};
/// How long a request for a kind that nobody knows waits for the definitions of a moment ago.
const TIMEOUT: Duration = Duration::from_secs(2);

impl Shared {
    pub fn authentication_sources(&self) -> Sources<'_> {
        let Shared {
            registry,
            cache,
            store,
            settings,
            ..
        } = self;
        Sources {
            registry,
            cache,
            store,
            audiences: &settings.api_audiences,
        }
    }

    /// The kind that a request names. One that is not served may have been defined a moment ago,
    /// perhaps by another server.
    pub async fn find_kind(&self, group: &str, version: &str, resource: &str) -> Option<Arc<Kind>> {
        let found = self.registry.served(group, version, resource);
        // Groups of custom kinds are domains.
        if found.is_some() || !group.contains('.') {
            return found;
        }
        self.kinds_caught_up().await.ok()?;
        self.registry.served(group, version, resource)
    }

    /// Waits until all kinds are served that were defined before the call.
    pub async fn kinds_caught_up(&self) -> Result<(), StatusError> {
        self.cache.caught_up(&self.store).await?;
        self.kinds_settled().await;
        Ok(())
    }

    /// Waits until what the cached definitions define is served, but not for long.
    pub async fn kinds_settled(&self) {
        let Some(definitions) = self
            .registry
            .served_resource(DEFINITIONS.group, DEFINITIONS.resource)
        else {
            return;
        };
        let revision = self.cache.snapshot(&definitions).revision;
        // Then the requests go on with what there is.
        let _ = tokio::time::timeout(TIMEOUT, self.registry.followed(revision)).await;
    }
}

/// Changes the newest state of an object, or refuses; called again when another write came between.
pub type Change<'a> = dyn FnMut(&mut Value) -> Result<(), StatusError> + Send + 'a;

/// The request pipeline, for those that it calls. [`Cluster`] says what each does.
#[async_trait]
pub trait Requests: Any + Send + Sync {
    fn shared(&self) -> &Shared;

    async fn modify(
        &self,
        request: &Request,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        change: &mut Change<'_>,
    ) -> Result<Bytes, StatusError>;

    async fn remove(&self, request: &Request) -> Result<(), StatusError>;

    async fn call(self: Arc<Self>, request: Request) -> Result<Reply, StatusError>;

    async fn admit(
        self: Arc<Self>,
        request: &Request,
        body: &mut Value,
    ) -> Result<Vec<String>, StatusError>;
}

#[derive(Clone)]
pub struct Cluster(pub Arc<dyn Requests>);

impl Cluster {
    pub fn registry(&self) -> &Registry {
        &self.0.shared().registry
    }

    pub fn settings(&self) -> &Settings {
        &self.0.shared().settings
    }

    pub fn cache(&self) -> &Cache {
        &self.0.shared().cache
    }

    pub fn store(&self) -> &Store {
        &self.0.shared().store
    }

    pub fn issuer(&self) -> Option<&Issuer> {
        self.0.shared().issuer.as_ref()
    }

    /// Cannot wait, so a request that reaches an authorization webhook is denied.
    pub fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        self.0.shared().authorizer.authorize(attributes)
    }

    /// Asks all authorizers, webhooks included.
    pub async fn evaluate(&self, user: &User, info: &RequestInfo<'_>) -> Outcome {
        authorization::evaluate(self.0.shared().authorizer.as_ref(), user, info).await
    }

    /// None: a webhook would have to be asked.
    pub fn evaluate_locally(&self, user: &User, info: &RequestInfo<'_>) -> Option<Outcome> {
        match self.0.shared().authorizer.as_modes() {
            Some(modes) => modes.evaluate_locally(user, info),
            None => Some(self.authorize(&info.attributes(user)).into()),
        }
    }

    /// What the user may pass on to others in a role or a binding.
    pub fn grantable(&self, user: &User, namespace: &str) -> Rights {
        match self.0.shared().authorizer.as_modes() {
            Some(modes) => modes.grantable(user, namespace),
            None => self.rights(user, namespace),
        }
    }

    /// What the user may do in the namespace, or with the empty one at the scope of the cluster.
    pub fn rights(&self, user: &User, namespace: &str) -> Rights {
        self.0.shared().authorizer.rights(user, namespace)
    }

    /// Whose token it is, and for which of the audiences.
    pub async fn user_of_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Option<(Arc<User>, Vec<String>)> {
        let shared = self.0.shared();
        shared
            .authenticator
            .review_token(token, audiences, shared.authentication_sources())
            .await
            .ok()
    }

    /// Waits until what the cached definitions define is served, but not for long.
    pub async fn kinds_settled(&self) {
        self.0.shared().kinds_settled().await;
    }

    /// The cached object, which may be some milliseconds old. Never blocks.
    pub fn cached(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<Entry>> {
        let kind = self.registry().served_resource(group, resource)?;
        self.cache().get(&kind, namespace, name)
    }

    /// The cached object, or that of the store where the cache has none: it may not know yet what
    /// was made a moment ago.
    #[keelson_process::boxed]
    pub async fn find(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Entry>>, StatusError> {
        match self.cached(group, resource, namespace, name) {
            Some(entry) => Ok(Some(entry)),
            None => self.current(group, resource, namespace, name).await,
        }
    }

    /// A snapshot of all cached objects of a kind: `snapshot.in_namespace(ns)` or `snapshot.iter()`
    /// yield `&Arc<Entry>`.
    pub fn snapshot(&self, group: &str, resource: &str) -> Option<Arc<Snapshot>> {
        let kind = self.registry().served_resource(group, resource)?;
        Some(self.cache().snapshot(&kind))
    }

    /// The object as of now (a read-index round trip first). `Ok(None)`: it does not exist.
    #[keelson_process::boxed]
    pub async fn current(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Entry>>, StatusError> {
        let Some(kind) = self.registry().served_resource(group, resource) else {
            return Ok(None);
        };
        self.caught_up().await?;
        Ok(self.cache().get(&kind, namespace, name))
    }

    /// Waits until the cache holds all that was committed before this call.
    pub async fn caught_up(&self) -> Result<(), StatusError> {
        self.cache().caught_up(self.store()).await
    }

    /// An optimistic update of one object. `change` sees it with its resourceVersion. Generic
    /// metadata is kept as it is; no admission and no validation runs. Returns the stored object
    /// with its resourceVersion.
    pub async fn modify(
        &self,
        request: &Request,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        mut change: impl FnMut(&mut Value) -> Result<(), StatusError> + Send,
    ) -> Result<Bytes, StatusError> {
        self.0
            .modify(request, kind, namespace, name, &mut change)
            .await
    }

    /// Deletes an object without asking admission. One that is not there is well.
    pub async fn remove(&self, request: &Request) -> Result<(), StatusError> {
        self.0.remove(request).await
    }

    /// A further request through the whole pipeline after authentication.
    pub async fn call(&self, request: Request) -> Result<Reply, StatusError> {
        self.0.clone().call(request).await
    }

    /// Lets the admission plugins see a body that is not stored, or the options of a connection.
    /// Returns warnings.
    pub async fn admit(
        &self,
        request: &Request,
        body: &mut Value,
    ) -> Result<Vec<String>, StatusError> {
        self.0.clone().admit(request, body).await
    }
}

impl ClusterView for Cluster {
    fn registry(&self) -> &Registry {
        Cluster::registry(self)
    }

    fn service_cidrs(&self) -> Vec<ipnet::IpNet> {
        [self.settings().service_cidr]
            .into_iter()
            .chain(self.settings().second_service_cidr)
            .collect()
    }

    fn node_port_range(&self) -> PortRange {
        self.settings().node_ports
    }

    fn get(
        &self,
        group: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<dyn CachedObject>> {
        Some(self.cached(group, resource, namespace, name)?)
    }

    fn list(&self, group: &str, resource: &str) -> Vec<Arc<dyn CachedObject>> {
        let Some(snapshot) = self.snapshot(group, resource) else {
            return Vec::new();
        };
        snapshot.iter().map(|entry| entry.clone() as _).collect()
    }
}
