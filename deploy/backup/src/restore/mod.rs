//! A bare machine becomes the only server of a new [`incarnation`] of a backup's cluster, or a
//! [`trial`].
//!
//! Everything is made ready in a directory beside its place, and `cluster.json` is written last:
//! until then there is no cluster, and the command can be typed again.

mod awaited_paths;
mod fit;
mod parts;
mod put_back;
mod revocations;

use std::path::{Path, PathBuf};

use clap::Args;
use keelson_cli::history::start_namespace;
use keelson_machine::cluster::{Cluster, Layout, Mark, Network};
use keelson_machine::files::relocate;
use keelson_machine::host::slot;
use keelson_machine::processes::supervisor;
use keelson_machine::{cluster, files, host, processes, store};
use keelson_membership::incarnation::{Cause, Serving, Signed, number};
use keelson_membership::{incarnation, keys};
use keelson_terminal::{Error, Result, output, say};

use crate::retention::Name;
use crate::schedule::record::View;
use crate::source::{Access, Source};
use crate::volumes::{Contents, pushed};
use crate::{archive, contents, trial, verify};

const TRIAL_ENCRYPTION: &str = "encryption-of-the-backup.yaml";
const STILL_RUNS: &str = "to look at the backup beside it, add --trial; to put the backup in its place, with the loss of all that \
                          was written since, stop its servers or add --force";

#[derive(Args)]
#[group(id = "restore")]
#[command(mut_arg("allow_overlap", |flag| flag.hide(true)))]
pub struct RestoreOptions {
    /// A file of `keelson backup`, or s3://BUCKET/KEY; with --at a directory or s3://BUCKET/PREFIX
    #[arg(value_name = "LOCATION", required_unless_present = "start")]
    target: Option<String>,

    /// Start a namespace that was restored stopped, as a copy made with --as is. It needs no backup
    #[arg(long, value_name = "NAMESPACE")]
    #[arg(conflicts_with_all = ["target", "at", "trial", "force", "replace", "node_name", "Addresses", "parts"])]
    start: Option<String>,

    /// Take the last scheduled backup until this time, such as now, 3d or 2026-01-02
    #[arg(long, value_name = "TIME")]
    at: Option<String>,

    #[command(flatten)]
    access: Access,

    /// Only look at the backup: its API runs on loopback and cut off from every network, without
    /// nodes, pods or controllers
    #[arg(long, conflicts_with_all = ["force", "replace", "node_name", "Addresses"])]
    trial: bool,

    /// Restore although a server of the cluster still runs. That server stops, and its workers come
    /// here
    #[arg(long)]
    force: bool,

    /// Restore over the stopped cluster on this machine. Its configuration and its store are set
    /// aside, and its volumes stay
    #[arg(long)]
    replace: bool,

    /// Name of this machine's node [default: the one that it had, or else that of the backup's
    /// server]
    #[arg(long, value_name = "NAME", value_parser = cluster::node_name)]
    node_name: Option<String>,

    #[command(flatten)]
    addresses: host::Addresses,

    #[command(flatten)]
    parts: parts::Options,
}

impl RestoreOptions {
    fn target(&self) -> &str {
        self.target.as_deref().unwrap_or_default()
    }
}

fn working_directory(layout: &Layout) -> PathBuf {
    layout.state().join("restoring")
}

/// Among the stores, which may have a disk of their own.
fn restored_store(layout: &Layout) -> PathBuf {
    layout.store(".restored")
}

/// A new cluster must not be made of half of an old one.
pub fn refuse_half_restored(layout: &Layout) -> Result<()> {
    match working_directory(layout).exists() && !layout.cluster_file().exists() {
        true => {
            Err(Error::new("a restore was cut short").hint("type that `keelson restore` again"))
        }
        false => Ok(()),
    }
}

/// It has the location of the backup from which the cluster has been restored, until the volumes
/// are too.
fn awaited_volumes(layout: &Layout) -> PathBuf {
    layout.state().join("restoring-volumes")
}

