//! What the controller publishes: its state, and copies of the Secrets that are in use.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::ObjectKey;
use keelson_client::informer::Snapshot;
use keelson_host_claims::reservations::{self, Reservations};
use keelson_routing::backend_tls::CaSource;
use keelson_routing::meta::{Meta, annotation};
use keelson_routing::middleware::Authority;
use keelson_routing::published::{SOURCE, STATE_KEY, STATE_SECRET, State};
use keelson_routing::{cached, certificate};
use rustls::sign::CertifiedKey;
use serde::Deserialize;

use crate::serve::passwords::Users;
use crate::serve::{Secrets, Server};

cached!(Published);

#[derive(Deserialize)]
#[serde(from = "Secret")]
pub struct Published {
    meta: Meta,
    source: Option<ObjectKey>,
    certificate: Option<Arc<CertifiedKey>>,
    users: Option<Arc<Users>>,
    authority: Option<Arc<Authority>>,
    decided: Option<Arc<Decided>>,
}

/// What the controller has decided.
#[derive(PartialEq)]
pub struct Decided {
    pub state: State,
    pub reservations: Reservations,
}

impl From<Secret> for Published {
    fn from(Secret { metadata, data, .. }: Secret) -> Published {
        let get = |key: &str| data.as_ref()?.get(key).map(|value| value.0.as_slice());
        let source = annotation(&metadata, SOURCE).and_then(|source| source.split_once('/'));
        let pair = get("tls.crt").zip(get("tls.key"));
        let meta = Meta::from(&metadata);
        let state: Option<State> = get(STATE_KEY)
            .filter(|_| *meta.key.name == *STATE_SECRET)
            .and_then(|it| serde_json::from_slice(it).ok());
        let reservations = get(reservations::KEY).and_then(|it| serde_json::from_slice(it).ok());
        Published {
            source: source.map(|(namespace, name)| ObjectKey::new(namespace, name)),
            // The controller has checked it, and tells its owner what is wrong.
            certificate: pair
                .and_then(|(chain, key)| certificate::load(chain, key).ok())
                .map(Arc::new),
            users: get("auth").map(|file| Arc::new(Users::new(file))),
            authority: get("ca.crt")
                .and_then(|all| {
                    Authority::load(all, get("ca.crl").filter(|it| !it.is_empty())).ok()
                })
                .map(Arc::new),
            decided: state.map(|state| {
                Arc::new(Decided {
                    state,
                    reservations: reservations.unwrap_or_default(),
                })
            }),
            meta,
        }
    }
}

/// Puts certificates, users, CAs and challenges in force, and returns what else the controller has
/// decided.
pub fn apply(published: &Snapshot<Published>, server: &Server) -> Option<Arc<Decided>> {
    let (mut secrets, mut decided) = (Secrets::default(), None);
    for one in published.values() {
        secrets
            .certificates
            .extend(one.source.clone().zip(one.certificate.clone()));
        secrets
            .users
            .extend(one.source.clone().zip(one.users.clone()));
        secrets
            .authorities
            .extend(one.source.clone().zip(one.authority.clone()));
        decided = decided.or(one.decided.clone());
    }
    secrets.challenges = decided
        .as_ref()
        .map(|it| it.state.challenges.clone())
        .unwrap_or_default();
    let secrets = Arc::new(secrets);
    let before = server.secrets.swap(secrets.clone());
    // A backend's certificate is checked only when a connection is opened.
    for (_, backend) in server.routes.load().backends.values().flatten() {
        let has_changed = |source: &CaSource| {
            let [old, new] = [&before, &secrets]
                .map(|it| it.authorities.get(&source.published()).map(Arc::as_ptr));
            old != new
        };
        if backend
            .validation()
            .is_some_and(|validation| validation.authorities.iter().any(has_changed))
        {
            backend.reconnect();
        }
    }
    decided
}
