//! The client: where the API server is, who calls, and which Lease the calls depend on.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use keelson_grpc::api::{self as wire, LeaderGuard, Verb};
use keelson_process::Shutdown;
use serde_json::Value;

use crate::error::status_error;
use crate::offline::{Folder, OfflineCache};
use crate::transport::Transport;
use crate::watch::Events;
use crate::{Api, ClientOptions, Error, Kubeconfig, Object, Resource, WatchOptions, failover};

/// Is told of each write of a client. There is no response if it was lost.
pub(crate) trait WriteObserver: Send + Sync {
    fn note(&self, verb: Verb, target: &wire::Target, response: Option<&wire::CallResponse>);
}

/// A connection to the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    transport: Arc<Transport>,
    field_manager: Arc<str>,
    guard: Option<Arc<LeaderGuard>>,
    pub(crate) writes: Option<Arc<dyn WriteObserver>>,
    offline_cache: Option<Arc<OfflineCache>>,
}

impl Client {
    /// Connects nothing yet. Must be called within a tokio runtime.
    pub fn new(options: ClientOptions) -> Result<Client, Error> {
        Client::start(options, None)
    }

    /// The name of the program, from its user agent.
    pub(crate) fn component(&self) -> &str {
        &self.field_manager
    }

    fn start(options: ClientOptions, kubeconfig: Option<&Path>) -> Result<Client, Error> {
        let user_agent = options.user_agent.clone();
        let field_manager = user_agent.split('/').next().unwrap_or_default().into();
        let transport = Arc::new(Transport::new(options)?);
        keelson_process::spawn(failover::run(
            Arc::downgrade(&transport),
            kubeconfig.map(Path::to_owned),
            user_agent,
        ));
        Ok(Client {
            field_manager,
            transport,
            guard: None,
            writes: None,
            offline_cache: None,
        })
    }

    /// From a kubeconfig whose server is a gRPC listener; `user_agent` is `name/version`. The
    /// client follows changes of the file, and of those that it names.
    pub fn from_kubeconfig(path: impl AsRef<Path>, user_agent: &str) -> Result<Client, Error> {
        let kubeconfig =
            Kubeconfig::read(&path).map_err(|error| Error::Configuration(error.to_string()))?;
        Client::start(kubeconfig.into_options(user_agent), Some(path.as_ref()))
    }

    /// A client whose writes commit only while the Lease is held as the guard says.
    #[must_use]
    pub fn with_guard(&self, guard: LeaderGuard) -> Client {
        Client {
            guard: Some(Arc::new(guard)),
            ..self.clone()
        }
    }

    /// With a `directory`, informers save their objects there, and start from them while no server
    /// responds.
    #[must_use]
    pub fn with_offline_cache(
        self,
        directory: Option<&Path>,
        node: &str,
        shutdown: &Shutdown,
    ) -> Client {
        let start = |directory| {
            OfflineCache::start(directory, node, self.transport.clone(), shutdown.clone())
        };
        Client {
            offline_cache: directory.map(start),
            ..self
        }
    }

    /// It is never true for a client without an offline cache.
    pub fn is_offline(&self) -> bool {
        self.offline_cache
            .as_ref()
            .is_some_and(|cache| cache.is_offline())
    }

    /// Returns the folder of this identity, if the client has an offline cache.
    pub fn offline_folder(&self, kind: &str, identity: &[&str]) -> Option<Arc<Folder>> {
        self.offline_cache
            .as_ref()
            .map(|cache| cache.folder(kind, identity))
    }

    /// The client without notes: a cache that held the notes which hold it would never be freed.
    pub(crate) fn for_reading(&self) -> Client {
        Client {
            writes: None,
            ..self.clone()
        }
    }

    /// Objects of a kind without namespaces, or of all namespaces.
    pub fn all<K: Object>(&self) -> Api<K> {
        Api::new(self.clone(), Resource::of::<K>(), "")
    }

    pub fn namespaced<K: Object>(&self, namespace: &str) -> Api<K> {
        Api::new(self.clone(), Resource::of::<K>(), namespace)
    }

    /// Objects of any resource, as JSON; the empty namespace stands for all or none.
    pub fn dynamic(&self, resource: &Resource, namespace: &str) -> Api<Value> {
        self.resource(resource, namespace)
    }

    /// Objects of any resource, as `T` reads them: [`crate::PartialObject`] for their metadata
    /// alone.
    pub fn resource<T>(&self, resource: &Resource, namespace: &str) -> Api<T> {
        Api::new(self.clone(), resource.clone(), namespace)
    }

    /// Returns the servers and the identity that the client has now.
    pub fn options(&self) -> ClientOptions {
        self.transport.options()
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.transport
    }

    #[keelson_process::boxed]
    pub(crate) async fn call(&self, call: Call) -> Result<Bytes, Error> {
        let writes = !matches!(call.verb, Verb::Get | Verb::List);
        let mut options = call.options;
        if writes {
            options.field_manager = self.field_manager.to_string();
        }
        let notes = self
            .writes
            .as_ref()
            .filter(|_| writes)
            .map(|notes| (notes, call.target.clone()));
        let request = wire::CallRequest {
            verb: call.verb.into(),
            target: Some(call.target),
            options: Some(options),
            body: call.body,
            content_type: call.content_type.to_owned(),
            guard: self.guard.as_deref().filter(|_| writes).cloned(),
        };
        let response = self.transport.call(request).await;
        if let Some((notes, target)) = notes {
            notes.note(call.verb, &target, response.as_ref().ok());
        }
        let response = response?;
        if response.code < 400 {
            return Ok(response.body);
        }
        Err(Error::Api(status_error(&response.body, response.code)))
    }

    #[keelson_process::boxed]
    pub(crate) async fn watch(
        &self,
        target: wire::Target,
        options: &WatchOptions,
        view: Option<&'static str>,
    ) -> Result<Events, Error> {
        let timeout = options
            .timeout
            .map_or(0, |timeout| timeout.as_secs().max(1));
        let request = wire::WatchRequest {
            target: Some(target),
            options: Some(wire::Options {
                label_selector: options.label_selector.clone(),
                field_selector: options.field_selector.clone(),
                resource_version: options.resource_version.clone(),
                resource_version_match: if options.send_initial_events {
                    "NotOlderThan".to_owned()
                } else {
                    String::new()
                },
                ..wire::Options::default()
            }),
            send_initial_events: options.send_initial_events,
            allow_bookmarks: true,
            timeout_seconds: i64::try_from(timeout).unwrap_or(i64::MAX),
        };
        let (stream, server) = self.transport.watch(request, view).await?;
        Ok(Events::new(self.transport.clone(), stream, server))
    }
}

/// One request, before the client adds who calls.
pub(crate) struct Call {
    pub verb: Verb,
    pub target: wire::Target,
    pub options: wire::Options,
    pub body: Bytes,
    pub content_type: &'static str,
}
