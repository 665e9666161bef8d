//! `keelson join`: this machine becomes a worker, a server or a witness of a cluster that is
//! elsewhere.

mod admission;
mod encryption;
mod returning;
mod revocations;
pub mod token;

use std::path::PathBuf;

use admission::{Asked, Failure, Kind, ask};
use clap::Args;
use keelson_config::ComponentFlags;
use keelson_machine::cluster::{
    Cluster, Joined, Layout, Mark, Network, PerFamily, any_node_name, servers,
};
use keelson_machine::host::slot;
use keelson_machine::pki::{Pair, Pairs};
use keelson_machine::plan::Facts;
use keelson_machine::processes::supervisor;
use keelson_machine::store::records;
use keelson_machine::{cluster, files, host, pki, plan};
use keelson_membership::join::line::Token;
use keelson_membership::join::shared;
use keelson_membership::{duplicate, incarnation, keys};
use keelson_supervisor::daemon;
use keelson_terminal::{Error, Progress, Result, say};
use returning::{Former, Return};

use crate::{store, up, upgrade, wireguard};

#[derive(Args)]
pub struct Options {
    /// Address and port of a server, as `keelson token create` prints them
    #[arg(value_name = "HOST:PORT")]
    server: String,

    /// What `keelson token create` printed
    #[arg(long)]
    token: Token,
    /// Join as a witness, which only votes in the store and needs no containerd. The token must be
    /// a witness's
    #[arg(long)]
    pub witness: bool,
    /// Join with outgoing connections alone, also where no NAT is detected: behind a firewall, or
    /// with changing addresses
    #[arg(long, conflicts_with = "witness")]
    behind_nat: bool,

    /// The node's name [default: the machine's host name]
    #[arg(long, value_parser = cluster::any_node_name)]
    name: Option<String>,

    #[command(flatten)]
    addresses: host::Addresses,

    #[command(flatten)]
    flags: ComponentFlags,

    /// Directory of the component binaries [default: where keelson itself lies]
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
}

