//! The server without listeners, sockets or threads: its watch cache, and the whole way of a call
//! on the gRPC port.
//!
//! For `tests/simulation`.

use std::sync::Arc;

use apiserver_auth::authorization::Modes;
use apiserver_cache::{Cache, Memory};
use apiserver_listeners::gate::Gate;
use apiserver_listeners::grpc::calls::Calls;
use apiserver_pipeline::metrics::Metrics;
use apiserver_pipeline::{Limits, Pipeline};
use apiserver_registry::Registry;
use apiserver_registry::user::User;
use apiserver_storage::{Endpoints, Store, StoreTls};
use futures::stream::BoxStream;
use keelson_grpc::api::{CallRequest, CallResponse, WatchRequest, WatchResponse};
use keelson_process::{BoxError, Process};
use tonic::transport::{Channel, Endpoint};

use crate::Options;
use crate::controllers::{basics, bootstrap};
use crate::server::Parts;

pub struct Server(Calls);

/// A user's name and group.
type Caller<'a> = (&'a str, &'a str);

impl Server {
    /// Returns when the first objects of a cluster are there. `connect` leads to the store.
    pub async fn start(
        options: &Options,
        process: &Process,
        connect: Box<dyn Fn(&Endpoint) -> Channel + Send + Sync>,
    ) -> Result<Server, BoxError> {
        let (metrics, registry) = (
            Metrics::new(&process.metrics),
            Registry::new(apiserver_kinds::all()),
        );
        // Their tasks fail only by a panic, which the caller sees for itself.
        let store = Store::start(
            Endpoints::new(&options.etcd_servers, &StoreTls::default())?.through(connect),
            drop,
        );
        let (filled, fill) = tokio::sync::oneshot::channel::<()>();
        let (memory, check) = (
            Memory::new(options.scratch_dir.clone(), options.machine_memory),
            process.health.check("etcd"),
        );
        let cache = Cache::start(
            &registry,
            &store,
            &process.metrics,
            memory,
            check,
            || drop(filled),
            drop,
        );
        let authorizer = Modes::configured(Default::default(), &registry, &cache);
        let shared = Parts::load(options)?.assemble(options, registry, store, cache, authorizer);
        let limits = Limits::new(
            options.max_requests_inflight,
            options.max_mutating_requests_inflight,
        );
        let pipeline = Arc::new(Pipeline {
            shared,
            admission: apiserver_admission::chain(),
            handlers: apiserver_handlers::all(),
            lease_writes: Default::default(),
            metrics,
            limits,
        });
        let _ = fill.await;
        let (made, making) = tokio::sync::oneshot::channel::<()>();
        let cluster = pipeline.cluster();
        tokio::select! {
            _ = futures::future::join(bootstrap::keep(&pipeline, || drop(made)), basics::keep(&cluster)) => {}
            _ = making => {}
        }
        // There are no CustomResourceDefinitions to wait for.
        pipeline.registry.follows(i64::MAX);
        Ok(Server(Calls::new(Gate::plain(pipeline))))
    }

    pub async fn call(&self, caller: Caller<'_>, call: CallRequest) -> CallResponse {
        self.0.call_as(user(caller), call).await
    }

    pub async fn watch(
        &self,
        caller: Caller<'_>,
        watch: WatchRequest,
    ) -> BoxStream<'static, WatchResponse> {
        self.0.watch_as(user(caller), watch).await
    }
}

fn user((name, group): Caller<'_>) -> Arc<User> {
    Arc::new(User::new(name, &[group, User::AUTHENTICATED]))
}
