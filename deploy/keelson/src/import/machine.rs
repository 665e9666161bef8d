//! The steps that the first server and the machines that follow have in common.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory as _, Parser as _};
use keelson_client::{Patch, Resource};
use keelson_machine::cluster::{Cluster, Layout, Mark, Network};
use keelson_machine::host::slot;
use keelson_machine::{api, files, host, processes};
use keelson_terminal::{Error, Progress, Result, in_time, output, say};
use serde_json::Value;

use super::directories::Reserve;
use super::old::Old;
use super::plan::nodes;
use super::record::{self, Phase, Record};
use super::report::{Report, some_of};
use super::settings::Settings;
use super::{directories, images};
use crate::installation::permissions;
use crate::{Action, Command, config, doctor, up};

const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails if Keelson has files here, which going back would remove.
pub fn require_bare(layout: &Layout) -> Result<()> {
    if layout.cluster_file().exists() {
        return Err(Error::new("this machine has a cluster of Keelson already")
            .hint("remove it first: keelson down --purge"));
    }
    let is_used = |directory: &PathBuf| {
        files::names(directory)
            .iter()
            .any(|name| name != "lost+found")
    };
    match [layout.configuration(), layout.state()]
        .into_iter()
        .find(is_used)
    {
        Some(directory) => Err(Error::new(format!("{} is not empty", directory.display()))
            .hint("move its files away; you can add your own settings after the import")),
        None => Ok(()),
    }
}

/// Checks that a node can run here, and returns the directory of the binaries.
pub fn check(layout: &Layout) -> Result<PathBuf> {
    let binaries = host::binaries(None)?;
    host::check(&binaries)?;
    doctor::preflight(layout, false).map(|()| binaries)
}

/// Returns what `keelson WORDS` would do with the record's arguments and the machine's
/// configuration file.
pub fn parse(layout: &Layout, record: &Record, words: &[&str]) -> Result<Action> {
    let mut line = Vec::from_iter(["keelson"].iter().chain(words).map(OsString::from));
    line.extend(
        record
            .arguments
            .iter()
            .map(OsString::from)
            .chain(["--root".into(), layout.root().into()]),
    );
    let line = config::with_configured_flags(Command::command(), line)?;
    Command::try_parse_from(line)
        .map(|command| command.action)
        .map_err(|error| Error::new(error.to_string()))
}

pub fn up_options(layout: &Layout, record: &Record) -> Result<up::Options> {
    let Action::Up(command) = parse(layout, record, &["up"])? else {
        unreachable!("the first word is `up`")
    };
    Ok(command.options)
}

/// Writes the record and the settings. Until the import ends, nothing else starts a cluster here.
pub fn begin(layout: &Layout, record: &mut Record, settings: &Settings<'_>) -> Result<()> {
    record.id = jiff::Timestamp::now().as_second();
    record.arguments.clone_from(&settings.repeated);
    // The old cluster has run here with its ranges, and a CNI plugin that stays has its routes in
    // them.
    record
        .arguments
        .extend(record.old.is_some().then(|| "--allow-overlap".to_owned()));
    record.enter(layout, Phase::Preparing)?;
    Mark::Importing.set(layout)?;
    permissions::restrict(layout, &provisional(record)?)?;
    let note =
        b"While this directory exists, the systemd unit of the imported cluster does not start.\n";
    files::write(&record::directory(layout).join("README"), note, 0o600)?;
    settings.write()
}

/// Returns the cluster as far as its directories and its containerd need it.
fn provisional(record: &Record) -> Result<Cluster> {
    Ok(Cluster {
        node_name: Some(record.node.clone()),
        ..Cluster::new(0, Network::Host, 1, 0, host::binaries(None)?)
    })
}

/// Reserves the usual ports, at which the old cluster's clients and nodes expect the new one.
pub fn reserve_ports(layout: &Layout) -> Result<()> {
    slot::reserve(layout.root(), Some(0)).map(drop)
}

/// Fails if an image in use cannot be copied, unless its loss is `accepted`.
pub async fn copy_images(
    layout: &Layout,
    record: &Record,
    reserve: Reserve,
    accepted: &[String],
    progress: &mut Progress,
) -> Result<()> {
    let Some(old) = &record.old else {
        return Ok(());
    };
    let (cluster, socket) = (provisional(record)?, old.containerd_socket());
    let copied = images::copy_all(layout, &cluster, &socket, reserve);
    let failures = progress.step("Copying the images", copied).await?;
    for failure in &failures {
        output::warn(format_args!("Warning: not copied: {}", failure.text));
    }
    let loss = images::LOSS;
    if failures.iter().any(|it| it.is_used) && !accepted.iter().any(|name| name == loss) {
        return Err(
            Error::new("images that pods use could not be copied").hint(format!(
                "if their registries have them, add --accept-loss {loss}"
            )),
        );
    }
    Ok(())
}

