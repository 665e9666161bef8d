//! Service-account tokens: JWTs that this cluster signed, for accounts (and pods) that still exist.
//!
//! A token's signature is checked once and remembered; whether its account and the pod it is bound
//! to still exist, with the same uid and not deleted more than a minute ago, is asked of the watch
//! cache for every request. The cache may be some milliseconds behind: a token outlives its pod by
//! as much (upstream's informers lag alike), but before one is refused the store is asked, because
//! what it is bound to may just have been made.

mod bound;
pub(super) mod key_files;
pub(super) mod public_keys;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use apiserver_cache::Cache;
use apiserver_registry::Registry;
use apiserver_registry::user::User;
use apiserver_storage::Store;
use bound::{BoundObject, LEEWAY, Requirement};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, Validation};
use key_files::KeyFiles;
use parking_lot::RwLock;
use public_keys::Key;
use serde::Deserialize;
use serde_json::{Value, json};

use super::legacy::LegacyClaims;
use super::requester::Requester;
use super::{Error, legacy};

/// How many verified tokens are cached. The cache is cleared when it is full.
const TOKEN_CACHE_CAPACITY: usize = 4096;
/// A pod's token has about 1,200 bytes. One that many audiences make longer than this is verified
/// each time.
const MAX_CACHED_TOKEN_BYTES: usize = 4096;
const USER_PREFIX: &str = User::SERVICE_ACCOUNT;

/// Verifies service account tokens: their signature, expiry and audience, and the objects that they
/// are bound to.
pub struct Verifier {
    keys: KeyFiles<Keys>,
    issuer: String,
    audiences: Vec<String>,
}

/// The public keys, and a cache of the tokens that they verified. Retiring a key replaces both,
/// which empties the cache.
struct Keys {
    all: Vec<Key>,
    token_cache: RwLock<HashMap<String, Arc<VerifiedToken>>>,
}

/// A token with a valid signature. Its expiry and bound objects are still checked for each request.
struct VerifiedToken {
    user: Arc<User>,
    claims: Claims,
    bound: Vec<BoundObject>,
}

/// The JWT claims of a service account token.
#[derive(Debug, Deserialize)]
struct Claims {
    sub: String,
    /// The audiences for which the token is valid.
    aud: Audiences,
    #[serde(default)]
    jti: Option<String>,
    exp: u64,
    #[serde(default)]
    iat: u64,
    #[serde(rename = "kubernetes.io")]
    private: KubernetesClaims,
    #[serde(default, rename = "keelson.dev")]
    requester: Option<Requester>,
    /// The Secret in which a legacy token lives.
    #[serde(skip)]
    home: Option<String>,
}

/// The `aud` claim, which is a string or a list of strings (RFC 7519, section 4.1.3).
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

/// The `kubernetes.io` claim, which names the token's ServiceAccount and the objects that it is
/// bound to.
#[derive(Debug, Deserialize)]
struct KubernetesClaims {
    namespace: String,
    serviceaccount: Reference,
    #[serde(default)]
    pod: Option<Reference>,
    #[serde(default)]
    secret: Option<Reference>,
    #[serde(default)]
    node: Option<Reference>,
}

/// The name and UID of an object in a token's claims.
#[derive(Debug, Deserialize)]
struct Reference {
    name: String,
    #[serde(default)]
    uid: String,
}

impl Verifier {
    /// Loads the keys of the `--service-account-key-file`s. Of a private key, the public half is
    /// used. Later changes to the files take effect within a second.
    pub fn load(
        paths: &[PathBuf],
        issuer: String,
        audiences: Vec<String>,
    ) -> Result<Verifier, Error> {
        Ok(Verifier {
            keys: KeyFiles::load(paths, Keys::parse)?,
            issuer,
            audiences,
        })
    }

