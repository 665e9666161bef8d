//! `keelson join`: this machine becomes a worker or a server of a cluster that is elsewhere.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use keelson_objects::names;

use super::asking::{Asked, ask};
use super::line::Token;
use super::{pinned, shared};
use crate::cluster::{Cluster, Joined, Network};
use crate::config::ComponentFlags;
use crate::error::{Error, Result};
use crate::families::PerFamily;
use crate::layout::Layout;
use crate::output::say;
use crate::plan::Facts;
use crate::progress::Progress;
use crate::servers::{self, Server};
use crate::standing::Mark;
use crate::{keys, machine, pki, plan, slot, store, up};

#[derive(Args)]
pub struct Options {
    /// Address and port of a server, as `keelson token create` prints them
    #[arg(value_name = "HOST:PORT")]
    server: String,

    /// What `keelson token create` printed
    #[arg(long)]
    token: Token,

    /// The node's name [default: the machine's host name]
    #[arg(long, value_parser = node_name)]
    name: Option<String>,

    #[command(flatten)]
    addresses: machine::Addresses,

    #[command(flatten)]
    flags: ComponentFlags,

    /// Directory of the component binaries [default: where keelson itself lies]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

/// A name that the API takes for a Node (RFC 1123).
pub(super) fn node_name(text: &str) -> std::result::Result<String, String> {
    match text.len() <= 63 && names::dns1123_subdomain(text).is_empty() {
        true => Ok(text.to_owned()),
        false => Err("a node's name has at most 63 lower-case letters, digits, '-' and '.'".to_owned()),
    }
}

pub async fn join(layout: &Layout, options: Options) -> Result<()> {
    let binaries = up::binaries(options.binaries.as_deref())?;
    let mut progress = Progress::new(8);
    let facts = progress.step("Checking the machine", async { machine::check(&binaries) }).await?;
    let _alone = crate::files::lock(&layout.configuration())?;
    let existing = Cluster::load(layout)?;
    let name = match (&existing, &options.name) {
        (Some(cluster), _) => name_from_before(layout, cluster, &options)?,
        (None, Some(name)) => name.clone(),
        (None, None) => own_name()?,
    };
    // A server has all that it needs, and the cluster may be waiting for its vote. A worker gets a new certificate.
    let goes_on = existing.as_ref().is_some_and(Cluster::is_server);
    let reserved = slot::reserve(layout.root(), existing.as_ref().map(|cluster| cluster.slot))?;
    let mut cluster = existing.unwrap_or_else(|| Cluster::new(reserved.slot, Network::Host, 1, 0, binaries.clone()));
    cluster.binaries = binaries;
    if !goes_on {
        let from =
            options.addresses.given()?.or(cluster.address.filter(|_| cluster.address_is_given).map(PerFamily::one));
        let asked = ask(&options.server, &options.token, &name, from, cluster.slot);
        let asked = progress.step("Asking the cluster", asked).await?;
        options.addresses.refuse_ranges(&asked.welcome.ranges, Cluster::load(layout)?.map(|before| before.ranges))?;
        Mark::Joining.set(layout)?;
        take_over(layout, &mut cluster, name, asked)?;
    }
    options.addresses.give(layout, &mut cluster)?;
    options.flags.give(&mut cluster, layout, &facts)?;
    for directory in [layout.state(), layout.logs(), layout.runtime()] {
        crate::files::directory(&directory, 0o755)?;
    }
    cluster.save(layout)?;
    Mark::Joining.clear(layout)?;
    drop(reserved);
    if cluster.is_server() {
        become_server(layout, &cluster, &facts, &mut progress).await?;
    } else {
        up::work(layout, &cluster, &mut progress).await?;
    }
    crate::upgrade::remember(layout, &cluster)
}

/// A machine may join the same cluster again, as the same node.
fn name_from_before(layout: &Layout, cluster: &Cluster, options: &Options) -> Result<String> {
    Mark::Removed.refuse(layout)?;
    let Some(Joined { node, .. }) = &cluster.joined else {
        return Err(Error::new(format!("there is a cluster of this machine's own below {}", layout.root().display()))
            .hint("remove it first, with all that is in it: keelson down --purge"));
    };
    let leave =
        format!("take it out first: `keelson node remove {node}` on a server there, then `keelson down --purge` here");
    // A worker that was away while the CA changed knows its cluster by the servers alone.
    let is_known = |server: &Server| options.server == SocketAddr::new(server.address, server.ports().join).to_string();
    let returns = !cluster.is_server() && servers::known(layout).iter().any(is_known);
    if !returns && !pinned::is_trusted(layout, &options.token.authority) {
        return Err(Error::new(format!("this machine is the node {node} of another cluster")).hint(leave));
    }
    if options.name.as_ref().is_some_and(|name| name != node) {
        return Err(
            Error::new(format!("this machine is the node {node} of the cluster, and keeps its name")).hint(leave)
        );
    }
    Ok(node.clone())
}

/// Keeps what the cluster said.
fn take_over(layout: &Layout, cluster: &mut Cluster, node: String, asked: Asked) -> Result<()> {
    let Asked { key, address, welcome } = asked;
    cluster.address = Some(address);
    cluster.cluster_dns = Some(welcome.cluster_dns);
    cluster.ranges = welcome.ranges;
    cluster.networking = welcome.networking;
    cluster.cluster_domain = welcome.cluster_domain;
    servers::remember(layout, &welcome.servers)?;
    crate::files::directory(&layout.pki(), 0o700)?;
    crate::files::write(&layout.pki_file("ca", "crt"), welcome.authority.as_bytes(), 0o644)?;
    crate::files::write(&layout.pki_file(&node, "key"), key.as_bytes(), 0o600)?;
    crate::files::write(&layout.pki_file(&node, "crt"), welcome.certificate.as_bytes(), 0o644)?;
    let mut members = None;
    if let Some(server) = welcome.server {
        shared::take_over(layout, &server.keys)?;
        (cluster.members, cluster.founders, cluster.open_store) = (1, Some(0), true);
        (cluster.tls_sans, cluster.virtual_ip) = (server.tls_sans, server.virtual_ip);
        members = Some(server.members);
    }
    cluster.joined = Some(Joined { node, api: welcome.api, members });
    Ok(())
}

async fn become_server(layout: &Layout, cluster: &Cluster, facts: &Facts, progress: &mut Progress) -> Result<()> {
    progress.left(6);
    // A rotation waits only for servers with a member of the store, and one may have run since this machine was sent the keys.
    if !store::has_data(layout, cluster) {
        pki::ensure(layout, cluster, &plan::host_addresses(cluster, facts))?;
        keys::follow(layout, cluster).await?;
    }
    up::serve(layout, cluster, facts, progress).await?;
    say!("\nThis machine is the server {} of the cluster.", cluster.node_names().join(", "));
    if let Some(advice) = store::advice(store::voters(layout).await?) {
        say!("{advice}");
    }
    say!("Next:\n");
    up::next_commands(layout, cluster)
}

fn own_name() -> Result<String> {
    let name = nix::unistd::gethostname().map_err(|error| Error::tried("read the machine's name", error))?;
    let name = name.to_string_lossy().to_ascii_lowercase();
    node_name(&name)
        .map_err(|why| Error::new(format!("{name:?} cannot be a node's name: {why}")).hint("give one: --name"))
}
