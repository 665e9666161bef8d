//! The cluster's DNS server on this node: it answers pods of the node at the address that their resolv.conf names.
//!
//! What the cluster has is answered from an index that follows the cluster ([`cluster`]); everything else is asked of the
//! servers that the node itself has ([`others`]). Both work without an API server, with what was known last.

mod address;
mod answer;
mod cluster;
mod datagrams;
mod domain;
mod follow;
mod others;
mod question;
mod records;
mod server;
mod shares;
mod streams;
#[cfg(test)]
mod tests;
mod untracked;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use keelson_process::BoxError;
use keelson_process::health::HealthCheck;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::context::Context;
use cluster::zone::Zone;
pub use others::StubDomain;
use others::{Others, Servers};
use server::Server;

pub const PORT: u16 = 53;
/// How often the node is looked at whether it still has the address.
const LOOK_EVERY: Duration = Duration::from_secs(10);
const AFTER_ERROR: Duration = Duration::from_secs(1);

/// Serves until the process stops.
pub async fn run(context: Context) -> Result<(), BoxError> {
    let options = &context.options;
    let addresses = options.cluster_dns.clone();
    if addresses.is_empty() {
        return Ok(());
    }
    // Nobody copies the domain, so its version only has to grow.
    let serial = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() as u32;
    let domain = &options.cluster_domain;
    let zone = Zone::new(domain, addresses.clone(), serial).ok_or_else(|| format!("{domain:?} is no domain"))?;
    let servers = Servers::new(options.resolv_conf.clone(), addresses.clone(), options.stub_domain.clone());
    let others = Arc::new(Others::new(servers, Handle::current()));
    let index = follow::load(&options.state_dir);
    let server = Arc::new(Server::new(zone, index, others, &context.process.metrics));
    if let Err(error) = untracked::ensure(&addresses) {
        tracing::warn!(%error, "questions take up places in the kernel's table of connections");
    }
    for address in addresses {
        let health = context.process.health.check(format!("dns-{address}"));
        tokio::spawn(serve_at(context.clone(), server.clone(), address, health));
    }
    follow::run(&context, &server).await;
    Ok(())
}

async fn serve_at(context: Context, server: Arc<Server>, address: IpAddr, health: HealthCheck) {
    let mut is_open = false;
    let mut last_error = String::new();
    loop {
        let opened = open(&context, &server, address, &mut is_open).await;
        let pause = match opened {
            Ok(()) => {
                health.set_ok();
                last_error.clear();
                LOOK_EVERY
            }
            Err(error) => {
                let error = error.to_string();
                if error != last_error {
                    tracing::warn!(%address, %error, "the cluster DNS cannot be served, trying again");
                }
                health.set_failed(&error);
                last_error = error;
                AFTER_ERROR
            }
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = context.process.shutdown.begun() => return,
        }
    }
}

/// Does what is left to do until the server answers at the address.
async fn open(context: &Context, server: &Arc<Server>, address: IpAddr, is_open: &mut bool) -> Result<(), BoxError> {
    address::ensure(address).await?;
    if !*is_open {
        // Only one process can have the listener, while sockets for datagrams are shared with whoever wants to.
        let listener = TcpListener::bind((address, PORT)).await?;
        datagrams::serve(server.clone(), datagrams::bind(address, PORT)?)?;
        tokio::spawn(streams::serve(server.clone(), listener, context.process.shutdown.clone()));
        *is_open = true;
        tracing::info!(%address, "serving the cluster DNS");
    }
    Ok(())
}
