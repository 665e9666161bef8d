//! Ends an import: goes back to the old cluster, or gives up the way back.

use keelson_cli::{Error, Progress, Result, output, say};
use keelson_formats::terminal::quoted;
use keelson_objects::meta;
use keelson_supervisor::cluster::{Layout, Mark};
use keelson_supervisor::{api, processes};

use super::plan::nodes;
use super::record::{Phase, Record};
use super::{directories, machine, source};
use crate::down;

pub async fn go_back(layout: &Layout, mut record: Record, grace: u32) -> Result<()> {
    if record.phase != Phase::Returning {
        require_a_way_back(&record)?;
        if record.phase == Phase::Running {
            leave(layout, &record).await?;
        }
        Mark::Importing.set(layout)?;
        record.enter(layout, Phase::Returning)?;
    }
    down::stop(layout, grace).await?;
    let mut progress = Progress::unnumbered();
    progress
        .step("Moving the volumes back", async { record.volumes.iter().try_for_each(directories::give_back) })
        .await?;
    set_other_volumes_aside(layout, &record)?;
    // With the configuration goes the guard that keeps the old unit from starting.
    progress.step("Removing Keelson's cluster", down::remove(layout)).await?;
    let Some(old) = &record.old else { return Ok(()) };
    let started = async {
        old.start()?;
        if record.is_follower {
            return Ok(());
        }
        let api = source::connect(&old.admin_kubeconfig()).await?;
        source::wait_until_served(&api).await?;
        source::set_unschedulable(&api, &record.cordoned, false).await
    };
    let remedy = |error: Error| {
        error.hint("Keelson is gone and the volumes are back: check the old unit, and uncordon its nodes")
    };
    progress.step(&format!("Starting {}", old.name()), started).await.map_err(remedy)?;
    say!("\nThe volumes have all that was written since the import. The objects are as they were before it.");
    Ok(())
}

fn require_a_way_back(record: &Record) -> Result<()> {
    if record.old.as_ref().is_some_and(|old| !old.is_installed()) {
        return Err(Error::new("the old cluster has been uninstalled, so there is no way back")
            .hint("type `keelson import --confirm`"));
    }
    match record.volumes.iter().find(|volume| !directories::is_here(volume)) {
        Some(volume) => Err(Error::new(format!("the volume {} has been moved, converted or deleted", volume.name))
            .hint(format!("put its files into a directory at {}; an empty one will do", quoted(volume.new.display())))),
        None => Ok(()),
    }
}

/// Keeps the two clusters from running the same pods. If no API server responds, the user knows best.
async fn leave(layout: &Layout, record: &Record) -> Result<()> {
    if record.is_follower {
        if let Err(error) = machine::patch_own_node(layout, &record.node, |node| Some(nodes::hold(node))).await {
            output::warn(format_args!("Warning: {error}"));
        }
        return Ok(());
    }
    let all = async { api::nodes(&api::client(layout)?).await }.await.unwrap_or_default();
    let ready = all.iter().filter(|node| api::is_ready(node)).map(|node| serde_json::json!(node));
    match Vec::from_iter(ready.filter(|node| meta::name(node) != record.node && !nodes::is_waiting(node))).first() {
        Some(node) => Err(Error::new(format!("the node {} still runs Keelson", meta::name(node)))
            .hint("go back there first, or stop it with `keelson down`")),
        None => Ok(()),
    }
}

/// The old cluster does not know the claims that were made since the import, and their data must not go with Keelson's files.
fn set_other_volumes_aside(layout: &Layout, record: &Record) -> Result<()> {
    let (folder, aside) = (
        directories::folder(layout, &record.node),
        layout.state().with_file_name(format!("keelson-volumes-{}", record.id)),
    );
    if directories::has_data(&folder) {
        directories::move_tree(&folder, &aside)?;
        say!("The volumes that the old cluster does not know are in {}.", aside.display());
    }
    Ok(())
}

pub fn confirm(layout: &Layout, mut record: Record) -> Result<()> {
    if record.phase != Phase::Running || !processes::supervisor::is_running(layout) {
        return Err(
            Error::new("the import is not finished, or its cluster is stopped").hint("type `keelson import` again")
        );
    }
    if let Some(old) = record.old.as_ref().filter(|old| old.is_installed()) {
        old.disable()?;
        let left = machine::left_behind(old, &record.volumes);
        if !left.is_empty() {
            say!("Keelson has not taken these along. Copy what you need, since the uninstaller deletes them:");
            output::lines(left.iter().map(|path| format!("    {path}")))?;
        }
        say!("You can now remove {} from this machine: {}", old.name(), old.uninstaller());
    }
    record.enter(layout, Phase::Confirmed)?;
    say!("The import is confirmed.");
    Ok(())
}