pub async fn join(layout: &Layout, options: Options) -> Result<()> {
    Mark::Importing.refuse(layout)?;
    let binaries = host::binaries(options.binaries.as_deref())?;
    // Only the cluster knows whether the token makes a worker or a server.
    let mut progress = Progress::unnumbered();
    let check = if options.witness {
        host::check_witness
    } else {
        host::check
    };
    let facts = progress
        .step("Checking the machine", async { check(&binaries) })
        .await?;
    duplicate::check(layout, false).await?;
    let _alone = files::lock(&layout.configuration())?;
    let former = Cluster::load(layout)?
        .map(|before| Former::read(layout, before, &options.server, &options.token))
        .transpose()?;
    former
        .iter()
        .try_for_each(|former| former.refuse_other_role(options.witness))?;
    if options.witness && layout.pki_file("ca", "key").exists() {
        return Err(Error::new(format!(
            "{} has a server's keys, which a witness must not keep",
            layout.pki().display()
        ))
        .hint("remove them first: keelson down --purge"));
    }
    let before = former.as_ref().map(|former| &former.cluster);
    let name = match (&former, &options.name) {
        (Some(former), given) => former.name(given.as_ref())?,
        (None, Some(name)) => name.clone(),
        (None, None) => own_name()?,
    };
    let reserved = slot::reserve(layout.root(), before.map(|cluster| cluster.slot))?;
    let mut cluster = before
        .cloned()
        .unwrap_or_else(|| Cluster::new(reserved.slot, Network::Host, 1, 0, binaries.clone()));
    cluster.binaries = binaries;
    let asked = progress
        .step(
            "Asking the cluster",
            ask_for_admission(layout, &options, &name, &cluster, former.as_ref()),
        )
        .await?;
    let is_new_member = matches!(&asked, Some((asked, Return::Anew)) if asked.welcome.server.is_some() || options.witness);
    if let Some((asked, how)) = asked {
        if !options.witness {
            options
                .addresses
                .refuse_ranges(&asked.welcome.ranges, before.map(|before| before.ranges))?;
        }
        if asked.welcome.networking.is_encrypted() && !options.witness {
            host::wireguard::check_kernel().await?;
        }
        Mark::Joining.set(layout)?;
        // It would go on writing the files of the cluster as it was.
        supervisor::end(layout).await;
        if let Some(before) = before.filter(|before| is_new_member && before.has_store()) {
            daemon::stop(layout, before, &facts).await?;
        }
        take_identity(
            layout,
            if options.witness { "raftstore" } else { &name },
            &asked,
        )?;
        if how == Return::Anew {
            take_settings(&mut cluster, name, asked);
            before.inspect(|before| cluster.rename_flags(before));
        }
    }
    options.addresses.give(layout, &mut cluster)?;
    options.flags.give(&mut cluster, layout, &facts)?;
    for directory in [layout.state(), layout.logs(), layout.runtime()] {
        files::directory(&directory, 0o755)?;
    }
    if is_new_member {
        if cluster.is_server() {
            progress
                .step(
                    "Comparing the encryption of Secrets",
                    encryption::check(layout, &cluster, &facts),
                )
                .await?;
        }
        // Within one incarnation, the cluster's list is the later one, and may have had revocations
        // undone.
        if before
            .is_some_and(|before| before.has_store() && before.incarnation < cluster.incarnation)
        {
            revocations::hand_over(layout, &cluster).await?;
        }
        if let Some(aside) = keelson_machine::store::set_aside(layout)? {
            say!(
                "The store that this machine had is set aside in {}. Its volumes and images stay.",
                aside.display()
            );
        }
    }
    before
        .into_iter()
        .try_for_each(|before| keelson_config::drop_outdated_keys(layout, before, &cluster))?;
    cluster.save(layout)?;
    duplicate::note_hardware(layout);
    Mark::Removed.clear(layout)?;
    Mark::Joining.clear(layout)?;
    drop(reserved);
    if cluster.is_server() {
        become_server(
            layout,
            &mut cluster,
            &facts,
            &mut Progress::new(up::SERVER_STEPS),
        )
        .await?;
    } else if cluster.is_witness {
        up::witness::start(layout, &cluster, &mut Progress::new(up::witness::STEPS)).await?;
    } else {
        up::work(layout, &cluster, &mut Progress::new(up::WORKER_STEPS)).await?;
    }
    upgrade::remember(layout, &cluster)?;
    if cluster.is_witness {
        return Ok(());
    }
    wireguard::prove(layout, &cluster).await?;
    if cluster.is_server() {
        say_next(layout, &cluster)
    } else {
        Ok(())
    }
}

/// Fails unless the cluster would let this machine in under that name. Nothing is changed.
pub async fn try_token(options: &Options, name: &str) -> Result<()> {
    let kind = Kind {
        is_witness: false,
        is_behind_nat: false,
    };
    match ask(
        &options.server,
        &options.token,
        name,
        options.addresses.given()?,
        0,
        None,
        kind,
    )
    .await
    {
        Ok(_) => Ok(()),
        Err(Failure::OtherCluster(error) | Failure::Other(error)) => Err(error),
    }
}

/// None: the machine goes on with what it has.
async fn ask_for_admission(
    layout: &Layout,
    options: &Options,
    name: &str,
    cluster: &Cluster,
    former: Option<&Former>,
) -> Result<Option<(Asked, Return)>> {
    let from = options.addresses.given()?.or(cluster
        .address
        .filter(|_| cluster.address_is_given)
        .map(PerFamily::one));
    let told = former.map(|former| former.told.clone());
    let kind = Kind {
        is_witness: options.witness,
        is_behind_nat: options.behind_nat || cluster.is_behind_nat(),
    };
    match (
        ask(
            &options.server,
            &options.token,
            name,
            from,
            cluster.slot,
            told,
            kind,
        )
        .await,
        former,
    ) {
        (Ok(asked), None) => Ok(Some((asked, Return::Anew))),
        (Ok(asked), Some(former)) => {
            let how = former.decide(layout, &asked.welcome)?;
            Ok((how != Return::Unchanged).then_some((asked, how)))
        }
        (Err(_), Some(former)) if former.can_do_without_asking() => Ok(None),
        (Err(Failure::OtherCluster(error)), Some(former)) => Err(former
            .of_another_cluster(layout)
            .quoting(&error.to_string())),
        (Err(Failure::OtherCluster(error) | Failure::Other(error)), _) => Err(error),
    }
}

