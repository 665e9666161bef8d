//! The one address of the API of all servers. The API server holds it itself, so it moves when that
//! process ends or hangs.

use std::net::IpAddr;
use std::time::Duration;

use keelson_process::health::Health;
use keelson_process::identity::TlsFiles;
use keelson_virtual_ip::{Fitness, Speaker};

const CHECK_HEALTH_EVERY: Duration = Duration::from_millis(500);

pub(crate) struct VirtualIp(Option<(IpAddr, Speaker)>);

impl VirtualIp {
    pub fn start(address: Option<IpAddr>, files: TlsFiles) -> VirtualIp {
        VirtualIp(address.and_then(|address| {
            let started = Speaker::start_signed(move || files.load().ok());
            Some((
                address,
                started
                    .inspect_err(|error| tracing::error!(%error, "cannot hold the virtual IP"))
                    .ok()?,
            ))
        }))
    }

    /// Runs until it is dropped. While no server is ready one still holds the address, so that
    /// clients get its error.
    pub async fn keep(&self, health: &Health) {
        let Some((address, speaker)) = &self.0 else {
            return;
        };
        loop {
            speaker.want(
                [(
                    *address,
                    if health.is_ready() {
                        Fitness::Fit
                    } else {
                        Fitness::Reluctant
                    },
                )]
                .into(),
            );
            tokio::time::sleep(CHECK_HEALTH_EVERY).await;
        }
    }

    /// Comes before the listener closes.
    pub async fn hand_over(self) {
        if let Some((_, speaker)) = self.0 {
            speaker.hand_over().await;
        }
    }
}
