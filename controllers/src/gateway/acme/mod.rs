//! Certificates by ACME: decides which are due, and runs a few orders at a time.
//!
//! An administrator names the directory in a ConfigMap, so no tenant can make the controller call a URL. Nothing is stored but
//! the account and the certificates: an order that a change of leader cuts short is made again.

mod order;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use keelson_client::events::EventRecorder;
use keelson_client::informer::InformerOptions;
use keelson_client::{ObjectKey, Resource};
use keelson_routing::plan::{Order, Plan};
use keelson_routing::published::{NAMESPACE, State};
use keelson_routing::sources::{Watch, Watcher};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::secrets::Secret;
use super::view::View;
use order::{Job, Settings, Shared};

const CONFIG_MAP: &str = "keelson-acme";
const AT_ONCE: usize = 4;
/// Doubles with each failure. Let's Encrypt allows five failures of a host in an hour.
const FIRST_BACKOFF: Duration = Duration::from_secs(60);
const LAST_BACKOFF: Duration = Duration::from_secs(6 * 3600);
/// A timer does not see the clock being set.
const LONGEST_WAIT: Duration = Duration::from_secs(3600);

type Outcome = oneshot::Receiver<Result<(), String>>;

pub struct Acme {
    settings: Watch<ConfigMap>,
    events: EventRecorder,
    shared: Arc<Shared>,
    attempts: HashMap<ObjectKey, Attempt>,
}

/// Of one Secret, for as long as the same is wanted of it.
struct Attempt {
    /// The order, and the settings or what is wrong.
    inputs: (Order, Result<Settings, String>),
    running: Option<(JoinHandle<()>, Outcome)>,
    backoff: Duration,
    not_before: Instant,
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.running.iter().for_each(|(task, _)| task.abort());
    }
}

impl Acme {
    pub fn new(watcher: &Watcher, events: EventRecorder) -> Acme {
        let one = InformerOptions::default().namespace(NAMESPACE).fields(format!("metadata.name={CONFIG_MAP}"));
        let shared = Shared {
            watcher: watcher.clone(),
            challenges: Default::default(),
            published: watch::Sender::default(),
            accounts: Default::default(),
        };
        Acme {
            settings: watcher.watch(&Resource::of::<ConfigMap>(), one),
            events,
            shared: Arc::new(shared),
            attempts: HashMap::new(),
        }
    }

    pub fn challenges(&self) -> BTreeMap<String, String> {
        self.shared.challenges.lock().clone()
    }

    /// Returns when to look again. `stored` is the state that the nodes see.
    pub fn sync(&mut self, plan: &Plan, view: &View, stored: &State) -> Option<Duration> {
        self.shared.published.send_replace(stored.challenges.clone());
        self.attempts.retain(|secret, _| plan.orders.contains_key(secret));
        if plan.orders.is_empty() || !self.settings.has_synced() {
            return None;
        }
        let (settings, now) = (self.settings(), Instant::now());
        let metas = plan.ingresses.iter().map(|it| (&it.origin, &it.meta));
        let metas: HashMap<_, _> =
            metas.chain(plan.gateways.iter().map(|it| (&it.gateway.origin, &it.gateway.meta))).collect();
        let (mut wait, mut due) = (LONGEST_WAIT, Vec::new());
        for (key, order) in &plan.orders {
            let Some(about) = metas.get(&order.origin).map(|meta| meta.reference(order.origin.kind)) else { continue };
            let secret = view.secret(key);
            let usable = match secret {
                Some(secret) if secret.ordered.is_none() => Err(format!(
                    "The Secret {key} was not made by ACME, and is not overwritten. Delete it, or name another"
                )),
                _ => settings.clone(),
            };
            let inputs = (order.clone(), usable);
            if self.attempts.get(key).is_none_or(|attempt| attempt.inputs != inputs) {
                inputs
                    .1
                    .as_ref()
                    .err()
                    .into_iter()
                    .for_each(|why| self.events.warning(&about, "CertificateFailed", why));
                self.attempts
                    .insert(key.clone(), Attempt { inputs, running: None, backoff: FIRST_BACKOFF, not_before: now });
            }
            let Some(attempt) = self.attempts.get_mut(key) else { continue };
            attempt.collect(key, &about, &self.events);
            let (None, Ok(settings)) = (&attempt.running, &attempt.inputs.1) else { continue };
            let renewal =
                secret.and_then(|secret| until_renewal(secret, &settings.describe(order))).unwrap_or_default();
            match renewal.max(attempt.not_before.saturating_duration_since(now)) {
                Duration::ZERO => {
                    due.push((key, Job { secret: key.clone(), order: order.clone(), settings: settings.clone() }))
                }
                later => wait = wait.min(later),
            }
        }
        // A node that opens its port, and an order that ends, each start another round.
        let running = self.attempts.values().filter(|attempt| attempt.running.is_some()).count();
        for (key, job) in due.into_iter().take(if view.is_open(80) { AT_ONCE.saturating_sub(running) } else { 0 }) {
            let ((sender, outcome), shared) = (oneshot::channel(), self.shared.clone());
            let task = keelson_process::spawn(async move {
                let outcome = std::panic::AssertUnwindSafe(job.run(&shared)).catch_unwind().await;
                // Nobody may want it any more.
                let _ = sender.send(outcome.unwrap_or_else(|_| Err("the ACME client panicked".to_owned())));
                (shared.watcher.wake)();
            });
            self.attempts.entry(key.clone()).and_modify(|attempt| attempt.running = Some((task, outcome)));
        }
        Some(wait)
    }