    /// Returns the service account's user if the token is valid for this API server.
    pub async fn authenticate(
        &self,
        token: &str,
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<Arc<User>> {
        let verified = self
            .validate(token, &self.audiences, registry, cache, store)
            .await?;
        Some(verified.user.clone())
    }

    /// Returns a token's user and the `audiences` for which it is valid, or `None` if it is valid
    /// for none of them.
    pub async fn review(
        &self,
        token: &str,
        audiences: &[String],
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<(Arc<User>, Vec<String>)> {
        let verified = self
            .validate(token, audiences, registry, cache, store)
            .await?;
        let meant = audiences
            .iter()
            .filter(|audience| verified.claims.aud.contains(audience));
        Some((verified.user.clone(), meant.cloned().collect()))
    }

    /// Returns the public keys as a JSON Web Key Set, for services that verify tokens themselves.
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

    /// Returns the signing algorithms of the current keys, without duplicates.
    pub fn algorithms(&self) -> Vec<Algorithm> {
        let mut algorithms: Vec<Algorithm> = Vec::new();
        for first in self
            .keys
            .current()
            .all
            .iter()
            .filter_map(|key| key.algorithms.first())
        {
            if !algorithms.contains(first) {
                algorithms.push(*first);
            }
        }
        algorithms
    }

    /// Checks a token's signature, validity period and audience, and that its bound objects still
    /// exist.
    async fn validate(
        &self,
        token: &str,
        audiences: &[String],
        registry: &Registry,
        cache: &Cache,
        store: &Store,
    ) -> Option<Arc<VerifiedToken>> {
        let now = now();
        let verified = self.verify_cached(token, now)?;
        let namespace = &verified.claims.private.namespace;
        let are_objects_valid = || {
            verified
                .bound
                .iter()
                .all(|object| object.upholds(token, namespace, now, registry, cache))
        };
        let valid = verified.claims.exp > now
            && verified.claims.iat <= now + LEEWAY
            && audiences
                .iter()
                .any(|audience| verified.claims.aud.contains(audience))
            && (are_objects_valid()
                || (cache.caught_up(store).await.is_ok() && are_objects_valid()));
        valid.then_some(verified)
    }

    /// Returns the token from the cache, or verifies its signature and caches it. Returns `None` if
    /// it does not verify.
    fn verify_cached(&self, token: &str, now: u64) -> Option<Arc<VerifiedToken>> {
        let mut keys = self.keys.recent(now);
        let known = keys.token_cache.read().get(token).cloned();
        if known.is_some() {
            return known;
        }
        let key_id = jsonwebtoken::decode_header(token)
            .ok()?
            .kid
            .filter(|id| !id.is_empty());
        // Another server may already sign with a key that was added to the file within the last
        // second.
        if key_id
            .as_ref()
            .is_some_and(|id| keys.all.iter().all(|key| key.id != *id))
        {
            keys = self.keys.current();
        }
        let named = keys
            .all
            .iter()
            .filter(|key| key_id.as_ref().is_none_or(|id| *id == key.id));
        let verified = Arc::new(self.verify(token, named)?);
        if token.len() > MAX_CACHED_TOKEN_BYTES {
            return Some(verified);
        }
        let mut token_cache = keys.token_cache.write();
        if token_cache.len() >= TOKEN_CACHE_CAPACITY {
            token_cache.clear();
        }
        token_cache.insert(token.to_owned(), verified.clone());
        Some(verified)
    }

    /// Verifies the token's signature and issuer with each key in turn, as a bound or a legacy
    /// token, and builds its user.
    fn verify<'k>(
        &self,
        token: &str,
        keys: impl Iterator<Item = &'k Key>,
    ) -> Option<VerifiedToken> {
        for key in keys {
            let mut validation = Validation::new(*key.algorithms.first()?);
            validation.algorithms = key.algorithms.clone();
            validation.set_issuer(&[&self.issuer]);
            validation.set_required_spec_claims(&["iss", "exp"]);
            // The audience is checked for each use, because a cached token may be reviewed for
            // different ones.
            validation.validate_aud = false;
            validation.validate_nbf = true;
            let bound = jsonwebtoken::decode::<Claims>(token, &key.key, &validation)
                .ok()
                .map(|data| data.claims);
            let Some(claims) = bound.or_else(|| self.legacy(token, key, validation)) else {
                continue;
            };
            let private = &claims.private;
            if claims.sub
                != format!(
                    "{USER_PREFIX}{}:{}",
                    private.namespace, private.serviceaccount.name
                )
            {
                return None;
            }
            return Some(VerifiedToken {
                user: Arc::new(user_of(&claims)),
                bound: bound_objects(&claims),
                claims,
            });
        }
        None
    }

    /// Verifies a legacy token, and converts its claims to the current form, with this server's
    /// audiences and no expiry.
    fn legacy(&self, token: &str, key: &Key, mut validation: Validation) -> Option<Claims> {
        validation.set_issuer(&[legacy::ISSUER]);
        validation.set_required_spec_claims(&["iss"]);
        let legacy_claims = jsonwebtoken::decode::<LegacyClaims>(token, &key.key, &validation)
            .ok()?
            .claims;
        let serviceaccount = Reference {
            name: legacy_claims.account,
            uid: legacy_claims.account_uid,
        };
        Some(Claims {
            sub: legacy_claims.sub,
            aud: Audiences::Several(self.audiences.clone()),
            jti: None,
            exp: u64::MAX,
            iat: 0,
            private: KubernetesClaims {
                namespace: legacy_claims.namespace,
                serviceaccount,
                pod: None,
                secret: None,
                node: None,
            },
            requester: None,
            home: Some(legacy_claims.secret),
        })
    }
}

impl Keys {
    fn parse(paths: &[PathBuf], texts: &[String]) -> Result<Keys, Error> {
        let mut all = Vec::new();
        for (path, text) in paths.iter().zip(texts) {
            all.extend(public_keys::parse(text).map_err(|error| Error::Key(path.clone(), error))?);
        }
        Ok(Keys {
            all,
            token_cache: RwLock::default(),
        })
    }
}

/// Builds a token's user, with the service account groups, and with its ID, pod and node as extras.
fn user_of(claims: &Claims) -> User {
    let private = &claims.private;
    let mut extra = BTreeMap::new();
    let mut add = |name: &str, value: &str| {
        if !value.is_empty() {
            extra.insert(
                format!("authentication.kubernetes.io/{name}"),
                vec![value.to_owned()],
            );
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
    extra.extend(claims.requester.iter().flat_map(Requester::extras));
    let mut groups = User::service_account_groups(&private.namespace);
    groups.push(User::AUTHENTICATED.to_owned());
    User {
        name: claims.sub.clone(),
        uid: private.serviceaccount.uid.clone(),
        groups,
        extra,
    }
}

/// Lists the objects that must exist for the token to be valid: its ServiceAccount, and any pod,
/// Secret or node that it is bound to.
fn bound_objects(claims: &Claims) -> Vec<BoundObject> {
    let private = &claims.private;
    // A legacy token ends as soon as its account is being deleted.
    let grace = claims.home.is_none().then_some(LEEWAY);
    let references = [
        ("serviceaccounts", Some(&private.serviceaccount)),
        ("pods", private.pod.as_ref()),
        ("secrets", private.secret.as_ref()),
        // A pod's token names its node for information only, and is not bound to it.
        (
            "nodes",
            private.node.as_ref().filter(|_| private.pod.is_none()),
        ),
    ];
    let mut objects = Vec::new();
    for (resource, reference) in references {
        let Some(Reference { name, uid }) = reference else {
            continue;
        };
        objects.push(BoundObject::new(
            resource,
            name,
            Requirement::Uid {
                uid: uid.clone(),
                grace,
            },
        ));
    }
    objects.extend(
        claims
            .home
            .as_ref()
            .map(|secret| BoundObject::new("secrets", secret, Requirement::HoldsToken)),
    );
    objects
}

/// Returns the Unix time in seconds.
fn now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_secs())
}
