//! Follows the API server, and puts what it says in force.
//!
//! While the controller publishes no state, there is nothing to serve: the gateway has one watch,
//! no port and no timer.

mod backends;
mod node;
mod outbound;
mod ports;
mod secrets;
mod services;
mod sockets;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::{Client, Resource};
use keelson_process::health::HealthCheck;
use keelson_process::supervision::{Actor, Spec, supervise};
use keelson_process::{BoxError, Process, SocketStore};
use keelson_routing::backend_tls::Policies;
use keelson_routing::forward::{ListenerPort, Transport};
use keelson_routing::plan::{Owners, plan, plan_forwards};
use keelson_routing::sources::{self, Sources, Watch, Watched, Watcher};
use keelson_routing::{addresses, published};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::Options;
use crate::serve::{Routes, Server};
use backends::Backends;
use node::OwnNode;
use ports::Ports;
use secrets::{Decided, Published};
use sockets::Sockets;

/// After a port could not be opened, or the Node could not be written.
const RETRY: Duration = Duration::from_secs(5);

/// What outlives a restart of the actor.
#[derive(Clone)]
struct Context {
    options: Arc<Options>,
    server: Arc<Server>,
    /// Its changes only wake the actor.
    watcher: Watcher,
    /// Where connections are served, which is not the actor's thread.
    runtime: Handle,
    ready: HealthCheck,
}

/// A watcher that also notes that it has seen a change.
struct Flagged {
    watcher: Watcher,
    has_changed: Arc<AtomicBool>,
}

impl Flagged {
    fn new(watcher: &Watcher) -> Flagged {
        let has_changed = Arc::new(AtomicBool::new(true));
        let (flag, wake) = (has_changed.clone(), watcher.wake.clone());
        let wake = Arc::new(move || {
            flag.store(true, SeqCst);
            wake();
        });
        Flagged {
            watcher: Watcher {
                wake,
                ..watcher.clone()
            },
            has_changed,
        }
    }

    fn take(&self) -> bool {
        self.has_changed.swap(false, SeqCst)
    }
}

/// Runs until the actor has ended for good.
pub async fn run(
    process: &Process,
    client: Client,
    options: Options,
    server: Arc<Server>,
    ready: HealthCheck,
) {
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    let wake = Arc::new(move || wake.notify_one());
    let watcher = Watcher {
        client,
        shutdown: process.shutdown.clone(),
        wake,
    };
    let context = Context {
        options: Arc::new(options),
        server,
        watcher,
        runtime: Handle::current(),
        ready,
    };
    let inbox = supervise(
        process,
        Spec::new("routes").mailbox_capacity(1),
        move || Syncer::new(context.clone()),
    );
    while inbox.send(()).await.is_ok() {
        changed.notified().await;
    }
}

struct Syncer {
    context: Context,
    secrets: Flagged,
    published: Watch<Published>,
    state: Option<Arc<Decided>>,
    active: Option<Active>,
    sockets: Sockets,
    /// The Node is known to report no ports.
    is_withdrawn: bool,
    retry_at: Option<Instant>,
}

/// What is followed while there is something to serve.
struct Active {
    objects: Flagged,
    sources: Sources,
    backends: Backends,
    node: OwnNode,
    ports: Ports,
    owners: Owners,
    /// None until the first plan.
    wanted_ports: Option<HashSet<ListenerPort>>,
    has_other_controller: bool,
}

impl Actor for Syncer {
    type Message = ();

    async fn handle(&mut self, (): ()) -> Result<(), BoxError> {
        self.sockets.close_expired();
        if !self.published.has_synced() {
            return Ok(());
        }
        if self.secrets.take() {
            let state = secrets::apply(&self.published.store(), &self.context.server);
            if let Some(active) = self.active.as_ref().filter(|_| state != self.state) {
                active.objects.has_changed.store(true, SeqCst);
            }
            self.state = state;
        }
        let is_settled = match self.state.clone() {
            Some(state) => {
                self.is_withdrawn = false;
                let active = self
                    .active
                    .get_or_insert_with(|| Active::start(&self.context));
                active.sync(&self.context, &mut self.sockets, &state).await
            }
            None => self.rest().await,
        };
        if !is_settled && self.retry_at.is_none_or(|at| at <= Instant::now()) {
            self.retry_at = Some(Instant::now() + RETRY);
            wake_after(&self.context.watcher, RETRY);
        }
        Ok(())
    }
}

