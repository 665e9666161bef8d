//! When a certificate is renewed: in the window that the server suggests (RFC 9773), or else after
//! two thirds of its life.
//!
//! Nothing of this is stored. A new leader asks again, and picks the same moment in the same
//! window.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use keelson_client::ObjectKey;
use keelson_process::BoxError;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::task::JoinHandle;

use super::failure;
use super::http::Http;
use super::schedule::in_turns;
use super::settings::Server;
use super::time::{self, DAY, HOUR, MINUTE, Time};
use crate::network::gateway::secrets::Leaf;

/// Between two queries about a certificate, unless the server says otherwise.
const INTERVAL: Time = 6 * HOUR;
const INTERVAL_AFTER_ERROR: Time = HOUR;
const BATCH: usize = 64;
/// However fast a tenant replaces its certificates, the server gets ten queries a second.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Advice {
    renew_at: Option<Time>,
    ask_at: Time,
}

/// What the server has said, by the IDs of certificates.
#[derive(Default)]
pub struct Renewals {
    known: Arc<Mutex<HashMap<Arc<str>, Advice>>>,
    asking: Option<JoinHandle<()>>,
}

impl Drop for Renewals {
    fn drop(&mut self) {
        self.asking.iter().for_each(JoinHandle::abort);
    }
}

impl Renewals {
    pub fn due(&self, leaf: &Leaf) -> Time {
        let life = leaf.ends - leaf.begins;
        // No window, and no wait for one, lets a certificate expire.
        let latest = leaf.ends - life / 10;
        match leaf
            .id
            .as_ref()
            .map(|id| self.known.lock().get(id).copied())
        {
            Some(None) => latest,
            Some(Some(Advice {
                renew_at: Some(time),
                ..
            })) => time.min(latest),
            _ => leaf.ends - life / 3,
        }
    }

    /// The ID by which an order says that it replaces the certificate, if the server knows it.
    pub fn replaces(&self, leaf: &Leaf) -> Option<Arc<str>> {
        leaf.id.clone().filter(|id| {
            self.known
                .lock()
                .get(id)
                .is_some_and(|advice| advice.renew_at.is_some())
        })
    }

    /// Asks about some of the certificates in use, and calls `wake` afterwards. Returns when the
    /// next one is to be asked about.
    pub fn refresh(
        &mut self,
        in_use: Vec<(&ObjectKey, Arc<str>)>,
        server: &Arc<Server>,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> Option<Time> {
        let (now, mut known) = (time::now(), self.known.lock());
        *known = in_use
            .iter()
            .filter_map(|(_, id)| Some((id.clone(), *known.get(id)?)))
            .collect();
        let next = known
            .values()
            .map(|advice| advice.ask_at)
            .filter(|time| *time > now)
            .min();
        let due: Vec<_> = in_use
            .into_iter()
            .filter(|(_, id)| known.get(id).is_none_or(|it| it.ask_at <= now))
            .collect();
        if due.is_empty() {
            return next;
        }
        if self.asking.as_ref().is_none_or(JoinHandle::is_finished) {
            let batch = in_turns(due, |(secret, _)| &secret.namespace)
                .into_iter()
                .take(BATCH)
                .map(|(_, id)| id);
            let (batch, known, server) = (
                batch.collect::<Vec<_>>(),
                self.known.clone(),
                server.clone(),
            );
            self.asking = Some(keelson_process::spawn(async move {
                ask_all(&batch, &server, &known).await;
                wake();
            }));
        }
        // The round that the task wakes may come before the task has ended.
        Some(now + 5)
    }
}

async fn ask_all(batch: &[Arc<str>], server: &Server, known: &Mutex<HashMap<Arc<str>, Advice>>) {
    let note = |id: &Arc<str>, renew_at: Option<Time>, ask_at: Time| {
        let (mut known, now) = (known.lock(), time::now());
        // An error does not take back a window.
        let renew_at = renew_at.or(known.get(id).and_then(|before| before.renew_at));
        known.insert(
            id.clone(),
            Advice {
                renew_at,
                ask_at: ask_at.clamp(now + MINUTE, now + DAY),
            },
        );
    };
    let mut rest = batch;
    let outcome: Result<(), BoxError> = async {
        let http = Http::new(server.ca.as_deref())?;
        let directory = get(&http, &server.directory).await?;
        let Some(base) = directory["renewalInfo"].as_str() else {
            return Ok(());
        };
        while let [id, others @ ..] = rest {
            let renew_at = match get(&http, &format!("{}/{id}", base.trim_end_matches('/'))).await {
                Ok(information) => moment(&information, id),
                Err(error) if concerns_all(&error) => return Err(error),
                Err(_) => None,
            };
            note(
                id,
                renew_at,
                http.retry_after().unwrap_or(time::now() + INTERVAL),
            );
            rest = others;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
    .await;
    let mut ask_at = time::now() + INTERVAL;
    if let Err(error) = outcome {
        tracing::warn!(
            error = failure::describe(&error, &[]),
            "cannot get renewal information from the ACME server"
        );
        let retry_after = failure::rejection(&error).and_then(|rejection| rejection.retry_after);
        ask_at = retry_after.unwrap_or(time::now() + INTERVAL_AFTER_ERROR);
    }
    rest.iter().for_each(|id| note(id, None, ask_at));
}

/// A tenant can put any certificate into its Secret, so an error about one must not cost the others
/// their turn.
fn concerns_all(error: &BoxError) -> bool {
    failure::rejection(error)
        .is_none_or(|rejection| matches!(rejection.status.as_u16(), 429 | 502..=504))
}

/// Null if it is not JSON.
async fn get(http: &Http, url: &str) -> Result<Value, BoxError> {
    let response = http.send_to_acme(http.client.get(url).build()?).await?;
    Ok(serde_json::from_slice(response.body()).unwrap_or_default())
}

/// Certificates are spread evenly over the window. None if that is not valid.
fn moment(information: &Value, id: &str) -> Option<Time> {
    let time = |name| {
        Some(
            information["suggestedWindow"][name]
                .as_str()?
                .parse::<jiff::Timestamp>()
                .ok()?
                .as_second(),
        )
    };
    let (start, end) = (time("start")?, time("end")?);
    let share = Time::from(Sha256::digest(id)[0]);
    (start < end).then(|| start + (end - start) * share / 256)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_certificate_is_due_in_its_window_or_after_two_thirds_of_its_life() {
        let (renewals, leaf) = (
            Renewals::default(),
            Leaf {
                begins: 0,
                ends: 900,
                id: Some("a.b".into()),
            },
        );
        assert_eq!(
            (
                renewals.due(&leaf),
                renewals.due(&Leaf { id: None, ..leaf })
            ),
            (810, 600)
        );
        let window = |start, end| json!({ "suggestedWindow": { "start": time::text(start), "end": time::text(end) } });
        for (information, due) in [
            (window(100, 200), 100..200),
            (window(700, 800), 700..800),
            (window(5000, 6000), 810..811),
            (window(200, 100), 600..601),
            (json!({ "suggestedWindow": "soon" }), 600..601),
        ] {
            renewals.known.lock().insert(
                "a.b".into(),
                Advice {
                    renew_at: moment(&information, "a.b"),
                    ask_at: 0,
                },
            );
            assert!(due.contains(&renewals.due(&leaf)), "{information}");
        }
    }
}
