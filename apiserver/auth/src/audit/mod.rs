//! Auditing, with upstream's policy file, levels, stages and event format, for the requests of both
//! ports.
//!
//! A listener asks [`Audit::begin`] for a [`Record`], and runs the request in its [`Scope`]. A
//! request that the policy does not record costs the evaluation of the policy and nothing else.

mod backends;
mod confidential;
mod event;
mod flags;
mod log;
mod losses;
mod policy;
mod record;
mod rotation;
mod webhook;

use std::sync::Arc;

use apiserver_registry::user::User;
use apiserver_validation::config_file;
use backends::Backends;
use event::Event;
pub use event::Origin;
pub use flags::Flags;
use policy::Policy;
use prometheus_client::registry::Registry;
pub use record::{Record, Scope, annotate, executing, identify, request_object, response_object};

use crate::request_info::RequestInfo;

pub struct Audit {
    policy: Policy,
    backends: Arc<Backends>,
}

impl Audit {
    /// Reads the policy and opens the backends. None: the flags name no backend.
    pub fn open(flags: &Flags) -> Result<Option<Audit>, config_file::Error> {
        Ok(flags.open()?.map(|(policy, backends)| Audit {
            policy,
            backends: Arc::new(backends),
        }))
    }

    /// None: the policy does not record this request.
    pub fn begin<'a>(
        &self,
        sender: &Arc<User>,
        info: &RequestInfo<'_>,
        origin: impl FnOnce() -> Origin<'a>,
    ) -> Option<Record> {
        let detail = self.policy.evaluate(sender, info)?;
        Some(Record::new(
            Event::new(detail, sender.clone(), info, origin()),
            self.backends.clone(),
        ))
    }

    pub fn register_metrics(&self, registry: &mut Registry) {
        let Backends {
            events,
            lost,
            rejected_requests,
            ..
        } = &*self.backends;
        registry.register(
            "apiserver_audit_event",
            "Audit events that were generated",
            events.clone(),
        );
        let help = "Requests that were rejected because a strict audit backend failed";
        registry.register(
            "apiserver_audit_requests_rejected",
            help,
            rejected_requests.clone(),
        );
        registry.register(
            "apiserver_audit_error",
            "Audit events that a backend lost",
            lost.clone(),
        );
    }

    /// Posts events to the webhook until the future is dropped.
    pub async fn run(&self) {
        match &self.backends.webhook {
            Some((webhook, _)) => webhook.run().await,
            None => std::future::pending().await,
        }
    }

    /// Writes what still waits, after the last request.
    pub async fn close(&self) {
        if let Some((log, _)) = &self.backends.log {
            log.close();
        }
        if let Some((webhook, _)) = &self.backends.webhook {
            webhook.close().await;
        }
    }
}