fn wake_after(watcher: &Watcher, delay: Duration) {
    let wake = watcher.wake.clone();
    keelson_process::spawn(async move {
        sleep(delay).await;
        wake();
    });
}

impl Syncer {
    fn new(context: Context) -> Syncer {
        let secrets = Flagged::new(&context.watcher);
        let published = secrets
            .watcher
            .watch(&Resource::of::<Secret>(), sources::published());
        let sockets = Sockets::inherit(SocketStore::inherited());
        wake_after(&context.watcher, sockets::MAX_WAIT);
        Syncer {
            context,
            secrets,
            published,
            state: None,
            active: None,
            sockets,
            is_withdrawn: false,
            retry_at: None,
        }
    }

    async fn rest(&mut self) -> bool {
        self.sockets.keep([]);
        if self.active.take().is_some() {
            tracing::info!("there is nothing to serve any more; closing the ports");
            let server = &self.context.server;
            server.routes.store(Arc::default());
            server.observer.keep(&Default::default());
        }
        self.context.ready.set_ok();
        self.is_withdrawn =
            self.is_withdrawn || node::report(&self.context, &Default::default()).await;
        self.is_withdrawn
    }
}

impl Active {
    fn start(context: &Context) -> Active {
        let objects = Flagged::new(&context.watcher);
        Active {
            sources: Sources::start(&objects.watcher),
            backends: Backends::start(context),
            node: OwnNode::start(context),
            ports: Ports::default(),
            owners: Owners::new(),
            wanted_ports: None,
            has_other_controller: false,
            objects,
        }
    }

    /// False if something is to be tried again. A watch that has not synced yet wakes the actor
    /// when it has.
    async fn sync(&mut self, context: &Context, sockets: &mut Sockets, decided: &Decided) -> bool {
        let Decided {
            state,
            reservations,
        } = decided;
        self.sources.follow(&self.objects.watcher, &state.versions);
        let Some(node) = self.node.get().filter(|_| self.backends.have_synced()) else {
            return true;
        };
        self.backends.follow_changes(context);
        let addresses = node::addresses(&node, context);
        if self.objects.take()
            && let Some(Watched {
                mut objects,
                classes,
                port_routes,
                policies,
            }) = self.sources.watched()
        {
            objects.node_addresses = addresses.clone();
            self.owners.extend(
                state
                    .owners
                    .iter()
                    .map(|(host, owner)| (host.as_str().into(), owner.as_str().into())),
            );
            let mut plan = plan(&objects, &classes, &self.owners, reservations);
            let forwards = plan_forwards(&objects, &port_routes, &mut plan).forwards;
            let of_hosts = plan
                .table
                .frontends
                .keys()
                .map(|site| (Transport::Tcp, site.port));
            self.wanted_ports = Some(
                of_hosts
                    .chain(forwards.iter().map(|(port, _)| port))
                    .collect(),
            );
            (self.owners, self.has_other_controller) =
                (plan.owners, objects.have_other_controller());
            let node_ports = addresses::node_ports(&classes, &objects.services)
                .into_iter()
                .collect();
            let routes = Routes {
                table: plan.table,
                forwards,
                node_ports,
                ..Routes::default()
            };
            self.backends
                .put_in_force(routes, plan.ingresses, Policies::of(&policies), context);
        }
        let Some(wanted) = &self.wanted_ports else {
            return true;
        };
        let has_source = self.node.take_source_address(&node, context).await;
        let mut rivals = self.node.host_ports();
        // A reservation takes the ports from Services, as it takes its host from Ingresses.
        let is_reserved = |port| {
            matches!(port, (Transport::Tcp, 80 | 443))
                && !reservations.is_empty()
                && !self.has_other_controller
        };
        rivals.extend(
            self.backends
                .service_ports(&addresses)
                .into_iter()
                .filter(|(port, _)| !is_reserved(*port)),
        );
        let reported = published::all_ports_of(&node);
        let (ports, are_settled) = self.ports.sync(
            context,
            sockets,
            wanted,
            &rivals,
            &reported,
            self.has_other_controller,
        );
        context.ready.set_ok();
        (ports == reported || node::report(context, &ports).await) && are_settled && has_source
    }
}