/// Restores a cluster or a part of one. `up` starts the cluster, and `report` says which volumes
/// need a decision, given the lost nodes.
pub async fn restore(
    layout: &Layout,
    options: &RestoreOptions,
    up: impl Future<Output = Result<()>>,
    report: impl AsyncFnOnce(&[&str]) -> Result<()>,
) -> Result<()> {
    host::need_root()?;
    if let Some(namespace) = &options.start {
        Cluster::demand(layout)?
            .require_server("start the namespace on a server of the cluster")?;
        return start_namespace(&pushed::connect(layout).await?, namespace).await;
    }
    let source = match &options.at {
        Some(at) => Source::at(layout, options.target(), &options.access, at).await?,
        None => Source::of_file(layout, options.target(), &options.access)?,
    };
    if options.parts.names_a_part() {
        return parts::restore(layout, &source, &options.parts, false).await;
    }
    let are_awaited = || {
        files::text(&awaited_volumes(layout)).is_ok_and(|location| location == source.location())
    };
    let starts_over = options.trial || (options.replace && !has_processes(layout));
    if layout.cluster_file().exists() && are_awaited() && !starts_over {
        say!("The cluster is restored already. Its volumes follow.");
    } else {
        restore_cluster(layout, &source, options).await?;
    }
    let _no_backups = crate::workspace::hold_for_restore(layout)?;
    up.await?;
    if are_awaited() {
        parts::restore(
            layout,
            &source,
            &options.parts,
            options.node_name.is_some() && !options.force,
        )
        .await?;
    }
    files::remove(&awaited_volumes(layout))?;
    if options.trial {
        return Ok(());
    }
    if Name::parse(&source.name).is_some() && View::peek(layout).await.is_empty() {
        output::warn(
            "Warning: no backups are scheduled, because the release that took this one kept its schedule outside it. \
             To go on: keelson backup DIRECTORY --every 6h",
        );
    }
    report(&options.parts.lost_nodes()).await
}

/// Leaves a cluster that `up` takes up.
async fn restore_cluster(layout: &Layout, source: &Source, options: &RestoreOptions) -> Result<()> {
    let Source {
        shelf,
        name,
        passphrases,
    } = source;
    let _alone = files::lock(&layout.configuration())?;
    let root = layout.root().display();
    if layout.cluster_file().exists() && !options.replace {
        return Err(Error::new(format!("there is a cluster below {root}")).hint(
            "stop it (keelson down) and add --replace; its configuration and its store are then set aside, and its volumes stay",
        ));
    }
    if has_processes(layout) {
        return Err(Error::new(format!(
            "nothing was restored: a cluster still runs below {root}"
        ))
        .hint(
            "stop it (keelson down); if you have moved its configuration away, put that back first",
        ));
    }
    let was_cut_short = working_directory(layout).exists() && !layout.cluster_file().exists();
    let draft = Layout::new(working_directory(layout).join("root"));
    files::directory(&layout.state(), 0o755)?;
    files::remove(draft.root())?;
    files::directory(draft.root(), 0o700)?;
    let prepared = async {
        let file = shelf.fetch(name, draft.root().join("fetched")).await?;
        archive::unpack(&file, draft.root(), passphrases)
            .map_err(|error| Error::file("restore", Path::new(options.target()), error))?;
        verify::require_plain_files(draft.root())?;
        let foreign = || {
            Error::new(format!(
                "{} was not made by `keelson backup`",
                options.target()
            ))
        };
        let backed_up = Cluster::load(&draft)?
            .filter(Cluster::is_server)
            .ok_or_else(foreign)?;
        let volumes = Contents::of_unpacked(draft.root())?;
        let prepared = match options.trial {
            true => prepare_trial(layout, &draft, backed_up)?,
            false => prepare(layout, &draft, backed_up, options).await?,
        };
        if options.replace {
            keep_configuration(layout)?;
        }
        Ok((prepared, volumes))
    };
    let (
        Prepared {
            backed_up,
            cluster,
            _reserved,
        },
        volumes,
    ) = match prepared.await {
        Ok(prepared) => prepared,
        Err(error) if was_cut_short => return Err(error),
        Err(error) => {
            return files::remove(&restored_store(layout))
                .and(files::remove(&working_directory(layout)))
                .and(Err(error));
        }
    };
    if options.replace {
        remove_configuration(layout)?;
    }
    if let Some(aside) = store::set_aside(layout)? {
        say!(
            "The store that this machine had is set aside in {}.",
            aside.display()
        );
    }
    relocate::move_contents(
        &restored_store(layout),
        &layout.store(&cluster.member_names()[0]),
    )?;
    files::remove(&draft.cluster_file())?;
    // What an earlier attempt has left may be of another backup, or of no trial.
    if was_cut_short {
        relocate::empty(&layout.pki())?;
    }
    incarnation::forget(layout)?;
    [Mark::Joining, Mark::Removed]
        .into_iter()
        .try_for_each(|mark| mark.clear(layout))?;
    relocate::copy_contents(&draft.configuration(), &layout.configuration())?;
    incarnation::append(layout, Vec::new())?;
    if !cluster.is_trial {
        keelson_config::drop_outdated_keys(layout, &backed_up, &cluster)?;
    }
    if !cluster.is_trial {
        awaited_paths::mark(layout, &cluster, &volumes)?;
    }
    if cluster.is_trial || !volumes.has_data() {
        volumes.left_out.iter().for_each(output::warn);
        files::remove(&awaited_volumes(layout))?;
    } else {
        files::write(
            &awaited_volumes(layout),
            source.location().as_bytes(),
            0o600,
        )?;
    }
    cluster.save(layout)?;
    say!("Restored {}.", options.target());
    if !cluster.is_trial {
        say!(
            "Workers follow by themselves, and other servers stop. To bring one back with its volumes, type here"
        );
        say!("`keelson token create --role server`, and there the command that it prints.\n");
    }
    files::remove(&working_directory(layout))
}

