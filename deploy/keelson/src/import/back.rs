//! Ends an import: goes back to the old cluster, or gives up the way back.

use k8s_openapi::api::core::v1::Node;
use keelson_client::annotation;
use keelson_client::nodes::is_ready;
use keelson_formats::terminal::quoted;
use keelson_machine::api;
use keelson_machine::cluster::{Layout, Mark};
use keelson_objects::meta;
use keelson_terminal::{Error, Progress, Result, output, say};
use serde_json::{Value, json};

use super::directories::{Reserve, Volume};
use super::object::text;
use super::plan::nodes;
use super::record::{Phase, Record};
use super::{comparison, directories, freeze, machine, settings, source};
use crate::down;

/// On the first server's Node: the old cluster is given up.
const CONFIRMED: &str = "keelson.dev/import-confirmed";

pub async fn go_back(layout: &Layout, mut record: Record, grace: u32) -> Result<()> {
    let mut has_stopped_old = true;
    if record.phase != Phase::Returning {
        require_a_way_back(&record)?;
        if record.phase == Phase::Running {
            leave(layout, &record).await?;
        }
        Mark::Importing.set(layout)?;
        has_stopped_old = record.phase > Phase::Preparing;
        record.enter(layout, Phase::Returning)?;
    }
    down::stop(layout, grace).await?;
    if has_stopped_old && is_server_still_keelson(&record).await {
        say!(
            "\nThis machine has stopped. Go back on the first server, and then type this command here once more."
        );
        return Ok(());
    }
    let mut progress = Progress::unnumbered();
    progress
        .step("Moving the volumes back", async {
            record.volumes.iter().try_for_each(directories::give_back)
        })
        .await?;
    set_other_volumes_aside(layout, &record)?;
    // With the configuration goes the guard that keeps the old unit from starting.
    progress
        .step("Removing Keelson's cluster", down::remove(layout))
        .await?;
    let Some(old) = &record.old else {
        return Ok(());
    };
    if record.server.is_none() {
        say!(
            "If the old cluster has other servers, it needs them to start. Type this command on them now."
        );
    }
    let started = async {
        old.start()?;
        if record.server.is_some() {
            return Ok(());
        }
        let api = source::connect(&old.admin_kubeconfig()).await?;
        source::wait_until_served(&api).await?;
        freeze::thaw(old, &api).await?;
        source::uncordon(&api, &record.cordoned).await
    };
    let remedy = |error: Error| {
        let thaw = freeze::THAW_COMMAND;
        error.hint(format!(
            "Keelson is gone and the volumes are back: restart the old unit, and then type: {thaw}"
        ))
    };
    progress
        .step(&format!("Starting {}", old.name()), started)
        .await
        .map_err(remedy)?;
    say!(
        "\nThe volumes have all that was written since the import. The objects are as they were before it,"
    );
    say!("so Jobs that have run meanwhile may run again.");
    Ok(())
}

/// Whether this machine has followed a server that still runs Keelson. The old kubelet would
/// connect to that, and keep its paths for the volumes even after the server has gone back.
async fn is_server_still_keelson(record: &Record) -> bool {
    let (Some(old), Some(server)) = (&record.old, &record.server) else {
        return false;
    };
    let version = async {
        source::connect_as_kubelet(old, server)
            .await?
            .get::<Value>("/version")
            .await
    };
    version
        .await
        .is_ok_and(|version| text(&version, "/gitVersion").contains("keelson"))
}

fn is_confirmed(nodes: &[Node]) -> bool {
    let mut all = nodes.iter();
    all.any(|node| annotation(&node.metadata, CONFIRMED).is_some())
}

