//! Certificates by ACME. Each round finds what is [requested](requests) and [needed](needs), and
//! starts the [jobs](job) that the [schedule] allows.
//!
//! An administrator names the directory and the DNS providers in `kube-system`, so no tenant can
//! make the controller call a URL. What a job has done is in its [record], so a certificate that
//! has been issued is never ordered again, whatever keeps it from its Secret.

mod account;
mod choice;
mod credentials;
mod dns;
mod failure;
mod http;
mod job;
mod needs;
mod order;
mod proofs;
mod record;
mod renewal;
mod requests;
mod round;
mod schedule;
mod settings;
mod tasks;
#[cfg(test)]
mod tests;
mod time;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Event, InformerOptions};
use keelson_client::{Error, Resource};
use keelson_routing::forward::Transport;
use keelson_routing::plan::Plan;
use keelson_routing::published::{NAMESPACE, State};
use keelson_routing::sources::{Watch, Watcher};

use super::view::View;
use account::Accounts;
use credentials::Credentials;
use job::Shared;
use record::Records;
use renewal::Renewals;
use round::Round;
use settings::{CONFIG_MAP, Settings};
use tasks::Tasks;

pub use needs::Problems;

/// They share the megabyte of the nodes' state. Running jobs never have more.
const MAX_TOKENS: usize = schedule::AT_ONCE * requests::MAX_HOSTS;

pub struct Acme {
    shared: Arc<Shared>,
    is_loaded: bool,
    /// Only while there is a request or a record.
    watches: Option<(Watch<ConfigMap>, Watch<Credentials>)>,
    settings: Option<Arc<Settings>>,
    renewals: Renewals,
    tasks: Tasks,
}

/// The result of one round.
#[derive(Default)]
pub struct Outcome {
    pub problems: Problems,
    /// When to run the next, if nothing changes.
    pub again: Option<Duration>,
}

impl Acme {
    pub fn new(watcher: &Watcher, events: EventRecorder) -> Acme {
        let shared = Shared {
            watcher: watcher.clone(),
            events,
            records: Records::new(&watcher.client),
            accounts: Accounts::new(&watcher.client),
            published: Default::default(),
            is_port_80_open: Default::default(),
            pace: Default::default(),
        };
        let (renewals, tasks) = Default::default();
        Acme {
            shared: Arc::new(shared),
            is_loaded: false,
            watches: None,
            settings: None,
            renewals,
            tasks,
        }
    }

    /// Nothing is done before this has succeeded once.
    pub async fn load(&mut self) -> Result<(), Error> {
        if !self.is_loaded {
            self.shared.records.load().await?;
            self.is_loaded = true;
        }
        Ok(())
    }

    /// The responses to HTTP-01 that the nodes are to serve.
    pub fn challenges(&self) -> BTreeMap<String, String> {
        if !self.is_loaded {
            return self.shared.published.borrow().clone();
        }
        let records = self.shared.records.lock();
        let mut with_tokens: Vec<_> = records
            .iter()
            .filter(|(_, record)| !record.tokens.is_empty())
            .collect();
        with_tokens.sort_by_key(|(name, _)| self.tasks.running(name).is_none());
        with_tokens
            .into_iter()
            .flat_map(|(_, record)| record.tokens.clone())
            .take(MAX_TOKENS)
            .collect()
    }

    /// `stored` is the state that the nodes see.
    pub fn sync(&mut self, plan: &Plan, view: &View, stored: &State) -> Outcome {
        self.shared
            .published
            .send_replace(stored.challenges.clone());
        if !self.is_loaded || (!requests::is_any(plan) && self.shared.records.lock().is_empty()) {
            (self.watches, self.settings) = (None, None);
            return Outcome::default();
        }
        let Some(settings) = self.settings() else {
            return Outcome::default();
        };
        let (now, requests, mut problems) = (
            time::now(),
            requests::of(plan, &settings),
            Problems::default(),
        );
        let needs = needs::of(
            &requests,
            |key| view.secret(key),
            (&settings.server, &self.renewals),
            &mut problems,
            now,
        );
        self.tasks.collect(|name| needs.contains_key(name), now);

        let (tasks, renewals, shared) = (&mut self.tasks, &self.renewals, &self.shared);
        let mut round = Round {
            settings: &settings,
            shared,
            tasks,
            renewals,
            problems,
            now,
            next: now + time::HOUR,
        };
        let is_port_80_open = view.is_open((Transport::Tcp, 80));
        shared.is_port_80_open.send_replace(is_port_80_open);
        round.run(&needs, is_port_80_open);
        let Round {
            problems, mut next, ..
        } = round;
        if let Ok(server) = &settings.server {
            let in_use = needs
                .values()
                .flatten()
                .filter_map(|it| Some((it.key, it.leaf?.id.clone()?)))
                .collect();
            next = next.min(
                self.renewals
                    .refresh(in_use, server, self.shared.watcher.wake.clone())
                    .unwrap_or(next),
            );
        }
        Outcome {
            problems,
            again: Some(time::until(next)),
        }
    }

    /// None until their watches have synced.
    fn settings(&mut self) -> Option<Arc<Settings>> {
        let watcher = &self.shared.watcher;
        let (config, secrets) = self.watches.get_or_insert_with(|| {
            let one = InformerOptions::default()
                .namespace(NAMESPACE)
                .fields(format!("metadata.name={CONFIG_MAP}"));
            let matters = |event: &Event<Credentials>| match event {
                Event::Applied { new: secret, .. } | Event::Deleted(secret) => secret.is_for_acme(),
                Event::Resync => true,
            };
            let all = InformerOptions::default().namespace(NAMESPACE);
            (
                watcher.watch(&Resource::of::<ConfigMap>(), one),
                watcher.watch_if(&Resource::of::<Secret>(), all, matters),
            )
        });
        (config.has_synced() && secrets.has_synced()).then_some(())?;
        let (config, secrets) = (config.get(NAMESPACE, CONFIG_MAP), secrets.store());
        let secrets: Vec<&Credentials> = secrets
            .values()
            .map(|it| &**it)
            .filter(|it| it.is_for_acme())
            .collect();
        if self
            .settings
            .as_ref()
            .is_none_or(|known| known.version != Settings::version(config.as_deref(), &secrets))
        {
            self.settings = Some(Arc::new(Settings::read(config.as_deref(), &secrets)));
            self.tasks.end_pauses();
        }
        self.settings.clone()
    }
}
