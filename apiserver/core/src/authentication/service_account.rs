//! Service-account tokens: JWTs that this cluster signed, for accounts (and pods) that still exist.
//!
//! A token's signature is checked once and remembered; whether its account and the pod it is bound to still
//! exist, with the same uid and not deleted more than a minute ago, is asked of the watch cache for every request. The cache may be some milliseconds behind:
//! a token outlives its pod by as much (upstream's informers lag alike), but before one is refused the store is
//! asked, because what it is bound to may just have been made.

mod bound;
pub(super) mod key_files;
pub(super) mod public_keys;

use std::{
    collections::{BTreeMap, HashMap},
    path::PathBuf,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use jsonwebtoken::{Algorithm, Validation, jwk::Jwk};
use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Error, User,
    legacy::{self, LegacyClaims},
};
use crate::{cache::Cache, registry::Registry, storage::Store};
use bound::{BoundObject, LEEWAY, Requirement};
use key_files::KeyFiles;
use public_keys::Key;

/// Verified tokens that are remembered.
const REMEMBERED: usize = 4096;
const PREFIX: &str = User::SERVICE_ACCOUNT;

pub struct Verifier {
    keys: KeyFiles<Keys>,
    issuer: String,
    audiences: Vec<String>,
}

/// Tokens are remembered with the keys that verified them, so they are forgotten when a key is retired.
struct Keys {
    all: Vec<Key>,
    remembered: RwLock<HashMap<String, Arc<Verified>>>,
}

struct Verified {
    user: Arc<User>,
    claims: Claims,
    bound: Vec<BoundObject>,
}

#[derive(Debug, Deserialize)]
struct Claims {
    sub: String,
    /// Who the token may be shown to.
    aud: Audiences,
    #[serde(default)]
    jti: Option<String>,
    exp: u64,
    #[serde(default)]
    iat: u64,
    #[serde(rename = "kubernetes.io")]
    private: Private,
    /// The Secret in which a legacy token lives.
    #[serde(skip)]
    home: Option<String>,
}

/// One may stand alone (RFC 7519, section 4.1.3).
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Audiences {
    One(String),
    Several(Vec<String>),
}

impl Audiences {
    fn contains(&self, audience: &String) -> bool {
        match self {
            Audiences::One(own) => own == audience,
            Audiences::Several(all) => all.contains(audience),
        }
    }
}

#[derive(Debug, Deserialize)]
struct Private {
    namespace: String,
    serviceaccount: Reference,
    #[serde(default)]
    pod: Option<Reference>,
    #[serde(default)]
    secret: Option<Reference>,
    #[serde(default)]
    node: Option<Reference>,
}

#[derive(Debug, Deserialize)]
struct Reference {
    name: String,
    #[serde(default)]
    uid: String,
}

impl Verifier {
    /// Reads `--service-account-key-file`s, each with one or more keys: public ones, or private ones whose public half is meant.
    /// Later changes of the files count within a second.
    pub fn load(paths: &[PathBuf], issuer: String, audiences: Vec<String>) -> Result<Verifier, Error> {
        Ok(Verifier { keys: KeyFiles::load(paths, Keys::parse)?, issuer, audiences })
    }