/// Stops the old cluster on this machine, and moves its volumes. It goes on from the record's
/// phase.
pub async fn switch(
    layout: &Layout,
    record: &mut Record,
    grace: Option<u32>,
    progress: &mut Progress,
) -> Result<()> {
    let Some(old) = record.old.clone() else {
        return record.enter(layout, Phase::Stopped);
    };
    if record.phase < Phase::Stopped {
        old.block(&record::directory(layout))?;
        record.enter(layout, Phase::Stopping)?;
        progress
            .step(
                &format!("Stopping {} and its pods", old.name()),
                old.stop(grace),
            )
            .await?;
        record.enter(layout, Phase::Stopped)?;
    }
    files::directory(&directories::folder(layout, &record.node), 0o700)?;
    progress
        .step("Moving the volumes", async {
            record.volumes.iter().try_for_each(directories::adopt)
        })
        .await
}

/// Returns the entries of k3s's directories that are the user's and have not moved, except its
/// manifests. Its uninstaller deletes them.
pub fn left_behind(old: &Old, volumes: &[directories::Volume]) -> Vec<String> {
    let Some(data) = &old.k3s else {
        return Vec::new();
    };
    let mut left = files::entries(&data.join("storage"));
    left.retain(|path| path.is_dir() && !volumes.iter().any(|volume| volume.old == *path));
    let is_standard = |path: &PathBuf| {
        ["agent", "data", "server", "storage"]
            .iter()
            .any(|name| path.ends_with(name))
    };
    left.extend(
        files::entries(data)
            .into_iter()
            .filter(|path| !is_standard(path)),
    );
    left.extend(files::entries(&data.join("server/logs")));
    left.iter().map(|path| path.display().to_string()).collect()
}

/// Adds what only this machine can know to the report, and drops the volumes that have no
/// directory.
pub fn inspect(
    layout: &Layout,
    old: &Old,
    volumes: &mut Vec<directories::Volume>,
    reserve: Reserve,
    report: &mut Report,
) -> Result<()> {
    old.require_stoppable()?;
    directories::check(volumes, reserve, report)?;
    images::check(layout, &old.containerd_socket(), reserve, report)?;
    let left = some_of(&left_behind(old, volumes));
    if !left.is_empty() {
        report.problems.insert(format!(
            "These files are not moved, and k3s's uninstaller deletes them: {left}."
        ));
    }
    Ok(())
}

pub fn require_running(layout: &Layout, record: &Record) -> Result<()> {
    if record.phase == Phase::Running && processes::supervisor::is_running(layout) {
        return Ok(());
    }
    Err(
        Error::new("the import is not finished, or its cluster is stopped")
            .hint("type `keelson import` again"),
    )
}

/// Returns the names of the nodes whose machines still run the old cluster.
pub async fn waiting_nodes(layout: &Layout) -> Result<Vec<String>> {
    let all = api::nodes(&api::client(layout)?).await?;
    let waiting = all
        .into_iter()
        .filter(|node| nodes::is_waiting(&serde_json::json!(node)));
    Ok(waiting.filter_map(|node| node.metadata.name).collect())
}

/// Applies to this machine's Node the merge patch that `patch_of` returns for it, if any.
pub async fn patch_own_node(
    layout: &Layout,
    name: &str,
    patch_of: impl Fn(&Value) -> Option<Value>,
) -> Result<()> {
    let nodes = api::client(layout)?.dynamic(&Resource::new("", "v1", "nodes"), "");
    let patched = async {
        match patch_of(&nodes.get(name).await?) {
            Some(patch) => nodes.patch(name, &Patch::Merge(patch)).await.map(drop),
            None => Ok(()),
        }
    };
    in_time(&format!("update the node {name}"), API_TIMEOUT, patched).await
}

/// Says where a failure has left the machine.
pub fn explain_failure(layout: &Layout) {
    let Ok(Some(record)) = Record::load(layout) else {
        return;
    };
    let state = if record.phase == Phase::Preparing || record.old.is_none() {
        "still runs"
    } else {
        "is stopped on this machine"
    };
    say!(
        "\nThe old cluster {state}. Type the command again to go on, or `keelson import --back` to give up.\n"
    );
}

pub fn say_next_steps() {
    say!(
        "When all is well, type on the first server, and then on the others:  sudo keelson import --confirm"
    );
    say!("Until then you can return:  sudo keelson import --back\n");
}