/// Keeps the certificates, keys and servers that the cluster has sent, in place of any that the
/// machine had.
fn take_identity(
    layout: &Layout,
    identity: &str,
    Asked { key, welcome, .. }: &Asked,
) -> Result<()> {
    files::directory(&layout.pki(), 0o700)?;
    match &welcome.server {
        Some(server) => shared::take_over(layout, &server.keys, &welcome.authority)?,
        None => files::write(
            &layout.pki_file("ca", "crt"),
            welcome.authority.as_bytes(),
            0o644,
        )?,
    }
    Pairs::lock(layout)?.write(
        identity,
        &Pair {
            certificate: welcome.certificate.clone(),
            key: key.clone(),
        },
    )?;
    // Without these a server signs all its certificates anew: the earlier ones may have been
    // revoked.
    let subjects = files::entries(&layout.pki())
        .into_iter()
        .filter(|file| file.extension().is_some_and(|it| it == "subject"));
    subjects
        .chain([layout.configuration().join("tokens")])
        .try_for_each(|path| files::remove(&path))?;
    incarnation::forget(layout)?;
    // The token vouches for them.
    incarnation::append(layout, welcome.statements.clone())?;
    incarnation::Contacts::change(layout, |contacts| {
        contacts.cluster_id.clone_from(&welcome.cluster_id)
    })?;
    servers::replace(layout, &welcome.servers, welcome.incarnation)
}

fn take_settings(
    cluster: &mut Cluster,
    node: String,
    Asked {
        address, welcome, ..
    }: Asked,
) {
    (cluster.address, cluster.node_name) = (Some(address), None);
    cluster.address_is_given &= welcome.overlay_address.is_none();
    cluster.cluster_dns = Some(welcome.cluster_dns);
    cluster.ranges = welcome.ranges;
    let encryption = welcome
        .networking
        .encryption
        .max(cluster.networking.encryption);
    cluster.networking = cluster::Networking {
        encryption,
        ..welcome.networking
    };
    cluster.cluster_domain = welcome.cluster_domain;
    let mut members = None;
    if let Some(server) = welcome.server {
        (cluster.members, cluster.founders, cluster.open_store) = (1, Some(0), true);
        (cluster.tls_sans, cluster.virtual_ip) = (server.tls_sans, server.virtual_ip);
        (
            cluster.incarnation,
            cluster.recovering,
            cluster.recovering_store,
        ) = (welcome.incarnation, None, None);
        members = Some(server.members);
    }
    if let Some(witness) = welcome.witness {
        (cluster.members, cluster.founders, cluster.open_store) = (1, Some(0), true);
        (cluster.is_witness, cluster.nodes, cluster.reserves_memory) = (true, 0, false);
        cluster.incarnation = welcome.incarnation;
        members = Some(witness.members);
    }
    cluster.joined = Some(Joined {
        node,
        api: welcome.api,
        members,
    });
}

async fn become_server(
    layout: &Layout,
    cluster: &mut Cluster,
    facts: &Facts,
    progress: &mut Progress,
) -> Result<()> {
    // A rotation waits only for servers with a member of the store, and one may have run since this
    // machine was sent the keys.
    if !records::has_data(layout, cluster) {
        pki::ensure(layout, cluster, &plan::host_addresses(cluster, facts))?;
        keys::follow(layout, cluster).await?;
        keelson_fleet::record::fetch_settings(layout, cluster).await?;
    }
    up::serve(layout, cluster, facts, progress).await?;
    say!(
        "\nThis machine is the server {} of the cluster.",
        cluster.node_names().join(", ")
    );
    if let Some(advice) = store::present_advice(layout).await? {
        say!("{advice}");
    }
    Ok(())
}

fn say_next(layout: &Layout, cluster: &Cluster) -> Result<()> {
    say!("Next:\n");
    up::next_commands(layout, cluster)
}

fn own_name() -> Result<String> {
    let name = nix::unistd::gethostname()
        .map_err(|error| Error::tried("read the machine's name", error))?;
    let name = name.to_string_lossy().to_ascii_lowercase();
    any_node_name(&name).map_err(|why| {
        Error::new(format!("{name:?} cannot be a node's name: {why}")).hint("give one: --name")
    })
}
