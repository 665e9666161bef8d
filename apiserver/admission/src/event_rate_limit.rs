//! EventRateLimit: token buckets limit how fast Events are written, for the whole server, or for
//! each namespace, user or source.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use apiserver_auth::authorization::aggregate;
use apiserver_auth::expiring::Expiring;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use keelson_process::TokenBucket;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::configuration::Configuration;

const VERSION: &str = "eventratelimit.admission.k8s.io/v1alpha1";
const DEFAULT_CACHE_SIZE: u32 = 4096;
/// A bucket is forgotten to make room for others, and hardly ever for its age.
const BUCKET_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

pub struct EventRateLimit {
    limiters: Vec<Limiter>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    limits: Vec<Limit>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Limit {
    r#type: Scope,
    qps: NonZeroU32,
    burst: NonZeroU32,
    #[serde(default)]
    cache_size: u32,
}

#[derive(Debug, Clone, Copy, Deserialize)]
enum Scope {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

impl Scope {
    fn key(self, attributes: &Attributes<'_>) -> String {
        match self {
            Scope::Server => String::new(),
            Scope::Namespace => attributes.namespace.to_owned(),
            Scope::User => attributes.user.name.clone(),
            Scope::SourceAndObject => {
                let (source, object) = (
                    attributes.object.sub("source"),
                    attributes.object.sub("involvedObject"),
                );
                let of_object = ["kind", "namespace", "name", "uid", "apiVersion"]
                    .map(|field| object.text(field));
                [
                    source.text("component"),
                    source.text("host"),
                    &of_object.concat(),
                ]
                .concat()
            }
        }
    }
}

struct Limiter {
    limit: Limit,
    /// The token buckets, keyed by a hash of the key, because the client chooses the key's length.
    buckets: Expiring<u64, Arc<Mutex<TokenBucket<Instant>>>>,
    hasher: RandomState,
}

impl Limiter {
    fn new(limit: Limit) -> Limiter {
        let capacity = if limit.cache_size == 0 {
            DEFAULT_CACHE_SIZE
        } else {
            limit.cache_size
        };
        Limiter {
            limit,
            buckets: Expiring::new(capacity as usize),
            hasher: RandomState::new(),
        }
    }

    fn take_token(&self, key: &str) -> bool {
        let key = self.hasher.hash_one(key);
        let bucket = self.buckets.get(&key).unwrap_or_else(|| {
            let full = Arc::<Mutex<_>>::default();
            self.buckets.insert(key, full.clone(), BUCKET_LIFETIME);
            full
        });
        bucket.lock().take(
            self.limit.burst.get(),
            Duration::from_secs(1) / self.limit.qps.get(),
            Instant::now(),
        )
    }
}

impl EventRateLimit {
    pub(super) fn new(configuration: Option<&Configuration>) -> Result<EventRateLimit, String> {
        let configuration =
            configuration.ok_or("the plugin needs a configuration with its limits")?;
        let Settings { limits } = configuration.parse_versioned(&[VERSION], "Configuration")?;
        if limits.is_empty() {
            return Err("limits: must not be empty".to_owned());
        }
        Ok(EventRateLimit {
            limiters: limits.into_iter().map(Limiter::new).collect(),
        })
    }
}

#[async_trait]
impl Plugin for EventRateLimit {
    fn name(&self) -> &'static str {
        "EventRateLimit"
    }

    /// Events of `events.k8s.io` arrive here as those of the core group.
    fn handles(&self, operation: Operation, kind: &Kind, _subresource: &str) -> bool {
        kind.group.is_empty()
            && kind.resource == "events"
            && matches!(operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        if attributes.dry_run {
            return Ok(());
        }
        // As upstream, every limiter is charged, also where another one refuses.
        let mut reached = Vec::new();
        for limiter in &self.limiters {
            let (scope, key) = (limiter.limit.r#type, limiter.limit.r#type.key(attributes));
            if !limiter.take_token(&key) {
                reached.push(format!("limit reached on type {scope:?} for key {key}"));
            }
        }
        match aggregate(&reached) {
            Some(why) => Err(StatusError::too_many_requests(
                format!("Too many requests: {why}"),
                0,
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_key_has_its_burst_and_then_its_rate() {
        let limit = serde_json::json!({"type": "User", "qps": 2, "burst": 3});
        let limiter = Limiter::new(serde_json::from_value(limit).expect("a limit"));
        let taken = |key| (0..10).filter(|_| limiter.take_token(key)).count();
        assert_eq!((taken("a"), taken("b"), taken("a")), (3, 3, 0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(taken("a"), 2);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(taken("a"), 3);
    }
}
