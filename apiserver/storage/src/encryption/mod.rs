//! Encryption at rest: upstream's EncryptionConfiguration, and its stored formats byte for byte.
//!
//! [`configuration`] reads the file, [`rules`] finds the [`providers`] of a store key, and
//! [`ciphers`] and [`kms`] do the work. Only [`Store`](crate::Store) calls this module, so
//! everything above it sees plain values.

pub mod agreement;
pub mod check;
mod ciphers;
mod configuration;
mod error;
pub mod flags;
mod kms;
mod providers;
mod rules;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use configuration::Configuration;
pub use error::Error;
use keelson_process::Process;
use keelson_process::health::HealthCheck;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
pub(crate) use providers::ENCRYPTED;
pub(crate) use rules::Rules;
pub use rules::StoredResource;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The rules that are in force. Without a configuration there are none.
#[derive(Clone, Default)]
pub struct Encryption(Option<Arc<ArcSwap<Rules>>>);

impl Encryption {
    /// Returns when the KMS plugins have been tried once. One that is down keeps the server from
    /// being ready, not from starting.
    pub async fn start(
        config: flags::Config,
        resources: Vec<StoredResource>,
        process: &Process,
    ) -> Encryption {
        let Some((path, configuration)) = config.file else {
            return Encryption::default();
        };
        let rules = Arc::new(Rules::new(&configuration, &resources));
        rules.start_plugins().await;
        let help = "The hash of the EncryptionConfiguration under which all writes are made";
        let controller = Controller {
            path,
            resources,
            rules: Arc::new(ArcSwap::new(rules)),
            loaded: process.metrics.register(
                "encryption_config_controller_last_config_info",
                help,
                Family::default(),
            ),
            health: process.health.check("kms-providers"),
        };
        controller.publish(&configuration.hash);
        controller.report_health();
        let encryption = Encryption(Some(controller.rules.clone()));
        let (mut hash, reloads) = (configuration.hash, config.reloads);
        keelson_process::spawn(async move {
            keelson_process::supervised!("encryption-config", controller.run(&mut hash, reloads))
                .await
        });
        encryption
    }

    /// A writer holds them until its transaction is over, by which a reload knows when the old keys
    /// are written with no more.
    pub(crate) fn rules(&self) -> Option<Arc<Rules>> {
        self.0.as_ref().map(|rules| rules.load_full())
    }
}

/// Follows the file, and reports the health of the KMS plugins.
struct Controller {
    path: PathBuf,
    resources: Vec<StoredResource>,
    rules: Arc<ArcSwap<Rules>>,
    loaded: Family<[(&'static str, String); 1], Gauge>,
    health: HealthCheck,
}

impl Controller {
    async fn run(&self, hash: &mut String, reloads: bool) {
        let mut logged = None;
        loop {
            keelson_process::next_poll(POLL_INTERVAL).await;
            self.report_health();
            if !reloads {
                continue;
            }
            let error = self.reload(hash).await.err();
            if error.is_some() && error != logged {
                tracing::error!(
                    error,
                    "the previous encryption configuration stays in force"
                );
            }
            logged = error;
        }
    }

    async fn reload(&self, hash: &mut String) -> Result<(), String> {
        let changed =
            Configuration::read_if_changed(&self.path, hash).map_err(|error| error.to_string())?;
        let Some(configuration) = changed else {
            return Ok(());
        };
        let rules = Arc::new(Rules::new(&configuration, &self.resources));
        rules.start_plugins().await;
        rules.health().map_err(|error| error.to_string())?;
        let previous = self.rules.swap(rules);
        // Whoever sees the new hash may drop the old key, so no write under it may still be on its
        // way.
        while Arc::strong_count(&previous) > 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        *hash = configuration.hash;
        self.publish(hash);
        tracing::info!(hash, "reloaded the encryption configuration");
        Ok(())
    }

    fn publish(&self, hash: &str) {
        self.loaded.clear();
        self.loaded
            .get_or_create(&[("hash", hash.to_owned())])
            .set(1);
    }

    fn report_health(&self) {
        match self.rules.load().health() {
            Ok(()) => self.health.set_ok(),
            Err(reason) => self.health.set_failed(reason.to_string()),
        }
    }
}

/// Begins as an encrypted value does, so that one comparison tells both from an object.
pub(crate) const MARKER: &str = "k8s:enc:undecryptable:";

/// Why a value that came from [`Store`](super::Store) is no object, if that is because of its
/// encryption.
pub fn undecryptable(value: &[u8]) -> Option<&str> {
    if !value.starts_with(ENCRYPTED.as_bytes()) {
        return None;
    }
    let reason = value
        .strip_prefix(MARKER.as_bytes())
        .and_then(|reason| std::str::from_utf8(reason).ok());
    Some(reason.unwrap_or(
        "the value is encrypted, and --encryption-provider-config does not name its resource",
    ))
}
