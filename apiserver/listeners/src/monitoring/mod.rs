//! What a Prometheus in the cluster needs beside this server's own `/metrics`.
//!
//! The controllers, the scheduler and the store listen on loopback only. This server relays their
//! metrics to those who may read them ([`relay`]), because it authorizes from its cache, even while
//! the store has no quorum. [`discovery`] makes the Services by which kube-prometheus finds these
//! ports, and those of the nodes' proxies.

mod backups;
mod discovery;
mod relay;
mod resources;
mod selectors;
pub mod stored;

use std::sync::Arc;

use keelson_process::identity::{self, ClientAuth, TlsFiles};

use crate::gate::Gate;
pub use relay::{Flags, Relay};

/// The ports that are open, and what each relays.
pub struct Monitoring {
    gate: Arc<Gate>,
    ports: Vec<(tokio::net::TcpListener, Relay)>,
    tls: Arc<rustls::ServerConfig>,
}

impl Monitoring {
    /// A port that is taken costs its metrics, and not the cluster.
    pub async fn open(
        gate: Arc<Gate>,
        relays: Vec<Relay>,
        (address, files): (std::net::IpAddr, &TlsFiles),
    ) -> Result<Monitoring, identity::Error> {
        let mut ports = Vec::new();
        for relay in relays {
            match tokio::net::TcpListener::bind((address, relay.port)).await {
                Ok(listener) => ports.push((listener, relay)),
                Err(error) => {
                    tracing::warn!(%error, relay.service, relay.port, "cannot relay these metrics")
                }
            }
        }
        Ok(Monitoring {
            gate,
            ports,
            tls: Arc::new(files.server_config(ClientAuth::None)?),
        })
    }

    /// Runs until it is dropped.
    pub async fn keep(&self) {
        let serving = self.ports.iter().map(|(listener, relay)| async move {
            let target = relay::Relayed {
                gate: &self.gate,
                relay,
            };
            keelson_process::scraping::serve(listener, Some(self.tls.clone()), &target).await;
        });
        let relays: Vec<&Relay> = self.ports.iter().map(|(_, relay)| relay).collect();
        tokio::join!(
            futures::future::join_all(serving),
            discovery::keep(&self.gate.pipeline, &relays)
        );
    }
}
