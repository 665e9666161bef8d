//! The supervisor: one task for each actor, outside the arbiters, so that a stuck actor cannot hold
//! it.

use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor as _, ActorContext, ActorFutureExt, Addr, AtomicResponse, Context, Handler, MailboxError,
    Message, WrapFuture,
};
use futures::FutureExt;
use futures::future::{AbortHandle, Abortable};
use tokio::time::Instant;

use super::counters::{count_restart, message_of};
use super::erased::{AnyActor, AnyInbox, AnyMessage, Factory};
use super::{Actor, Arbiters, Escalation, Inbox, Spec, faults};
use crate::{Backoff, BoxError, Process, Shutdown};

/// How long an aborted actor may take to notice; after that its thread counts as blocked.
const ABORT_GRACE: Duration = Duration::from_secs(5);

/// Starts an actor under supervision. The factory is called on the actor's arbiter, at the start
/// and after each failure.
pub fn supervise<R, F>(process: &Process, spec: Spec, factory: F) -> Inbox<R::Message>
where
    R: Actor,
    F: Fn() -> R + Send + Sync + Clone + 'static,
{
    let (inbox, receiver) = Inbox::new(spec.mailbox_capacity);
    start(
        process,
        spec,
        Arc::new(move || Box::new(factory())),
        Box::new(receiver),
    );
    inbox
}

fn start(process: &Process, spec: Spec, factory: Factory, inbox: Box<dyn AnyInbox>) {
    let supervisor = Supervisor {
        arbiters: process.arbiters.clone(),
        failures: VecDeque::new(),
        spec,
        factory,
    };
    super::vital::spawn(
        "actor-supervisor",
        supervisor.serve(inbox, process.shutdown.clone()),
    );
}

/// Says that an actor has exceeded its restart limit, and what is to follow.
struct GiveUp {
    escalation: Escalation,
    reason: String,
}

/// How a message, or the start of an actor, went wrong.
enum Failure {
    Panic(String),
    Error(BoxError),
    Stuck,
}

impl Failure {
    /// Returns the label under which the restart metric counts this failure.
    fn kind(&self) -> &'static str {
        match self {
            Self::Panic(_) => "panic",
            Self::Error(_) => "error",
            Self::Stuck => "stuck",
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Panic(message) => write!(formatter, "panicked: {message}"),
            Self::Error(error) => write!(formatter, "failed: {error}"),
            Self::Stuck => write!(formatter, "made no progress"),
        }
    }
}

/// Delivers messages to one actor, and restarts the actor when it fails.
struct Supervisor {
    arbiters: Arbiters,
    failures: VecDeque<Instant>,
    spec: Spec,
    factory: Factory,
}

impl Supervisor {
    /// Supervises the actor until it ends. If it exceeds its restart limit, stops the process or
    /// logs that, as the spec says.
    async fn serve(self, inbox: Box<dyn AnyInbox>, shutdown: Shutdown) {
        let Err(give_up) = self.run(inbox).await else {
            return;
        };
        match give_up.escalation {
            Escalation::StopProcess => shutdown.fail(give_up.reason),
            Escalation::StopActor => {
                tracing::error!(
                    reason = give_up.reason,
                    "an actor has stopped and will not be restarted"
                )
            }
        }
    }

    /// Delivers each message of the inbox, and restarts the actor after a failure. Returns when the
    /// inbox closes or the limit is reached.
    async fn run(mut self, mut inbox: Box<dyn AnyInbox>) -> Result<(), GiveUp> {
        let mut instance = self.start_instance().await?;
        loop {
            let work = tokio::select! {
                biased;
                message = inbox.next() => message.map(Work::Handle),
                () = faults::requested() => Some(Work::Panic),
            };
            let Some(work) = work else { break };
            if matches!(work, Work::Panic) {
                tokio::time::sleep(faults::LEAD_OF_LOOPS).await;
            }
            if let Err(failure) = self.deliver(&instance, work).await {
                self.handle_failure(&failure, &instance).await?;
                instance = self.start_instance().await?;
            }
        }
        instance.address.do_send(Retire);
        Ok(())
    }

    /// Creates and starts a new instance of the actor, and retries until one starts or the restart
    /// limit is reached.
    async fn start_instance(&mut self) -> Result<Instance, GiveUp> {
        loop {
            let (index, arbiter) = self.arbiters.pick();
            let factory = self.factory.clone();
            let address = Host::start_in_arbiter(&arbiter, move |_| Host {
                inner: None,
                factory,
            });
            let instance = Instance { index, address };
            match self.deliver(&instance, Work::Start).await {
                Ok(()) => return Ok(instance),
                Err(failure) => self.handle_failure(&failure, &instance).await?,
            }
        }
    }

