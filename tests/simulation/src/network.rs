//! The real controllers and the real scheduler as processes, and the network between them and the
//! API servers, where faults strike.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser as _;
use futures::stream::{self, BoxStream, StreamExt as _};
use keelson_grpc::api::api_server::{Api, ApiServer};
use keelson_grpc::api::{
    CallRequest, CallResponse, Verb, WatchEvent, WatchRequest, WatchResponse, watch_event,
};
use keelson_process::{Process, Shutdown};
use parking_lot::Mutex;
use rand::seq::IteratorRandom as _;
use serde_json::json;
use tonic::{Request, Response, Status};
use tower::Service as _;

use crate::faults::{self, Fault};
use crate::objects::Object;
use crate::servers::{self, SERVERS};
use crate::{bugs, machine, record, store};

pub const CONTROLLERS: &str = "kube-controller-manager";
pub const SCHEDULER: &str = "kube-scheduler";
/// Longer than the defaults, since renewals would be most of what a run costs.
const COMMON_FLAGS: &str = "--secure-port=0 --leader-elect-lease-duration=45s --leader-elect-renew-deadline=30s \
    --leader-elect-retry-period=10s";
/// The simulated nodes send no heartbeats, but say themselves when they are not ready.
const CONTROLLER_FLAGS: &str = "--allocate-node-cidrs=true --node-monitor-grace-period=24h";

/// Every process that was started. Its index is in its server's URL.
static LINKS: Mutex<Vec<Link>> = Mutex::new(Vec::new());

/// One process's way to the API servers.
#[derive(Clone)]
struct Link {
    component: &'static str,
    number: usize,
    /// Begins when the process is killed.
    shutdown: Shutdown,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    server: usize,
    /// Begins when the connection breaks.
    connection: Option<Shutdown>,
    hangs_until: Duration,
    /// Its renewals seem to succeed and go nowhere.
    believes_it_leads: bool,
    /// The held watches, keyed by resource: until when they deliver nothing, and whether they
    /// expire then.
    held: BTreeMap<String, (Duration, bool)>,
}

pub fn start() {
    keelson_client::connect_through(Box::new(|endpoint| {
        let number: usize = endpoint
            .uri()
            .port_u16()
            .expect("the port is the process's number")
            .into();
        let service = ApiServer::new(LINKS.lock()[number].clone());
        servers::connect(
            endpoint,
            Arc::new(move |request| service.clone().call(request)),
        )
    }));
    start_process(CONTROLLERS);
    start_process(SCHEDULER);
}

fn start_process(component: &'static str) -> Link {
    let state = State {
        server: rand::random_range(0..SERVERS),
        ..State::default()
    };
    let number = LINKS.lock().len();
    let link = Link {
        component,
        number,
        shutdown: Shutdown::new(),
        state: Arc::new(Mutex::new(state)),
    };
    LINKS.lock().push(link.clone());
    let kubeconfig = json!({
        "current-context": "only",
        "contexts": [{ "name": "only", "context": { "cluster": "only", "user": "only" } }],
        "clusters": [{ "name": "only", "cluster": { "server": format!("http://simulated:{number}") } }],
        "users": [{ "name": "only", "user": {} }],
    });
    let flags = format!(
        "{component} --kubeconfig={} {COMMON_FLAGS}",
        machine::file(&kubeconfig.to_string())
    );
    let (started, process) = (
        link.clone(),
        Process::on_this_thread(component, link.shutdown.clone()),
    );
    let life = async move || {
        started.trace(|| "starts".to_owned());
        let ended = if component == CONTROLLERS {
            let options = controllers::Options::parse_from(
                flags.split(' ').chain(CONTROLLER_FLAGS.split(' ')),
            );
            Box::pin(controllers::run(options, process))
                .await
                .map_err(|error| error.to_string())
        } else {
            let options = scheduler::Options::parse_from(flags.split(' '));
            Box::pin(scheduler::run(options, process))
                .await
                .map_err(|error| error.to_string())
        };
        if !started.shutdown.has_begun() || started.shutdown.failure().is_some() {
            record::violate(format!(
                "{component} has ended by itself: {ended:?} {:?}",
                started.shutdown.failure()
            ));
        }
    };
    // A component's future cannot be sent, and so is made where it runs.
    actix::Arbiter::current().spawn_fn(move || drop(actix::spawn(life())));
    link
}

