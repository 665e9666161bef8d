//! Compares what is requested with what the Secrets have, and groups the Secrets by the record that
//! serves them. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_routing::meta::{Origin, Problem};

use super::record::{self, Record};
use super::renewal::Renewals;
use super::requests::Request;
use super::schedule::Target;
use super::settings::Server;
use super::time::Time;
use crate::network::gateway::secrets::{Leaf, ORDERED, Secret};

/// The problems of each object that requests certificates.
#[derive(Default)]
pub struct Problems(HashMap<Arc<Origin>, Vec<Problem>>);

impl Problems {
    pub fn of(&self, origin: &Origin) -> &[Problem] {
        self.0.get(origin).map_or(&[], Vec::as_slice)
    }

    pub fn add(&mut self, request: &Request<'_>, reason: &'static str, message: &str) {
        /// More would not be shown.
        const MAX_PROBLEMS: usize = 8;
        for (origin, _) in &request.askers {
            let problems = self.0.entry((*origin).clone()).or_default();
            problems.extend((problems.len() < MAX_PROBLEMS).then(|| Problem::new(reason, message)));
        }
    }

    pub fn fail(&mut self, secret: &ObjectKey, request: &Request<'_>, why: &str) {
        self.add(
            request,
            "CertificateFailed",
            &format!("No certificate for the Secret {secret}: {why}"),
        );
    }
}

/// A Secret that ACME may write.
pub struct Destination<'a> {
    pub key: &'a ObjectKey,
    pub request: &'a Request<'a>,
    secret: Option<&'a Secret>,
    /// Its certificate, if that is for the hosts that are wanted.
    pub leaf: Option<&'a Leaf>,
    pub due: Time,
}

impl Destination<'_> {
    pub fn target(&self, record: &Record, now: Time) -> Target {
        let pair = self
            .secret
            .filter(|_| self.leaf.is_some())
            .and_then(|secret| secret.certificate().ok());
        let has_kept = pair
            .zip(record.certificate.as_ref())
            .is_some_and(|(pair, kept)| pair.key.0 == kept.key.as_bytes());
        Target {
            is_due: self.due <= now,
            has_kept,
        }
    }
}

/// The destinations of each record, keyed by record name. A record without a destination is still
/// wanted.
pub type Needs<'a> = BTreeMap<String, Vec<Destination<'a>>>;

pub fn of<'a>(
    requests: &'a BTreeMap<&'a ObjectKey, Request<'a>>,
    secret: impl Fn(&ObjectKey) -> Option<&'a Secret>,
    (server, renewals): (&Result<Arc<Server>, String>, &Renewals),
    problems: &mut Problems,
    now: Time,
) -> Needs<'a> {
    let mut needs = Needs::new();
    for (key, request) in requests {
        if let Some((wildcard, why)) = request.denied.first_key_value() {
            problems.add(
                request,
                "CertificateFailed",
                &format!("No certificate is ordered for {wildcard}: {why}"),
            );
        }
        let directory = match server {
            _ if request.hosts.is_empty() => continue,
            Ok(server) => &server.directory,
            Err(why) => {
                problems.add(request, "CertificateFailed", why);
                continue;
            }
        };
        let destinations = needs
            .entry(record::name(&key.namespace, &request.describe(directory)))
            .or_default();
        let secret = secret(key);
        let is_current = |it: &&Secret| {
            it.ordered
                .as_ref()
                .is_some_and(|ordered| request.is_met_by(ordered, directory))
        };
        let leaf = secret
            .filter(is_current)
            .and_then(|secret| secret.certificate().ok()?.leaf());
        let due = leaf.map_or(0, |leaf| renewals.due(leaf));
        // No certificate is ordered for a Secret that is known not to take it.
        match secret {
            Some(secret) if secret.ordered.is_none() => {
                let why = format!(
                    "it was not made by ACME, and is not overwritten. Delete it, name another, or annotate it with \
                     {ORDERED}=replace"
                );
                problems.fail(key, request, &why);
            }
            Some(secret) if secret.is_immutable && due <= now => {
                problems.fail(key, request, "it is immutable. Delete it, or name another");
            }
            _ => destinations.push(Destination {
                key,
                request,
                secret,
                leaf,
                due,
            }),
        }
    }
    needs
}
