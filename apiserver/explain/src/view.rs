//! The cluster as one caller may see it, for code that runs on a thread of its own and may block.
//!
//! The cluster is private to this module and those below it, so `why`, `plan` and `trace` have no
//! other way to an object. What a decision needs of objects that the caller may not read, it gets
//! from [`sealed`].

mod backups;
pub mod components;
pub mod history;
pub mod machines;
pub mod nodes;
pub mod parties;
pub mod paths;
pub mod pushes;
mod sealed;
pub mod servers;
mod services;
pub mod spans;
mod visible;

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Entry;
use apiserver_cluster::caller::Caller;
use apiserver_cluster::turns::Turn;
use apiserver_registry::{Kind, Registry};
use apiserver_validation::fields::Fields;
use jiff::Timestamp;
use keelson_objects::selector::label::Selector;
use keelson_objects::status::StatusError;
pub use sealed::Sealed;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
pub use services::Sender;
use tokio::runtime::Handle;
pub use visible::{Lookup, Source, Visible};

use super::advisers::{Adviser, Advisers};
use super::memory::Memory;
use super::objects::Resource;
use crate::model::LabelSelector;

/// The time limit of the work itself, which goes on after its client has disconnected, while other
/// requests wait for it.
const TIMEOUT: Duration = Duration::from_secs(30);

type AnyOutput = Box<dyn std::any::Any + Send>;

pub struct View {
    visible: Visible,
    caller: Caller,
    pub advisers: Arc<Advisers>,
    runtime: Handle,
    deadline: Instant,
}

impl Deref for View {
    type Target = Visible;

    fn deref(&self) -> &Visible {
        &self.visible
    }
}

struct WatchCache {
    caller: Caller,
    runtime: Handle,
}

impl Source for WatchCache {
    fn registry(&self) -> &Registry {
        self.caller.cluster.registry()
    }

    fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError> {
        self.runtime.block_on(self.caller.require(access))
    }

    fn entry(
        &self,
        (group, resource): Resource,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<Entry>> {
        self.caller.cluster.cached(group, resource, namespace, name)
    }

    fn scan(
        &self,
        (group, resource): Resource,
        namespace: &str,
        visit: &mut dyn FnMut(&Arc<Entry>),
    ) {
        self.caller
            .cluster
            .snapshot(group, resource)
            .iter()
            .flat_map(|it| it.in_namespace(namespace))
            .for_each(visit);
    }
}

/// Runs `work` on a blocking thread. If it has run out of memory on the way, its report lacks
/// something, and is not sent.
pub async fn run<Report: Send + 'static>(
    turn: Turn,
    (caller, advisers, runtime): (Caller, Arc<Advisers>, Handle),
    work: impl FnOnce(&View) -> Result<Report, StatusError> + Send + 'static,
) -> Result<Report, StatusError> {
    let working = runtime.clone().spawn_blocking(move || {
        let (cache, _turn) = (
            WatchCache {
                caller: caller.clone(),
                runtime: runtime.clone(),
            },
            turn,
        );
        let memory = Memory::of(
            &caller.user,
            caller.cluster.cache().memory().usage().machine,
        );
        let visible = Visible::new(cache, Timestamp::now(), memory);
        let view = View {
            visible,
            caller,
            advisers,
            runtime,
            deadline: Instant::now() + TIMEOUT,
        };
        let report = work(&view);
        view.memory.check().and(report)
    });
    working.await.map_err(StatusError::internal)?
}

impl View {
    /// Runs a future on the server's own threads, which have the connections to the store, and
    /// waits for it.
    pub fn wait<Output: Send + 'static>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<Output, StatusError>> + Send + 'static,
    ) -> Result<Output, StatusError> {
        let erased = async move { Ok(Box::new(work.await?) as AnyOutput) };
        Ok(*self
            .wait_erased(limit, Box::pin(erased))?
            .downcast()
            .expect("the work returns this type"))
    }

    /// tokio's task would be compiled for each type of output.
    fn wait_erased(
        &self,
        limit: Duration,
        work: futures::future::BoxFuture<'static, Result<AnyOutput, StatusError>>,
    ) -> Result<AnyOutput, StatusError> {
        let limit = limit.min(self.time_left());
        let done = self.runtime.block_on(
            self.runtime
                .spawn(async move { tokio::time::timeout(limit, work).await }),
        );
        done.map_err(StatusError::internal)?
            .unwrap_or_else(|_| Err(StatusError::timeout("no response in time", 0)))
    }

    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub fn ask<Reply: DeserializeOwned>(
        &self,
        adviser: Adviser,
        question: &impl Serialize,
        limit: Duration,
    ) -> Result<Reply, StatusError> {
        self.memory.check()?;
        self.runtime.block_on(
            self.advisers
                .ask(adviser, question, limit.min(self.time_left())),
        )
    }

    /// Returns the stored object in the API version of `kind`, or None if it does not exist.
    ///
    /// # Errors
    /// The 403 that a `get` would meet.
    pub fn stored(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, StatusError> {
        match self
            .runtime
            .block_on(self.caller.get(kind, namespace, name))
        {
            Err(error) if error.is_not_found() => Ok(None),
            entry => entry?.value().map(Some),
        }
    }
}

pub fn parsed(entries: &[Arc<Entry>]) -> impl Iterator<Item = Value> {
    entries.iter().filter_map(|entry| entry.value().ok())
}

/// The selector in an object's spec, in either form. Without one, everything.
pub fn selector_of(object: &Value) -> Selector {
    LabelSelector(object.sub("spec").sub("selector").clone()).parse()
}
