//! Opens the server's sockets, and keeps the node's addresses and packet rules leading to them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use keelson_nftables::{Connection, Monitor};
use keelson_process::BoxError;
use keelson_process::health::HealthCheck;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpListener;

use super::rules::{self, Ports};
use super::server::Server;
use super::{PORT, address, datagrams, streams};
use crate::context::Context;

/// How often the node is checked for still having the addresses.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const AFTER_ERROR: Duration = Duration::from_secs(1);

struct Listening {
    context: Context,
    server: Arc<Server>,
    connection: Connection,
    /// For the first of the addresses, in their order.
    open: Vec<Ports>,
    are_rules_written: bool,
}

/// Runs until the process stops.
pub async fn run(context: Context, server: Arc<Server>) -> Result<(), BoxError> {
    let checks = context
        .options
        .cluster_dns
        .iter()
        .map(|address| context.process.health.check(format!("dns-{address}")));
    let checks: Vec<HealthCheck> = checks.collect();
    // SAFETY: a monitor has one socket, which stays open and its own for as long as the monitor
    // lives.
    let monitor = unsafe { AsyncFd::register(Monitor::open()?) }?;
    let connection = Connection::open()?;
    let mut listening = Listening {
        context,
        server,
        connection,
        open: Vec::new(),
        are_rules_written: false,
    };
    // The sockets stay as they are.
    keelson_process::supervised!(
        "dns-addresses",
        keep_listening(&mut listening, &monitor, &checks)
    )
    .await
}

async fn keep_listening(
    listening: &mut Listening,
    monitor: &AsyncFd<Monitor>,
    checks: &[HealthCheck],
) -> Result<(), BoxError> {
    let (shutdown, own_port) = (
        listening.context.process.shutdown.clone(),
        listening.connection.port()?,
    );
    let mut last_error = String::new();
    loop {
        let pause = match listening.ensure().await {
            Ok(()) => {
                checks.iter().for_each(HealthCheck::set_ok);
                last_error.clear();
                CHECK_EVERY
            }
            Err(error) => {
                let error = error.to_string();
                if error != last_error {
                    tracing::warn!(%error, "the cluster DNS cannot be served, trying again");
                }
                checks.iter().for_each(|check| check.set_failed(&error));
                last_error = error;
                AFTER_ERROR
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = others_wrote(monitor, own_port) => {
                changed?;
                listening.are_rules_written = false;
            }
            () = shutdown.begun() => return Ok(()),
        }
    }
}

/// Resolves when somebody else has changed the table, as a firewall's reload does.
async fn others_wrote(monitor: &AsyncFd<Monitor>, own_port: u32) -> Result<(), BoxError> {
    loop {
        let mut ready = monitor.readable().await?;
        let changed = ready.get_inner().changed(rules::TABLE, own_port)?;
        ready.clear_ready();
        if changed {
            return Ok(());
        }
    }
}

impl Listening {
    /// Does what is left to do until the server responds at all addresses.
    async fn ensure(&mut self) -> Result<(), BoxError> {
        for (index, address) in self
            .context
            .options
            .cluster_dns
            .clone()
            .into_iter()
            .enumerate()
        {
            address::ensure(address).await?;
            if index == self.open.len() {
                self.listen(address).await?;
            }
        }
        if !self.are_rules_written {
            rules::write(&mut self.connection, &self.open)?;
            self.are_rules_written = true;
        }
        Ok(())
    }

    async fn listen(&mut self, address: IpAddr) -> Result<(), BoxError> {
        let (mut listener, mut sockets) = (
            TcpListener::bind((address, 0)).await?,
            datagrams::bind(address, 0)?,
        );
        let udp = sockets
            .first()
            .ok_or("no socket was bound")?
            .local_addr()?
            .port();
        let mut ports = Ports {
            address,
            tcp: listener.local_addr()?.port(),
            udp,
        };
        if let Err(error) = rules::write(
            &mut self.connection,
            &[self.open.as_slice(), &[ports]].concat(),
        ) {
            tracing::warn!(%address, %error, "the kernel does not rewrite ports, so the cluster DNS takes port 53 itself");
            (listener, sockets) = (
                TcpListener::bind((address, PORT)).await?,
                datagrams::bind(address, PORT)?,
            );
            ports = Ports {
                address,
                tcp: PORT,
                udp: PORT,
            };
        }
        datagrams::serve(self.server.clone(), sockets)?;
        keelson_process::spawn(streams::serve(
            self.server.clone(),
            listener,
            self.context.process.shutdown.clone(),
        ));
        self.open.push(ports);
        tracing::info!(%address, "serving the cluster DNS");
        Ok(())
    }
}
