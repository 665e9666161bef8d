//! The cluster's DNS server on this node: it serves pods of the node at the address that their
//! resolv.conf names.
//!
//! What the cluster has is served from an index that follows the cluster ([`cluster`]); everything
//! else is asked of the servers that the node itself has ([`others`]). An administrator's rules
//! come before both ([`custom`]). All of it works without an API server, with what was known last.
//!
//! It uses hickory's packets and not its server, so that a response is encoded once for all
//! clients, and each pod has a queue of its own.

mod address;
mod cluster;
mod custom;
mod datagrams;
mod failures;
mod follow;
mod listening;
mod metrics;
mod others;
mod records;
mod request;
mod response;
mod rules;
mod server;
mod shares;
mod streams;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

pub use address::remove as remove_address;
use cluster::zone::Zone;
pub use failures::Failures;
use keelson_process::BoxError;
use others::{Others, Servers};
pub use rules::TABLE;
use server::Server;
use tokio::runtime::Handle;

use crate::context::Context;
use crate::options::Options;

pub const PORT: u16 = 53;

/// Serves until the process stops.
pub async fn run(context: Context, failures: Arc<Failures>) -> Result<(), BoxError> {
    let options = &context.options;
    let addresses = options.cluster_dns.clone();
    if addresses.is_empty() {
        return Ok(());
    }
    // Nobody copies the domain, so its version only has to grow.
    let serial = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() as u32;
    let domain = &options.cluster_domain;
    let zone = Zone::new(domain, addresses.clone(), serial)
        .ok_or_else(|| format!("{domain:?} is no domain"))?;
    let servers = Servers::new(resolv_conf(options), addresses, options.stub_domain.clone());
    let others = Arc::new(Others::new(servers, Handle::current()));
    let cached = others.clone();
    context
        .process
        .metrics
        .on_scrape(move || cached.measure_cache());
    let index = follow::load(&options.state_dir);
    let server = Arc::new(Server::new(
        zone,
        index,
        others,
        failures,
        &context.process.metrics,
    ));
    *server.rules.write() = custom::follow::load(options);
    let following = async {
        tokio::join!(
            keelson_process::supervised!("dns-records", follow::run(&context, &server)),
            keelson_process::supervised!("dns-rules", custom::follow::run(&context, &server.rules)),
        );
        Ok(())
    };
    tokio::try_join!(listening::run(context.clone(), server.clone()), following).map(drop)
}

/// The proxy's own `--resolv-conf`, or else the agent's, to which the agent keeps a symlink in the
/// proxy's runtime directory.
fn resolv_conf(options: &Options) -> PathBuf {
    let link = options.runtime_dir.join("resolv.conf");
    if options.resolv_conf == Path::new("/etc/resolv.conf") {
        // For the time until the agent has started. It fails where the agent was first.
        let _ = std::fs::create_dir_all(&options.runtime_dir)
            .and_then(|()| std::os::unix::fs::symlink(&options.resolv_conf, &link));
        if link.is_symlink() {
            return link;
        }
    }
    options.resolv_conf.clone()
}