/// The user is about to write.
pub fn before_users_write(resource: &str) {
    let links = LINKS.lock().clone();
    let alive = links
        .iter()
        .filter(|link| link.component == CONTROLLERS && !link.shutdown.has_begun());
    let link = alive.choose(&mut rand::rng());
    if let Some((link, fault)) = link.zip(faults::at_users_write(resource)) {
        link.disturb_view(fault, resource);
    }
}

fn holder(component: &str) -> String {
    store::read(|objects| {
        objects
            .named("Lease", component)
            .map(|lease| lease.text("spec.holderIdentity").to_owned())
    })
    .unwrap_or_default()
}

fn lost() -> Status {
    Status::unavailable("the connection is lost")
}

impl Link {
    fn trace(&self, line: impl FnOnce() -> String) {
        record::trace(|| format!("{}#{}: {}", self.component, self.number, line()));
    }

    /// What it still does while it winds down reaches nobody.
    fn kill(&self) {
        self.trace(|| "is killed".to_owned());
        self.shutdown.begin();
    }

    fn crash(&self) {
        if !self.shutdown.has_begun() {
            self.kill();
            faults::lasting(20..21);
            start_process(self.component);
        }
    }

    fn disturb_view(&self, fault: Fault, written: &str) {
        let mut state = self.state.lock();
        match fault {
            Fault::StaleWatch | Fault::UnseenEvents => {
                let (resource, until) = (faults::victim(written), faults::lasting(1..30));
                self.trace(|| format!("sees no {resource} until {until:.3?}"));
                state
                    .held
                    .insert(resource, (until, fault == Fault::UnseenEvents));
            }
            Fault::StaleServer => {
                *servers::get(rand::random_range(0..SERVERS))
                    .1
                    .lags_until
                    .lock() = faults::lasting(1..10)
            }
            Fault::TimeTravel => {
                let (link, other) = (self.clone(), (state.server + 1) % SERVERS);
                *servers::get(other).1.lags_until.lock() = faults::lasting(3..12);
                tokio::spawn(async move {
                    machine::sleep(10..2500).await;
                    link.trace(|| format!("reconnects to server {other}"));
                    let mut state = link.state.lock();
                    state.server = other;
                    state
                        .connection
                        .take()
                        .inspect(|connection| connection.begin());
                });
            }
            _ => {}
        }
    }

    /// Afterwards one of the two is killed. If that is the new one, the old one leads again, with
    /// the caches that it has kept.
    fn hang_until_replaced(&self) {
        if std::mem::replace(&mut self.state.lock().believes_it_leads, true) {
            return;
        }
        let wakes = faults::lasting(16..22);
        self.state.lock().hangs_until = wakes;
        let (old, new, over) = (
            self.clone(),
            start_process(self.component),
            faults::lasting(25..35),
        );
        tokio::spawn(async move {
            machine::sleep_until(over).await;
            old.state.lock().believes_it_leads = false;
            // One that has crashed meanwhile has a successor.
            if old.shutdown.has_begun() || rand::random_bool(0.5) {
                new.kill()
            } else {
                old.kill()
            }
            faults::lasting(30..31);
        });
    }

    /// The way there takes a moment, and a process that hangs sends nothing.
    async fn travel(&self) -> Result<(), Status> {
        let until = self.state.lock().hangs_until;
        machine::sleep_until(until).await;
        machine::sleep(1..5).await;
        if self.shutdown.has_begun() {
            Err(lost())
        } else {
            Ok(())
        }
    }

