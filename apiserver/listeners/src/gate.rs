//! What every request of both ports passes between authentication and its handler, in upstream's
//! order: audit, the timeout, priority and fairness, and authorization. No body of the REST port is
//! read before that.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use apiserver_auth::audit;
use apiserver_auth::audit::{Audit, Origin, Record};
use apiserver_auth::request_info::RequestInfo;
use apiserver_explain::Explain;
use apiserver_history::History;
use apiserver_pipeline::Pipeline;
use apiserver_pipeline::metrics::requests;
use apiserver_pipeline::metrics::requests::Measurement;
use apiserver_registry::Verb;
use apiserver_registry::user::User;
use apiserver_validation::config_file::Error;
use clap::ArgAction;
use keelson_formats::durations;
use keelson_objects::status::StatusError;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;

use super::table::Budget;
use crate::flow_control::{FlowControl, Held, Schema, Seats, Tenants};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// As upstream, a list takes a seat for each 100 kB that it handles. So does a body here, which is
/// held while its request runs.
const BYTES_PER_SEAT: usize = 100_000;
pub(super) const MAX_SEATS: usize = 10;
/// As upstream, and as many as Go's client opens before it has heard of a limit. For more it opens
/// another connection.
const DEFAULT_STREAMS: u32 = 100;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "requests")]
#[command(next_help_heading = "Timeouts and fairness")]
pub struct Flags {
    /// Time after which a request fails with 504, unless it is long-running (watch, exec, attach,
    /// port-forward, log, proxy)
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = durations::parse)]
    request_timeout: Duration,

    /// Share the server among FlowSchemas and PriorityLevelConfigurations. If false, only the two
    /// in-flight limits apply
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    enable_priority_and_fairness: bool,

    /// Requests at once on one HTTP/2 connection to the REST API. 0 means 100
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    http2_max_streams_per_connection: u32,

    #[command(flatten)]
    audit: audit::Flags,
}

/// The default is what no flags come to.
pub struct Config {
    request_timeout: Duration,
    has_flow_control: bool,
    streams_per_connection: u32,
    audit: Option<Audit>,
    pub explain: Explain,
    pub history: Option<Arc<History>>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            request_timeout: DEFAULT_TIMEOUT,
            has_flow_control: true,
            streams_per_connection: DEFAULT_STREAMS,
            audit: None,
            explain: Explain::default(),
            history: None,
        }
    }
}

impl Flags {
    pub fn load(&self) -> Result<Config, Error> {
        if self.request_timeout.is_zero() {
            return Err(Error::in_flag(
                "--request-timeout",
                "it must be longer than zero",
            ));
        }
        let audit = Audit::open(&self.audit)?;
        Ok(Config {
            request_timeout: self.request_timeout,
            has_flow_control: self.enable_priority_and_fairness,
            streams_per_connection: match self.http2_max_streams_per_connection {
                0 => DEFAULT_STREAMS,
                streams => streams,
            },
            audit,
            ..Config::default()
        })
    }
}

pub struct Gate {
    pub(super) pipeline: Arc<Pipeline>,
    pub(super) tenants: Arc<Tenants>,
    pub(super) explain: Explain,
    pub(super) history: Option<Arc<History>>,
    /// The metrics that have upstream's names, without the prefix of the process's own.
    pub(super) metrics: Registry,
    /// The server's own, whose threads are not a listener's workers.
    pub(super) runtime: Handle,
    pub(super) streams_per_connection: u32,
    audit: Option<Audit>,
    flow_control: Option<FlowControl>,
    request_timeout: Duration,
}

/// One request on its way through the gate. What is left in it at the end lasts as long as the
/// response does.
pub(super) struct Passage {
    began: Instant,
    pub record: Option<Record>,
    pub schema: Option<Arc<Schema>>,
    /// The stream slot that a long-running request holds.
    pub stream: Option<Held>,
    pub measurement: Measurement,
}

/// What a request brings beside its [`RequestInfo`].
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub budget: Budget,
    /// Whoever is authenticated may ask for this.
    pub is_public: bool,
    pub body_bytes: usize,
    /// The `limit` of a list.
    pub page: i64,
    /// The client's own, which counts if it is shorter than the server's.
    pub timeout: Option<Duration>,
}

