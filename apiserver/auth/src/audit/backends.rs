//! Where audit events go: the log, the webhook, or both, each in its mode.

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;

use super::log::Log;
use super::losses::Lost;
use super::webhook::Webhook;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mode {
    /// Events are buffered and written in the background
    Batch,
    /// Events are written as they happen
    Blocking,
    /// As blocking, and a request fails if its RequestReceived event cannot be written
    BlockingStrict,
}

#[derive(Default)]
pub(super) struct Backends {
    pub log: Option<(Arc<Log>, Mode)>,
    pub webhook: Option<(Webhook, Mode)>,
    pub events: Counter,
    pub lost: Lost,
    pub rejected_requests: Counter,
}

impl Backends {
    pub fn write(&self, event: Vec<u8>) {
        self.events.inc();
        self.write_to_log(&event);
        if let Some((webhook, _)) = &self.webhook {
            webhook.enqueue(event);
        }
    }

    /// Writes a request's first event. False: a strict backend has lost it.
    pub async fn write_first(&self, event: Vec<u8>) -> bool {
        self.events.inc();
        let mut may_run = self.write_to_log(&event);
        match &self.webhook {
            Some((webhook, Mode::Batch)) => webhook.enqueue(event),
            Some((webhook, mode)) => {
                may_run &= Box::pin(webhook.post_now(&event)).await || *mode == Mode::Blocking
            }
            None => {}
        }
        if !may_run {
            self.rejected_requests.inc();
        }
        may_run
    }

    /// False: the log is strict and has lost it.
    fn write_to_log(&self, event: &[u8]) -> bool {
        match &self.log {
            Some((log, Mode::Batch)) => log.enqueue(event),
            Some((log, mode)) => return log.write_now(event) || *mode == Mode::Blocking,
            None => {}
        }
        true
    }
}
