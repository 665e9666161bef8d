//! One metadata watch for each kind that is served, feeding the graph.
//!
//! Pods change most, so they come from the cache that the other controllers have, and are not sent
//! and parsed a second time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keelson_client::Client;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_process::Shutdown;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::CONTROLLER;
use super::collect::Collector;
use super::identity::{Observed, Record, Source};
use crate::framework::Context;
use crate::framework::dynamic::{self, ResourceType, Survey};
use crate::framework::handlers::Handlers;
use crate::objects::Pod;

/// How often the served kinds are read anew without a sign that they have changed.
const REDISCOVERY: Duration = Duration::from_secs(30);

/// Where objects of these change, other kinds may be served.
const DEFINING: [&str; 2] = [
    "customresourcedefinitions.apiextensions.k8s.io",
    "apiservices.apiregistration.k8s.io",
];

/// Definitions come in crowds, and the last deletions of a kind that goes are still on their way.
const SETTLE: Duration = Duration::from_secs(1);

/// Upstream's: after so long, a kind that cannot be listed holds up the others no more.
const TIMEOUT: Duration = Duration::from_secs(30);

/// While discovery fails at the start, it is tried this often.
const RETRY: Duration = Duration::from_secs(1);

/// Kinds that come and go in masses and own nothing.
const IGNORED: [&str; 2] = ["events", "events.events.k8s.io"];

pub struct Monitors {
    client: Client,
    handlers: Handlers,
    shutdown: Shutdown,
    collector: Arc<Collector>,
    redefined: Arc<Notify>,
    pods: Informer<Pod>,
    /// Pods have no informer here.
    followed: BTreeMap<Arc<ResourceType>, (Option<Informer<Record>>, Shutdown)>,
}

impl Monitors {
    pub fn new(context: &Context, collector: Arc<Collector>) -> Self {
        Self {
            client: context.client.clone(),
            handlers: context.handlers.clone(),
            shutdown: context.shutdown.clone(),
            collector,
            pods: context.informer_without_waiting(),
            followed: BTreeMap::new(),
            redefined: Arc::default(),
        }
    }

    /// Follows every kind that is served, and waits until the graph holds all of them.
    pub async fn follow_served_kinds(&mut self) {
        loop {
            match dynamic::survey(&self.client).await {
                Ok(survey) => {
                    self.adjust(survey);
                    self.await_all().await;
                    return;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot discover the served kinds, trying again")
                }
            }
            tokio::select! {
                () = tokio::time::sleep(RETRY) => {}
                () = self.shutdown.begun() => return,
            }
        }
    }

    /// Keeps the followed kinds those that are served.
    pub async fn keep_up(mut self) {
        loop {
            let _ = tokio::time::timeout(REDISCOVERY, self.redefined.notified()).await;
            tokio::time::sleep(SETTLE).await;
            match dynamic::survey(&self.client).await {
                Ok(survey) => self.adjust(survey),
                Err(error) => {
                    tracing::warn!(%error, "cannot discover the served kinds, keeping those known")
                }
            }
        }
    }

    fn adjust(&mut self, Survey { types, stale }: Survey) {
        // A kind loses verbs while its objects are deleted, and its watch must not be interrupted
        // just then.
        let types = types
            .into_iter()
            .filter(is_followed)
            .map(|kind| ResourceType {
                verbs: Vec::new(),
                ..kind
            });
        let mut served: BTreeSet<Arc<ResourceType>> = types.map(Arc::new).collect();
        served.extend(
            self.followed
                .keys()
                .filter(|kind| stale.contains(&kind.api_version()))
                .cloned(),
        );
        if served.iter().eq(self.followed.keys()) {
            return;
        }
        self.collector.set_served(&served);
        let (followed, collector) = (&mut self.followed, &self.collector);
        followed.retain(|kind, (_, shutdown)| {
            let stays = served.contains(kind);
            if !stays {
                shutdown.begin();
                collector.forget_kind(kind);
            }
            stays
        });
        for kind in served {
            if !self.followed.contains_key(&kind) {
                self.follow(kind);
            }
        }
        // Owners of new kinds can be looked up now.
        self.collector.examine_everything();
    }

    async fn await_all(&self) {
        let deadline = Instant::now() + TIMEOUT;
        for (kind, (informer, _)) in &self.followed {
            match informer {
                Some(informer) => self.await_one(kind, informer, deadline).await,
                None => self.await_one(kind, &self.pods, deadline).await,
            }
        }
    }

    async fn await_one<K: Source>(
        &self,
        kind: &Arc<ResourceType>,
        informer: &Informer<K>,
        deadline: Instant,
    ) {
        match tokio::time::timeout_at(deadline, informer.synced()).await {
            // The subscription shows the complete state in its own time; the graph must have it
            // now.
            Ok(_) => self.collector.observe_all(kind, informer),
            Err(_) => tracing::warn!(
                kind = kind.qualified_name(),
                "a kind cannot be listed, going on without it"
            ),
        }
    }

    fn follow(&mut self, kind: Arc<ResourceType>) {
        let shutdown = self.shutdown.child();
        let informer = (kind.qualified_name() != "pods").then(|| {
            let api = self.client.resource(&kind.to_client(), "");
            Informer::<Record>::start_on(api, InformerOptions::default(), &shutdown)
        });
        match &informer {
            Some(informer) => self.feed_graph(informer, &kind, &shutdown),
            None => self.feed_graph(&self.pods, &kind, &shutdown),
        }
        self.followed.insert(kind, (informer, shutdown));
    }

    fn feed_graph<K: Source>(
        &self,
        informer: &Informer<K>,
        kind: &Arc<ResourceType>,
        shutdown: &Shutdown,
    ) {
        let handler = handle_events(
            informer.clone(),
            kind.clone(),
            self.collector.clone(),
            self.redefined.clone(),
        );
        self.handlers.spawn(shutdown, CONTROLLER, handler);
    }
}

fn is_followed(kind: &ResourceType) -> bool {
    let needed = ["list", "watch", "delete"];
    needed.iter().all(|verb| kind.supports(verb))
        && !IGNORED.contains(&kind.qualified_name().as_str())
}

async fn handle_events<K: Source>(
    informer: Informer<K>,
    kind: Arc<ResourceType>,
    collector: Arc<Collector>,
    redefined: Arc<Notify>,
) {
    let is_defining = DEFINING.contains(&kind.qualified_name().as_str());
    let mut changes = informer.subscribe();
    while let Some(events) = changes.batch().await {
        if is_defining {
            redefined.notify_one();
        }
        for event in events {
            match event {
                Event::Applied { new, .. } => collector.observe(Observed {
                    kind: kind.clone(),
                    record: new.record(),
                }),
                Event::Deleted(object) => collector.forget(object.uid()),
                Event::Resync => collector.observe_all(&kind, &informer),
            }
        }
    }
}
