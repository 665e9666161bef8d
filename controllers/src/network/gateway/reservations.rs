//! Follows the hosts that an administrator has reserved.

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_client::events::EventRecorder;
use keelson_client::informer::InformerOptions;
use keelson_client::{Resource, reference};
use keelson_host_claims::reservations::{CONFIG_MAP, KEY, Reservations};
use keelson_routing::published::NAMESPACE;
use keelson_routing::sources::{Watch, Watcher};

pub struct Reserved {
    config: Watch<ConfigMap>,
    /// The version of the ConfigMap that was read last, which is None if there was none, and what
    /// it said.
    last: Option<(Option<String>, Reservations)>,
}

impl Reserved {
    pub fn start(watcher: &Watcher) -> Reserved {
        let one = InformerOptions::default()
            .namespace(NAMESPACE)
            .fields(format!("metadata.name={CONFIG_MAP}"));
        Reserved {
            config: watcher.watch(&Resource::of::<ConfigMap>(), one),
            last: None,
        }
    }

    /// None until the watch has synced. `state` is the Secret in which an earlier leader may have
    /// published them.
    pub fn get(&mut self, state: Option<&Secret>, events: &EventRecorder) -> Option<&Reservations> {
        let config = self
            .config
            .has_synced()
            .then(|| self.config.get(NAMESPACE, CONFIG_MAP))?;
        let version = config
            .as_ref()
            .and_then(|config| config.metadata.resource_version.clone());
        if self
            .last
            .as_ref()
            .is_none_or(|(known, _)| *known != version)
        {
            let published = || serde_json::from_slice(&state?.data.as_ref()?.get(KEY)?.0).ok();
            let before = self
                .last
                .take()
                .map(|(_, it)| it)
                .or_else(published)
                .unwrap_or_default();
            let (read, mistake) = Reservations::parse(
                config.iter().flat_map(|it| it.data.iter().flatten()),
                &before,
            );
            if let Some((config, mistake)) = config.zip(mistake) {
                let message =
                    format!("{mistake}. No reservation is withdrawn until that is corrected");
                events.warning(&reference(config.as_ref()), "InvalidReservation", message);
            }
            self.last = Some((version, read));
        }
        self.last.as_ref().map(|(_, reservations)| reservations)
    }
}