/// A copy, since the directory may be a mount point or a link, and is to stay one.
fn keep_configuration(layout: &Layout) -> Result<()> {
    if relocate::names(&layout.configuration())?.is_empty() {
        return Ok(());
    }
    let aside = layout.state().join(format!(
        "configuration.before-{}",
        jiff::Timestamp::now().as_millisecond()
    ));
    files::directory(&aside, 0o700)?;
    relocate::copy_contents(&layout.configuration(), &aside)?;
    if layout.pki().is_symlink() {
        files::remove(&aside.join("pki"))?;
        relocate::copy_contents(&layout.pki(), &aside.join("pki"))?;
    }
    say!(
        "The configuration that this machine had is kept in {}.",
        aside.display()
    );
    Ok(())
}

fn remove_configuration(layout: &Layout) -> Result<()> {
    // From here on, `up` takes what it finds for a restore that was cut short.
    files::remove(&layout.cluster_file())?;
    for path in relocate::names(&layout.configuration())?
        .iter()
        .map(|name| layout.configuration().join(name))
    {
        if path == layout.pki() {
            relocate::empty(&path)
        } else {
            files::remove(&path)
        }?;
    }
    Ok(())
}

struct Prepared {
    backed_up: Cluster,
    cluster: Cluster,
    _reserved: slot::Reserved,
}

/// Fits the cluster to this machine, makes its store, and writes the new incarnation into the
/// draft.
async fn prepare(
    layout: &Layout,
    draft: &Layout,
    backed_up: Cluster,
    options: &RestoreOptions,
) -> Result<Prepared> {
    let (former, serving) = incarnation::survey(draft, &backed_up).await?;
    refuse_while_it_serves(&serving, options.force)?;
    let neighbour = running_here(draft, &backed_up)?;
    if let Some(other) = neighbour.as_ref().filter(|_| !options.force) {
        let root = other.root().display();
        return Err(Error::new(format!(
            "nothing was restored: the cluster still runs below {root}"
        ))
        .hint(STILL_RUNS));
    }
    revocations::gather(layout, draft, &backed_up, &serving, neighbour.as_ref()).await?;
    let mut cluster = backed_up.clone();
    // With its slot it keeps its ports, by which workers and kubeconfigs know it.
    let reserved =
        slot::reserve(layout.root(), Some(cluster.slot)).or_else(|taken| {
            match cluster.network {
                Network::Namespaces => slot::reserve(layout.root(), None),
                Network::Host => Err(taken),
            }
        })?;
    cluster.slot = reserved.slot;
    put_back::put_back(layout, draft, &mut cluster)?;
    fit::fit(
        layout,
        draft,
        &mut cluster,
        options.node_name.as_ref(),
        &options.addresses,
    )?;
    let latest = incarnation::statements(draft)?
        .last()
        .map_or(0, Signed::incarnation);
    cluster.incarnation = restore_store(
        layout,
        draft,
        &cluster,
        latest.max(incarnation::highest_seen(layout)),
    )?;
    incarnation::begin(draft, &cluster, Cause::Restore, former)?;
    Ok(Prepared {
        backed_up,
        cluster,
        _reserved: reserved,
    })
}