impl Load {
    pub fn of(budget: Budget) -> Load {
        Load {
            budget,
            is_public: false,
            body_bytes: 0,
            page: 0,
            timeout: None,
        }
    }
}

impl Passage {
    pub fn begin() -> Passage {
        Passage {
            began: Instant::now(),
            record: None,
            schema: None,
            stream: None,
            measurement: Measurement::default(),
        }
    }
}

impl Gate {
    pub fn new(pipeline: Arc<Pipeline>, config: Config) -> Arc<Gate> {
        let Config {
            request_timeout,
            has_flow_control,
            streams_per_connection,
            audit,
            mut explain,
            history,
        } = config;
        explain.history = history.clone();
        let mut metrics = Registry::default();
        audit
            .iter()
            .for_each(|audit| audit.register_metrics(&mut metrics));
        let flow_control = has_flow_control
            .then(|| FlowControl::new(pipeline.cluster(), pipeline.limits.seats(), &mut metrics));
        let (tenants, flow_control) = (Arc::default(), flow_control.flatten());
        Arc::new(Gate {
            pipeline,
            tenants,
            explain,
            history,
            metrics,
            runtime: Handle::current(),
            streams_per_connection,
            audit,
            flow_control,
            request_timeout,
        })
    }

    /// Without the parts that need [`keep`](Self::keep).
    pub fn plain(pipeline: Arc<Pipeline>) -> Arc<Gate> {
        Gate::new(
            pipeline,
            Config {
                has_flow_control: false,
                ..Config::default()
            },
        )
    }

    /// Runs for as long as the server serves. `ready` is called once the default objects of flow
    /// control have been seen to.
    pub async fn keep(&self, ready: impl Fn()) {
        if self.flow_control.is_none() {
            ready();
        }
        let audit =
            futures::future::OptionFuture::from(self.audit.as_ref().map(|audit| async move {
                keelson_process::supervised!("audit-webhook", audit.run()).await
            }));
        let flow_control = futures::future::OptionFuture::from(
            self.flow_control
                .as_ref()
                .map(|flow_control| flow_control.run(&ready)),
        );
        tokio::join!(audit, flow_control, std::future::pending::<()>());
    }

    /// After the last request.
    pub async fn finish(&self) {
        if let Some(audit) = &self.audit {
            audit.close().await;
        }
    }

