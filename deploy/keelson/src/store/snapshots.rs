//! `keelson store snapshot`. A restore into the data directory of a member of this machine's
//! cluster begins a new incarnation.
//!
//! The command restores one member, and may be typed for each of several or be undone by moving the
//! old data back. So it only notes the incarnation, and the next `keelson up` begins it if the
//! restored data is still there.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keelson_machine::cluster::{Cluster, Layout, servers};
use keelson_machine::files;
use keelson_machine::processes::supervisor;
use keelson_machine::store::{Access, Restore, download, hash_and_revision, records};
use keelson_membership::certs::surviving;
use keelson_membership::incarnation;
use keelson_membership::incarnation::{Cause, Signed, number};
use keelson_terminal::{Error, Result, output, say};
use serde::{Deserialize, Serialize};

#[derive(Subcommand)]
pub enum Snapshot {
    /// Take a backup while the store runs
    Save { file: PathBuf },
    /// Check a backup and say what is in it
    Status { file: PathBuf },
    /// Make the data directory of one member of a new cluster
    Restore(RestoreOptions),
}

fn run(options: &RestoreOptions, bump: u64) -> Result<()> {
    let RestoreOptions {
        file,
        data_dir,
        name,
        initial_cluster,
        initial_cluster_token,
        ..
    } = options;
    output::show(
        &Restore {
            file,
            data_dir,
            name,
            initial_cluster,
            initial_cluster_token,
        }
        .run(bump)?,
    )
}

pub async fn save(access: &Access, file: &Path) -> Result<()> {
    if file.exists() {
        return Err(
            Error::new(format!("{} exists already", file.display())).hint("name another file")
        );
    }
    // Under its own name only when it is whole and was found right.
    let draft = file.with_extension("part");
    output::show(&download(access, &draft).await?)?;
    files::rename(&draft, file)?;
    say!(
        "\nSaved {}. To use it: keelson store snapshot restore --help",
        file.display()
    );
    Ok(())
}

#[derive(Args)]
pub struct RestoreOptions {
    /// The backup
    file: PathBuf,
    /// The member's data directory: empty, or not there
    #[arg(long)]
    data_dir: PathBuf,
    /// The member's name, as --initial-cluster has it
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster: NAME=PEER_URL,...
    #[arg(long)]
    initial_cluster: String,
    /// Sets this cluster apart from others with the same URLs and from the same backup
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Go on from a revision that is higher by this much, and have all watches of earlier ones
    /// begin anew: nobody sees time run backwards. 0 keeps the backup's [default: for a member of
    /// this machine's cluster, above all that the cluster has had; else 1000000000]
    #[arg(long)]
    bump_revision: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Pending {
    /// Commands with the same snapshot and members belong together.
    source: String,
    incarnation: u64,
    /// The ID of the restored store, or `None` if the command has not finished.
    store_id: Option<u64>,
}

fn file(layout: &Layout) -> PathBuf {
    layout.configuration().join("restored-snapshot.json")
}

impl Pending {
    fn load(layout: &Layout) -> Result<Option<Pending>> {
        let path = file(layout);
        let read = |text: String| {
            serde_json::from_str(&text).map_err(|error| Error::file("read", &path, error.into()))
        };
        path.exists()
            .then(|| files::text(&path).and_then(read))
            .transpose()
    }

    fn save(&self, layout: &Layout) -> Result<()> {
        files::write(
            &file(layout),
            &serde_json::to_vec(self).expect("numbers are always JSON"),
            0o600,
        )
    }
}

pub async fn restore(layout: &Layout, options: &RestoreOptions) -> Result<()> {
    let resolved = |path: &std::path::Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors().find_map(|above| {
            Some(
                above
                    .canonicalize()
                    .ok()?
                    .join(path.strip_prefix(above).ok()?),
            )
        })
    };
    let is_target = |name: &String| resolved(&layout.store(name)) == resolved(&options.data_dir);
    let own = Cluster::load(layout)
        .ok()
        .flatten()
        .and_then(|it| Some((it.member_names().into_iter().find(is_target)?, it)));
    let Some((member, cluster)) = own else {
        return run(options, options.bump_revision.unwrap_or(number::GAP));
    };
    cluster.refuse_witness("restore the snapshot on a server, and let the witness join again")?;
    let _alone = files::lock(&layout.configuration())?;
    if supervisor::is_running(layout) {
        return Err(Error::new("the cluster runs").hint("stop it first: keelson down"));
    }
    let (hash, revision) = hash_and_revision(&options.file)?;
    let (_, serving) = incarnation::survey(layout, &cluster).await?;
    surviving::keep_through_replacement(layout, &cluster, &serving, Some(&options.file)).await?;
    let source = format!(
        "{hash} {} {}",
        options.initial_cluster, options.initial_cluster_token
    );
    let before = Pending::load(layout)?;
    let mut names = options
        .initial_cluster
        .split(',')
        .filter_map(|member| member.split_once('='));
    let incarnation = match before.as_ref().filter(|before| before.source == source) {
        Some(before) => before.incarnation,
        // The other machines must come to the same number, and have other clocks.
        None if names.any(|(name, _)| {
            name != options.name && !cluster.member_names().iter().any(|own| own == name)
        }) =>
        {
            revision.max(cluster.incarnation) + number::GAP
        }
        None => {
            let latest = incarnation::statements(layout)?
                .last()
                .map_or(0, Signed::incarnation);
            number::after(revision.max(latest).max(incarnation::highest_seen(layout)))?
        }
    };
    let pending = Pending {
        source,
        incarnation,
        store_id: None,
    };
    pending.save(layout)?;
    if let Err(error) = run(
        options,
        options.bump_revision.unwrap_or(incarnation - revision),
    ) {
        before.map_or_else(
            || files::remove(&file(layout)),
            |before| before.save(layout),
        )?;
        return Err(error);
    }
    Pending {
        store_id: records::store_id(layout, &member),
        ..pending
    }
    .save(layout)?;
    say!(
        "\nThe next `keelson up` begins a new incarnation of the cluster. Servers with the store that was will stop."
    );
    Ok(())
}

/// The part of `up`, under its lock.
pub fn begin_incarnation(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    let Some(pending) = Pending::load(layout)? else {
        return Ok(());
    };
    let Some(store_id) = pending.store_id else {
        return Err(
            Error::new("a `keelson store snapshot restore` was cut short").hint(format!(
                "empty its --data-dir and type it again; or put the old data back and remove {}",
                file(layout).display()
            )),
        );
    };
    let is_restored = cluster
        .member_names()
        .iter()
        .any(|name| records::store_id(layout, name) == Some(store_id));
    if is_restored && pending.incarnation > cluster.incarnation {
        cluster.incarnation = pending.incarnation;
        incarnation::begin(layout, cluster, Cause::Restore, servers::known(layout))?;
        cluster.save(layout)?;
    }
    files::remove(&file(layout))
}