    /// Sends one piece of work to the actor and awaits the result. Work that exceeds the timeout is
    /// aborted, and a blocked thread replaced.
    async fn deliver(&self, instance: &Instance, work: Work) -> Result<(), Failure> {
        let (abort, registration) = AbortHandle::new_pair();
        let mut outcome = std::pin::pin!(instance.address.send(Deliver { work, registration }));
        if let Ok(outcome) = tokio::time::timeout(self.spec.stuck_after, &mut outcome).await {
            return to_result(outcome);
        }
        abort.abort();
        if tokio::time::timeout(ABORT_GRACE, outcome).await.is_err() {
            tracing::error!(
                role = self.spec.name,
                "an actor blocks its thread; replacing the thread"
            );
            self.arbiters.replace(instance.index);
        }
        Err(Failure::Stuck)
    }

    /// Stops the failed instance, counts the failure and sleeps for the back-off. Fails if the
    /// restart limit is exceeded.
    async fn handle_failure(
        &mut self,
        failure: &Failure,
        instance: &Instance,
    ) -> Result<(), GiveUp> {
        instance.address.do_send(Retire);
        let now = Instant::now();
        while self
            .failures
            .front()
            .is_some_and(|&past| now.duration_since(past) > self.spec.restart_window)
        {
            self.failures.pop_front();
        }
        self.failures.push_back(now);
        let recent = u32::try_from(self.failures.len()).unwrap_or(u32::MAX);
        count_restart(&self.spec.name, failure.kind(), &failure.to_string());
        if recent > self.spec.max_restarts {
            let reason = format!(
                "actor {} failed {recent} times within {} s, the last time it {failure}",
                self.spec.name,
                self.spec.restart_window.as_secs(),
            );
            return Err(GiveUp {
                escalation: self.spec.escalation,
                reason,
            });
        }
        let backoff = Backoff::new(self.spec.initial_backoff, self.spec.max_backoff).after(recent);
        tracing::error!(role = self.spec.name, cause = %failure, restarts = recent, backoff_ms = backoff.as_millis(), "an actor failed, restarting it");
        tokio::time::sleep(backoff).await;
        Ok(())
    }
}

/// Converts the actix response to success, or to the kind of failure.
fn to_result(outcome: Result<Outcome, MailboxError>) -> Result<(), Failure> {
    match outcome {
        Ok(Outcome::Done) => Ok(()),
        Ok(Outcome::Failed(error)) => Err(Failure::Error(error)),
        Ok(Outcome::Panicked(message)) => Err(Failure::Panic(message)),
        Ok(Outcome::Aborted) => Err(Failure::Stuck),
        // The actor went without a response: its factory panicked, or its arbiter is gone.
        Err(_) => Err(Failure::Panic("outside of a message handler".to_owned())),
    }
}

/// One running instance of an actor: its address, and the index of its arbiter.
struct Instance {
    index: usize,
    address: Addr<Host>,
}

/// What the supervisor asks an actor to do.
enum Work {
    Start,
    Handle(AnyMessage),
    Panic,
}

/// How an actor's piece of work ended.
enum Outcome {
    Done,
    Failed(BoxError),
    Panicked(String),
    Aborted,
}

/// The actix actor that hosts one of Keelson's actors, and catches its panics.
struct Host {
    inner: Option<Box<dyn AnyActor>>,
    factory: Factory,
}

impl actix::Actor for Host {
    type Context = Context<Self>;
}

/// The actix message that hands a piece of work to a [`Host`], together with the means to abort it.
struct Deliver {
    work: Work,
    registration: futures::future::AbortRegistration,
}

impl Message for Deliver {
    type Result = Outcome;
}

impl Handler<Deliver> for Host {
    type Result = AtomicResponse<Self, Outcome>;

    fn handle(&mut self, message: Deliver, _: &mut Self::Context) -> Self::Result {
        let made = match self.inner.take() {
            Some(inner) => Ok(inner),
            None => std::panic::catch_unwind(AssertUnwindSafe(|| (self.factory)())),
        };
        let work = async move {
            let mut inner = match made {
                Ok(inner) => inner,
                Err(panic) => return (None, Outcome::Panicked(message_of(panic.as_ref()))),
            };
            let effort = async {
                match message.work {
                    Work::Start => inner.started().await,
                    Work::Handle(message) => inner.handle(message).await,
                    Work::Panic => faults::panic(),
                }
            };
            let effort = Abortable::new(
                AssertUnwindSafe(effort).catch_unwind(),
                message.registration,
            );
            match effort.await {
                Ok(Ok(Ok(()))) => (Some(inner), Outcome::Done),
                Ok(Ok(Err(error))) => (None, Outcome::Failed(error)),
                Ok(Err(panic)) => (None, Outcome::Panicked(message_of(panic.as_ref()))),
                Err(_) => (None, Outcome::Aborted),
            }
        };
        AtomicResponse::new(Box::pin(work.into_actor(self).map(
            |(inner, outcome), actor, _| {
                actor.inner = inner;
                outcome
            },
        )))
    }
}

/// The actix message that stops a [`Host`].
struct Retire;

impl Message for Retire {
    type Result = ();
}

impl Handler<Retire> for Host {
    type Result = ();

    fn handle(&mut self, _: Retire, context: &mut Self::Context) {
        context.stop();
    }
}