    /// Begins the audit record of a request, and writes its first stage.
    pub(super) async fn receive<'a>(
        &self,
        passage: &mut Passage,
        sender: &Arc<User>,
        info: &RequestInfo<'_>,
        origin: impl FnOnce() -> Origin<'a>,
    ) -> Result<(), StatusError> {
        passage.record = self
            .audit
            .as_ref()
            .and_then(|audit| audit.begin(sender, info, origin));
        match &passage.record {
            Some(record) => record.received().await,
            None => Ok(()),
        }
    }

    /// Records a request whose credentials are nobody's.
    pub(super) fn turn_away<'a>(
        &self,
        info: &RequestInfo<'_>,
        origin: impl FnOnce() -> Origin<'a>,
        why: String,
    ) {
        if let Some(record) = self
            .audit
            .as_ref()
            .and_then(|audit| audit.begin(&Arc::default(), info, origin))
        {
            record.unauthenticated(why);
        }
    }

    /// Runs `work` once the request has its seats and is authorized.
    pub(super) async fn pass<Output>(
        &self,
        passage: &mut Passage,
        (user, info): (&User, &RequestInfo<'_>),
        load: Load,
        work: Pin<&mut impl Future<Output = Result<Output, StatusError>>>,
    ) -> Result<Output, StatusError> {
        let timeout = load
            .timeout
            .map_or(self.request_timeout, |own| own.min(self.request_timeout));
        passage.schema = self
            .flow_control
            .as_ref()
            .and_then(|flow_control| flow_control.classify(user, info));
        if info.is_long_running() {
            passage.stream = Some(self.tenants.open_stream(user)?);
        }
        let (schema, was_executed) = (passage.schema.as_deref(), &AtomicBool::new(false));
        let began = passage.began;
        let admitted = std::pin::pin!(async move {
            // A watch holds its seats until it is set up. Other long-running requests take none.
            let verb = Verb::named(info.verb).or((!info.path.is_empty()).then_some(Verb::Create));
            let verb = verb.filter(|verb| *verb == Verb::Watch || !info.is_long_running());
            let seats = self.take_seats(schema, (user, info), load, timeout).await?;
            let _slot = match verb.filter(|_| self.flow_control.is_none()) {
                Some(verb) => self.pipeline.limits.enter(verb).await?,
                None => None,
            };
            requests::waited(began.elapsed());
            if !load.is_public {
                self.authorize(user, info).await?;
            }
            let _turn = if load.budget.takes_turn {
                self.tenants.search(user).await
            } else {
                None
            };
            was_executed.store(true, Ordering::Relaxed);
            let _in_flight = requests::in_flight(info);
            crate::flow_control::paced(seats.as_ref().and_then(Seats::busy_tenant), work).await
        });
        let recorded = audit::Scope::of(passage.record.as_ref()).run(admitted);
        let (finished, waited) = match info.is_long_running() {
            true => (Ok(recorded.await), Duration::ZERO),
            false => requests::with_waits(tokio::time::timeout(timeout, recorded)).await,
        };
        let measurement = &mut passage.measurement;
        (measurement.timed_out, measurement.waited) = (finished.is_err(), waited);
        measurement.was_executed = was_executed.load(Ordering::Relaxed);
        finished.unwrap_or_else(|_| {
            Err(StatusError::timeout(
                "request did not complete within the allotted timeout",
                0,
            ))
        })
    }

    /// The response's code is known.
    pub(super) fn respond(&self, passage: &mut Passage, info: &RequestInfo<'_>, code: u16) {
        if let Some(record) = &passage.record {
            record.responding(code, info.is_long_running());
        }
        let taken = passage.began.elapsed();
        if let Some(verb) = Verb::named(info.verb).filter(|_| info.path.is_empty()) {
            self.pipeline
                .metrics
                .answered(verb, code, taken.as_secs_f64());
        }
        let kind = self
            .pipeline
            .registry
            .served(info.group, info.version, info.resource);
        passage
            .measurement
            .record(info, kind.as_deref(), code, taken);
    }

    async fn take_seats(
        &self,
        schema: Option<&Schema>,
        (user, info): (&User, &RequestInfo<'_>),
        load: Load,
        timeout: Duration,
    ) -> Result<Option<Seats>, StatusError> {
        let (Some(flow_control), Some(schema)) = (&self.flow_control, schema) else {
            return Ok(None);
        };
        if info.is_long_running() && info.verb != "watch" {
            return Ok(None);
        }
        let seats = || {
            (load.body_bytes + self.listed_bytes(info, load.page))
                .div_ceil(BYTES_PER_SEAT)
                .min(MAX_SEATS)
        };
        // As upstream, a request spends at most a quarter of its time in a queue.
        flow_control
            .enter(
                schema,
                (user, info),
                || load.budget.seats.max(seats() as u32),
                timeout / 4,
            )
            .await
            .map(Some)
    }

    /// The size of the objects that a list looks at, as far as it matters for its seats.
    fn listed_bytes(&self, info: &RequestInfo<'_>, page: i64) -> usize {
        if !matches!(info.verb, "list" | "deletecollection") || !info.name.is_empty() {
            return 0;
        }
        let Some(kind) = self
            .pipeline
            .registry
            .served_resource(info.group, info.resource)
        else {
            return 0;
        };
        let snapshot = self.pipeline.cache.snapshot(&kind);
        let page = usize::try_from(page)
            .ok()
            .filter(|page| *page > 0)
            .unwrap_or(usize::MAX);
        let mut bytes = 0;
        for entry in snapshot.in_namespace(info.namespace).take(page) {
            bytes += entry.json_length();
            if bytes >= MAX_SEATS * BYTES_PER_SEAT {
                break;
            }
        }
        bytes
    }

    async fn authorize(&self, user: &User, info: &RequestInfo<'_>) -> Result<(), StatusError> {
        let decided = self.pipeline.authorize_request(user, info).await;
        apiserver_cluster::observed::decided(user, info, decided.is_ok());
        audit::annotate("authorization.k8s.io/decision", || {
            if decided.is_ok() { "allow" } else { "forbid" }.to_owned()
        });
        let reason = decided.as_ref().ok().and_then(Option::as_deref);
        audit::annotate("authorization.k8s.io/reason", || {
            reason.unwrap_or_default().to_owned()
        });
        decided.map(drop)
    }
}