fn prepare_trial(layout: &Layout, draft: &Layout, backed_up: Cluster) -> Result<Prepared> {
    // The real cluster may be on this machine, or come to it.
    let reserved = slot::reserve_except(layout.root(), None, &[0, backed_up.slot])?;
    // It puts back no file outside its root, and reads none that the backup holds.
    let mut encryption = keys::users_configuration(&backed_up).map(PathBuf::from);
    if let Some(held) = encryption.as_ref().and_then(|path| held_copy(draft, path)) {
        files::copy(&held, &draft.configuration().join(TRIAL_ENCRYPTION), 0o600)?;
        encryption = Some(layout.configuration().join(TRIAL_ENCRYPTION));
    }
    let cluster = trial::isolate(draft, &backed_up, reserved.slot, encryption)?;
    restore_store(layout, draft, &cluster, 0)?;
    Ok(Prepared {
        backed_up,
        cluster,
        _reserved: reserved,
    })
}

fn held_copy(draft: &Layout, path: &Path) -> Option<PathBuf> {
    let configuration = path
        .ancestors()
        .find(|above| above.ends_with(Layout::new("").configuration()));
    let inside = configuration
        .and_then(|above| path.strip_prefix(above).ok())
        .map(|below| draft.configuration().join(below));
    [draft.root().join(contents::elsewhere(path))]
        .into_iter()
        .chain(inside)
        .find(|held| held.is_file())
}

/// Returns the cluster if it runs below another root, where it may listen on loopback alone, or
/// have another address by now.
fn running_here(draft: &Layout, cluster: &Cluster) -> Result<Option<Layout>> {
    let own = incarnation::cluster_id(draft)?;
    let is_same = |other: &Layout| incarnation::cluster_id(other).is_ok_and(|id| id == own);
    Ok(slot::holder(cluster.slot)
        .map(Layout::new)
        .filter(|other| is_same(other) && has_processes(other)))
}

/// Processes outlive their supervisor.
fn has_processes(layout: &Layout) -> bool {
    let may_run = |name: &String| {
        !matches!(
            processes::Record::find(layout, name),
            processes::Presence::Gone
        )
    };
    supervisor::is_running(layout) || processes::Record::names(layout).iter().any(may_run)
}

fn refuse_while_it_serves(serving: &[Serving], is_forced: bool) -> Result<()> {
    let addresses = |wanted: &dyn Fn(&Serving) -> bool| {
        let chosen = serving.iter().filter(|server| wanted(server));
        chosen
            .map(|server| server.address.to_string())
            .collect::<Vec<_>>()
            .join(", ")
    };
    let deaf = addresses(&|server| !server.has_backups_ca);
    let warning = (!deaf.is_empty()).then(|| {
        format!("The CA at {deaf} is not the backup's, so machines there will not follow: stop the servers, and let all join again.")
    });
    if serving.is_empty() || is_forced {
        warning.inspect(|warning| say!("Warning: {warning}"));
        return Ok(());
    }
    let error = Error::new(format!(
        "nothing was restored: the cluster still runs at {}",
        addresses(&|_| true)
    ));
    Err(error
        .listing(warning.into_iter().collect())
        .hint(STILL_RUNS))
}

/// Returns the revision at which it begins, which is above the backup's and above `known`.
fn restore_store(layout: &Layout, draft: &Layout, cluster: &Cluster, known: u64) -> Result<u64> {
    let snapshot = draft.root().join(archive::SNAPSHOT);
    let (_, revision) = store::hash_and_revision(&snapshot)?;
    let number = number::after(known.max(revision))?;
    let member = cluster
        .member_names()
        .into_iter()
        .next()
        .ok_or_else(|| Error::new("the backup names no member"))?;
    files::directory(&layout.state().join("store"), 0o700)?;
    files::remove(&restored_store(layout))?;
    store::restore_alone(
        &snapshot,
        &restored_store(layout),
        &member,
        &cluster.peer_url(0),
        number - revision,
    )?;
    Ok(number)
}
