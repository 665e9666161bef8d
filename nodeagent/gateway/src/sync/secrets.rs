//! What the controller publishes: its state, and copies of the Secrets that are in use.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use keelson_client::ObjectKey;
use keelson_client::informer::Snapshot;
use keelson_routing::meta::{Meta, annotation};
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
    state: Option<Arc<State>>,
}

impl From<Secret> for Published {
    fn from(Secret { metadata, data, .. }: Secret) -> Published {
        let get = |key: &str| data.as_ref()?.get(key).map(|value| value.0.as_slice());
        let source = annotation(&metadata, SOURCE).and_then(|source| source.split_once('/'));
        let pair = get("tls.crt").zip(get("tls.key"));
        let meta = Meta::from(&metadata);
        Published {
            source: source.map(|(namespace, name)| ObjectKey::new(namespace, name)),
            // The controller has checked it, and tells its owner what is wrong.
            certificate: pair.and_then(|(chain, key)| certificate::load(chain, key).ok()).map(Arc::new),
            users: get("auth").map(|file| Arc::new(Users::new(file))),
            state: get(STATE_KEY)
                .filter(|_| *meta.key.name == *STATE_SECRET)
                .and_then(|it| serde_json::from_slice(it).ok()),
            meta,
        }
    }
}

/// Puts certificates, users and challenges in force, and returns the state.
pub fn apply(published: &Snapshot<Published>, server: &Server) -> Option<Arc<State>> {
    let (mut secrets, mut state) = (Secrets::default(), None);
    for one in published.values() {
        secrets.certificates.extend(one.source.clone().zip(one.certificate.clone()));
        secrets.users.extend(one.source.clone().zip(one.users.clone()));
        state = state.or(one.state.clone());
    }
    secrets.challenges = state.as_ref().map(|state| state.challenges.clone()).unwrap_or_default();
    server.secrets.store(Arc::new(secrets));
    state
}