fn require_a_way_back(record: &Record) -> Result<()> {
    if record.old.as_ref().is_some_and(|old| !old.is_installed()) {
        return Err(
            Error::new("the old cluster has been uninstalled, so there is no way back")
                .hint("type `keelson import --confirm`"),
        );
    }
    let lacks_its_note = |volume: &&Volume| record.phase == Phase::Running && !volume.old.is_file();
    if let Some(Volume { name, old, .. }) = record.volumes.iter().find(lacks_its_note) {
        return Err(Error::new(format!(
            "the note that marks the old place of the volume {name} is not at {}",
            old.display()
        ))
        .hint("mount that disk; or to put the volume there all the same, create an empty file at that path"));
    }
    directories::require_room(
        record
            .volumes
            .iter()
            .map(|volume| (&*volume.new, &*volume.old)),
        Reserve::default(),
    )?;
    match record
        .volumes
        .iter()
        .find(|volume| !directories::is_here(volume))
    {
        Some(volume) => Err(Error::new(format!(
            "the volume {} has been moved, converted or deleted",
            volume.name
        ))
        .hint(format!(
            "move it back, or put its files into a directory at {}",
            quoted(volume.new.display())
        ))),
        None => Ok(()),
    }
}

/// Keeps the two clusters from running the same pods. If no API server responds, the user knows
/// best.
async fn leave(layout: &Layout, record: &Record) -> Result<()> {
    let all = async { api::nodes(&api::client(layout)?).await }
        .await
        .unwrap_or_default();
    if record.server.is_some() {
        if is_confirmed(&all) {
            return Err(Error::new(
                "the first server has confirmed the import, so there is no cluster to go back to",
            )
            .hint("type `keelson import --confirm`"));
        }
        if let Err(error) =
            machine::patch_own_node(layout, &record.node, |node| Some(nodes::hold(node))).await
        {
            output::warn(format_args!("Warning: {error}"));
        }
        return Ok(());
    }
    let ready = all
        .iter()
        .filter(|node| is_ready(node))
        .map(|node| json!(node));
    match Vec::from_iter(
        ready.filter(|node| meta::name(node) != record.node && !nodes::is_waiting(node)),
    )
    .first()
    {
        Some(node) => Err(
            Error::new(format!("the node {} still runs Keelson", meta::name(node)))
                .hint("go back there first, or stop it with `keelson down`"),
        ),
        None => Ok(()),
    }
}

/// The old cluster does not know the claims that were made since the import, and their data must
/// not go with Keelson's files.
fn set_other_volumes_aside(layout: &Layout, record: &Record) -> Result<()> {
    let (folder, aside) = (
        directories::folder(layout, &record.node),
        layout
            .state()
            .with_file_name(format!("keelson-volumes-{}", record.id)),
    );
    if directories::has_data(&folder) {
        directories::move_tree(&folder, &aside)?;
        say!(
            "The volumes that the old cluster does not know are in {}.",
            aside.display()
        );
    }
    Ok(())
}

pub async fn confirm(layout: &Layout, mut record: Record, accepted: &[String]) -> Result<()> {
    if record.server.is_none() {
        let mark =
            |_: &Value| Some(json!({ "metadata": { "annotations": { CONFIRMED: "true" } } }));
        machine::patch_own_node(layout, &record.node, mark).await?;
    } else if !comparison::is_waived(accepted)
        && !is_confirmed(&api::nodes(&api::client(layout)?).await?)
    {
        return Err(
            Error::new("the first server has not confirmed the import").hint(
                "type `keelson import --confirm` there first, since it checks the whole cluster",
            ),
        );
    }
    if let Some(old) = record.old.as_ref().filter(|old| old.is_installed()) {
        old.disable()?;
        let mut left = machine::left_behind(old, &record.volumes);
        let manifests = old.k3s.iter().flat_map(|it| settings::users_manifests(it));
        left.extend(manifests.map(|path| path.display().to_string()));
        if left.is_empty() {
            say!(
                "You can now remove {} from this machine: {}",
                old.name(),
                old.uninstaller()
            );
        } else {
            say!(
                "{} deletes these. Before you run it, move what you need, and change the pods that use it:",
                old.uninstaller()
            );
            output::lines(left.iter().map(|path| format!("    {path}")))?;
        }
    }
    record.enter(layout, Phase::Confirmed)?;
    say!("The import is confirmed.");
    Ok(())
}