    async fn deliver(&self, mut call: CallRequest) -> CallResponse {
        let resource = call
            .target
            .as_ref()
            .map(|target| target.resource.clone())
            .unwrap_or_default();
        let is_replaced = call
            .guard
            .as_ref()
            .is_some_and(|guard| guard.holder != holder(&guard.name));
        let (server, held) = {
            let state = self.state.lock();
            (state.server, state.held.get(&resource).copied())
        };
        bugs::change_call(
            &mut call,
            held.is_some_and(|(until, _)| until > machine::now()),
        );
        let user = format!("system:{}", self.component);
        let response = servers::get(server).0.call((&user, ""), call.clone()).await;
        if resource != "leases" {
            self.trace(|| format!("{} {}", response.code, servers::describe(&call)));
        }
        if is_replaced && response.code == 201 {
            record::violate(format!(
                "a leader that was replaced has written: {}",
                servers::describe(&call)
            ));
        }
        response
    }

    /// Holds a response back for as long as a fault says. True: the watch has expired meanwhile.
    async fn hold(&self, resource: &str) -> bool {
        let held = self.state.lock().held.get(resource).copied();
        let Some((until, expires)) = held.filter(|(until, _)| *until > machine::now()) else {
            return false;
        };
        machine::sleep_until(until).await;
        expires
    }
}

#[tonic::async_trait]
impl Api for Link {
    async fn call(&self, call: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let call = call.into_inner();
        let resource = call
            .target
            .as_ref()
            .map(|target| target.resource.clone())
            .unwrap_or_default();
        let is_write = !matches!(call.verb(), Verb::Get | Verb::List);
        let is_vain_renewal = resource == "leases"
            && call.verb() == Verb::Update
            && self.state.lock().believes_it_leads;
        // Nothing depends on Events, and they would be half of all writes.
        if is_vain_renewal || (is_write && resource == "events") {
            return Ok(Response::new(CallResponse {
                code: 200,
                body: call.body,
                warnings: Vec::new(),
            }));
        }
        self.travel().await?;
        let fault = if is_write && resource != "leases" {
            faults::at_write(&resource)
        } else {
            None
        };
        match fault {
            Some(Fault::CrashBefore) => {
                self.crash();
                return Err(lost());
            }
            Some(Fault::LostRequest) => return Err(lost()),
            Some(Fault::LateRequest) => {
                let (link, arrives) = (self.clone(), faults::lasting(0..10));
                tokio::spawn(async move {
                    machine::sleep_until(arrives).await;
                    link.deliver(call).await
                });
                return Err(lost());
            }
            Some(Fault::TwoLeaders) => {
                self.hang_until_replaced();
                self.travel().await?;
            }
            Some(other) => self.disturb_view(other, &resource),
            None => {}
        }
        let response = self.deliver(call).await;
        match fault {
            Some(Fault::CrashAfter) => self.crash(),
            Some(Fault::LostResponse) => return Err(lost()),
            _ => {}
        }
        self.travel().await?;
        Ok(Response::new(response))
    }

    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        watch: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.travel().await?;
        let watch = watch.into_inner();
        let resource = watch
            .target
            .as_ref()
            .map(|target| target.resource.clone())
            .unwrap_or_default();
        let (server, connection) = {
            let mut state = self.state.lock();
            (
                state.server,
                state
                    .connection
                    .get_or_insert_with(|| self.shutdown.child())
                    .clone(),
            )
        };
        let (user, is_list) = (
            format!("system:{}", self.component),
            watch.send_initial_events,
        );
        let events = servers::get(server).0.watch((&user, ""), watch).await;
        let beginning = Some((self.clone(), resource, events, is_list));
        let shown = stream::unfold(beginning, |watch| async move {
            let (link, resource, mut events, is_list) = watch?;
            let mut response = events.next().await?;
            link.travel().await.ok()?;
            if link.hold(&resource).await {
                return Some((Ok(expired()), None));
            }
            if is_list {
                bugs::change_list(&resource, &mut response);
            }
            Some((Ok(response), Some((link, resource, events, false))))
        });
        Ok(Response::new(
            shown.take_until(connection.begun_owned()).boxed(),
        ))
    }
}

fn expired() -> WatchResponse {
    let status = json!({ "kind": "Status", "status": "Failure", "reason": "Expired", "code": 410 });
    WatchResponse {
        events: vec![WatchEvent {
            r#type: watch_event::Type::Error.into(),
            object: status.to_string().into(),
        }],
    }
}