    fn settings(&self) -> Result<Settings, String> {
        let map = self.settings.get(NAMESPACE, CONFIG_MAP);
        let get =
            |key: &str| Some(map.as_ref()?.data.as_ref()?.get(key)?.trim().to_owned()).filter(|it| !it.is_empty());
        let directory = get("directory").filter(|url| url.starts_with("https://")).ok_or(format!(
            "No ACME directory is named. An administrator can: \
             kubectl -n {NAMESPACE} create configmap {CONFIG_MAP} --from-literal=directory=https://..."
        ))?;
        Ok(Settings { directory, email: get("email"), ca: get("ca.crt") })
    }
}

impl Attempt {
    /// Takes in the outcome of an order that has ended.
    fn collect(&mut self, secret: &ObjectKey, about: &ObjectReference, events: &EventRecorder) {
        let Some(outcome) = self.running.as_mut().and_then(|(_, outcome)| outcome.try_recv().ok()) else { return };
        self.running = None;
        match outcome {
            Ok(()) => {
                events.normal(about, "CertificateIssued", format!("The Secret {secret} has a new certificate"));
                // The cache may not have it yet, and a CA's odd dates must not cause order after order.
                (self.not_before, self.backoff) = (Instant::now() + FIRST_BACKOFF, FIRST_BACKOFF);
            }
            Err(why) => {
                let minutes = self.backoff.as_secs() / 60;
                let message =
                    format!("No certificate for the Secret {secret}: {why:.700}. The next attempt is in {minutes} min");
                events.warning(about, "CertificateFailed", message);
                (self.not_before, self.backoff) = (Instant::now() + self.backoff, (self.backoff * 2).min(LAST_BACKOFF));
            }
        }
    }
}

/// A certificate is renewed after two thirds of its life. None if it is due, or is not the one that is wanted.
fn until_renewal(secret: &Secret, wanted: &str) -> Option<Duration> {
    let pair = secret.certificate().ok().filter(|_| secret.ordered.as_deref() == Some(wanted))?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pair.chain.0).ok()?;
    let validity = pem.parse_x509().ok()?.validity().clone();
    let (begins, ends) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    u64::try_from(ends - (ends - begins) / 3 - jiff::Timestamp::now().as_second()).ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::super::secrets::ORDERED;
    use super::*;

    #[test]
    fn a_certificate_is_due_after_two_thirds_of_its_life_or_when_its_hosts_change() {
        let year = i32::from(jiff::Zoned::now().year());
        for (begins, ends, wanted, is_due) in [(-1, 9, "a", false), (-9, 2, "a", true), (-1, 9, "a b", true)] {
            let (mut parameters, key) =
                (rcgen::CertificateParams::default(), rcgen::KeyPair::generate().expect("a key"));
            parameters.not_before = rcgen::date_time_ymd(year + begins, 1, 1);
            parameters.not_after = rcgen::date_time_ymd(year + ends, 1, 1);
            let pems = [parameters.self_signed(&key).expect("signed").pem(), key.serialize_pem()];
            let [chain, key] = pems.map(|pem| ByteString(pem.into_bytes()));
            let secret = json!({ "metadata": { "annotations": { ORDERED: "a" } }, "data": { "tls.crt": chain, "tls.key": key } });
            let secret: Secret = serde_json::from_value(secret).expect("a Secret");
            assert_eq!(until_renewal(&secret, wanted).is_none(), is_due, "{begins} {ends} {wanted}");
        }
    }
}