    pub async fn authenticate(
        &self,
        token: &str,
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<Arc<User>> {
        let verified = self.valid(token, &self.audiences, registry, cache, store).await?;
        Some(verified.user.clone())
    }

    /// The user of a token that was shown to one of the audiences, and those of them that it is meant for.
    pub async fn review(
        &self,
        token: &str,
        audiences: &[String],
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<(Arc<User>, Vec<String>)> {
        let verified = self.valid(token, audiences, registry, cache, store).await?;
        let meant = audiences.iter().filter(|audience| verified.claims.aud.contains(audience));
        Some((verified.user.clone(), meant.cloned().collect()))
    }

    /// The public keys as a JSON Web Key Set, for those who check tokens themselves.
    pub fn key_set(&self) -> Value {
        let keys = self.keys.current();
        let keys = keys.all.iter().filter_map(|key| {
            let jwk = Jwk::from_decoding_key(&key.key, key.algorithms.first().copied()).ok()?;
            let mut jwk = serde_json::to_value(jwk).ok()?;
            jwk["use"] = "sig".into();
            jwk["kid"] = key.id.as_str().into();
            Some(jwk)
        });
        json!({ "keys": keys.collect::<Vec<_>>() })
    }

    /// What tokens may be signed with, as their headers say it.
    pub fn algorithms(&self) -> Vec<Algorithm> {
        let mut algorithms: Vec<Algorithm> = Vec::new();
        for first in self.keys.current().all.iter().filter_map(|key| key.algorithms.first()) {
            if !algorithms.contains(first) {
                algorithms.push(*first);
            }
        }
        algorithms
    }

    async fn valid(
        &self,
        token: &str,
        audiences: &[String],
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<Arc<Verified>> {
        let now = now();
        let verified = self.verified(token, now)?;
        let namespace = &verified.claims.private.namespace;
        let stands = || verified.bound.iter().all(|object| object.upholds(token, namespace, now, registry, cache));
        let valid = verified.claims.exp > now
            && verified.claims.iat <= now + LEEWAY
            && audiences.iter().any(|audience| verified.claims.aud.contains(audience))
            && (stands() || (cache.caught_up(store).await.is_ok() && stands()));
        valid.then_some(verified)
    }

    /// What a token with a good signature says.
    fn verified(&self, token: &str, now: u64) -> Option<Arc<Verified>> {
        let mut keys = self.keys.recent(now);
        let known = keys.remembered.read().get(token).cloned();
        if known.is_some() {
            return known;
        }
        let key_id = jsonwebtoken::decode_header(token).ok()?.kid.filter(|id| !id.is_empty());
        // Another server may sign with a key already that came into the file within this second.
        if key_id.as_ref().is_some_and(|id| keys.all.iter().all(|key| key.id != *id)) {
            keys = self.keys.current();
        }
        let named = keys.all.iter().filter(|key| key_id.as_ref().is_none_or(|id| *id == key.id));
        let verified = Arc::new(self.verify(token, named)?);
        let mut remembered = keys.remembered.write();
        if remembered.len() >= REMEMBERED {
            remembered.clear();
        }
        remembered.insert(token.to_owned(), verified.clone());
        Some(verified)
    }

    fn verify<'k>(&self, token: &str, keys: impl Iterator<Item = &'k Key>) -> Option<Verified> {
        for key in keys {
            let mut validation = Validation::new(*key.algorithms.first()?);
            validation.algorithms = key.algorithms.clone();
            validation.set_issuer(&[&self.issuer]);
            validation.set_required_spec_claims(&["iss", "exp"]);
            // Who asks may be another audience each time.
            validation.validate_aud = false;
            validation.validate_nbf = true;
            let bound = jsonwebtoken::decode::<Claims>(token, &key.key, &validation).ok().map(|data| data.claims);
            let Some(claims) = bound.or_else(|| self.legacy(token, key, validation)) else { continue };
            let private = &claims.private;
            if claims.sub != format!("{PREFIX}{}:{}", private.namespace, private.serviceaccount.name) {
                return None;
            }
            return Some(Verified { user: Arc::new(user_of(&claims)), bound: bound_objects(&claims), claims });
        }
        None
    }

    /// What a legacy token says, in today's words.
    fn legacy(&self, token: &str, key: &Key, mut validation: Validation) -> Option<Claims> {
        validation.set_issuer(&[legacy::ISSUER]);
        validation.set_required_spec_claims(&["iss"]);
        let said = jsonwebtoken::decode::<LegacyClaims>(token, &key.key, &validation).ok()?.claims;
        let serviceaccount = Reference { name: said.account, uid: said.account_uid };
        Some(Claims {
            sub: said.sub,
            aud: Audiences::Several(self.audiences.clone()),
            jti: None,
            exp: u64::MAX,
            iat: 0,
            private: Private { namespace: said.namespace, serviceaccount, pod: None, secret: None, node: None },
            home: Some(said.secret),
        })
    }
}

impl Keys {
    fn parse(paths: &[PathBuf], texts: &[String]) -> Result<Keys, Error> {
        let mut all = Vec::new();
        for (path, text) in paths.iter().zip(texts) {
            all.extend(public_keys::parse(text).map_err(|error| Error::Key(path.clone(), error))?);
        }
        Ok(Keys { all, remembered: RwLock::default() })
    }
}

fn user_of(claims: &Claims) -> User {
    let private = &claims.private;
    let mut extra = BTreeMap::new();
    let mut add = |name: &str, value: &str| {
        if !value.is_empty() {
            extra.insert(format!("authentication.kubernetes.io/{name}"), vec![value.to_owned()]);
        }
    };
    if let Some(id) = &claims.jti {
        add("credential-id", &format!("JTI={id}"));
    }
    for (name, reference) in [("pod", &private.pod), ("node", &private.node)] {
        if let Some(reference) = reference {
            add(&format!("{name}-name"), &reference.name);
            add(&format!("{name}-uid"), &reference.uid);
        }
    }
    let mut groups = User::service_account_groups(&private.namespace);
    groups.push(User::AUTHENTICATED.to_owned());
    User { name: claims.sub.clone(), uid: private.serviceaccount.uid.clone(), groups, extra }
}

fn bound_objects(claims: &Claims) -> Vec<BoundObject> {
    let private = &claims.private;
    // A legacy token ends as soon as its account is being deleted.
    let grace = claims.home.is_none().then_some(LEEWAY);
    let references = [
        ("serviceaccounts", Some(&private.serviceaccount)),
        ("pods", private.pod.as_ref()),
        ("secrets", private.secret.as_ref()),
        // A pod's token only tells of its node.
        ("nodes", private.node.as_ref().filter(|_| private.pod.is_none())),
    ];
    let mut objects = Vec::new();
    for (resource, reference) in references {
        let Some(Reference { name, uid }) = reference else { continue };
        objects.push(BoundObject::new(resource, name, Requirement::Uid { uid: uid.clone(), grace }));
    }
    objects.extend(claims.home.as_ref().map(|secret| BoundObject::new("secrets", secret, Requirement::HoldsToken)));
    objects
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
}
