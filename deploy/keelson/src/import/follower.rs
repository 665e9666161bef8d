//! The import on each further machine: it stops its part of the old cluster, moves its volumes, and
//! joins.

use keelson_machine::cluster::{Layout, Mark};
use keelson_membership::join::line::Token;
use keelson_objects::meta;
use keelson_terminal::{Error, Progress, Result};
use keelson_volumes::storage::directories::NODE;
use serde_json::Value;

use super::directories::Reserve;
use super::old::Old;
use super::plan::{nodes, volumes};
use super::record::{Phase, Record};
use super::report::Report;
use super::settings::Settings;
use super::survey::Surveyor;
use super::{Options, directories, images, machine, source};
use crate::{Action, join};

/// Returns the record of a machine that now runs Keelson, or `None` after a dry run.
pub async fn follow(
    layout: &Layout,
    options: &Options,
    server: &str,
    token: &Token,
    earlier: Option<Record>,
) -> Result<Option<Record>> {
    let (token, mut progress) = (token.to_string(), Progress::unnumbered());
    let join_options = |record: &Record| {
        let action = machine::parse(layout, record, &["join", server, "--token", &token])?;
        let Action::Join(command) = action else {
            unreachable!("the first word is `join`")
        };
        Ok::<_, Error>(command.options)
    };
    let mut record = match earlier.filter(|record| record.phase > Phase::Preparing) {
        Some(record) => record,
        None => {
            let Some((record, reserve)) = prepare(layout, options, server).await? else {
                return Ok(None);
            };
            progress
                .step(
                    "Trying the token",
                    join::try_token(&join_options(&record)?, &record.node),
                )
                .await?;
            machine::copy_images(
                layout,
                &record,
                reserve,
                &options.accept_loss,
                &mut progress,
            )
            .await?;
            record
        }
    };
    if record.phase != Phase::Running {
        machine::switch(layout, &mut record, options.grace_period, &mut progress).await?;
        // A machine that has joined before has done this, and the API may now lack its vote.
        if !layout.cluster_file().exists() {
            fail_interrupted_pods(&record, server).await?;
        }
        record.enter(layout, Phase::Running)?;
    }
    machine::reserve_ports(layout)?;
    Mark::Importing.clear(layout)?;
    join::join(layout, join_options(&record)?).await?;
    machine::patch_own_node(layout, &record.node, nodes::release).await?;
    Ok(Some(record))
}

/// Reports on the settings and files of a machine that will follow, while the old cluster is whole.
pub async fn preview(layout: &Layout, options: &Options, old: &Old) -> Result<()> {
    let (binaries, node) = (machine::check(layout)?, old.node()?);
    let api = source::connect(&old.kubelet_kubeconfig()).await?;
    let own: Value = api.get(&format!("/api/v1/nodes/{node}")).await?;
    let summary = format!(
        "The node {node} follows after a server has been imported. Its volumes are checked then."
    );
    let mut report = Report {
        summary: vec![summary],
        ..Report::default()
    };
    let settings = Settings::of_machine(layout, &binaries, Some(old), &own, &[], &mut report)?;
    old.require_stoppable()?;
    images::check(
        layout,
        &old.containerd_socket(),
        settings.reserve(),
        &mut report,
    )?;
    report.kept.push(settings.summary());
    options.approve(&report).map(drop)
}

/// Reports, and writes the settings. Returns `None` after a dry run.
async fn prepare(
    layout: &Layout,
    options: &Options,
    server: &str,
) -> Result<Option<(Record, Reserve)>> {
    let binaries = machine::check(layout)?;
    let old = Old::find(layout, options.k3s_data_dir.as_deref())?;
    let (node, api) = (old.node()?, source::connect_as_kubelet(&old, server).await?);
    let first = |error: Error| {
        error.hint(
            "first type `keelson import` on a server of this machine's cluster, and name that one",
        )
    };
    let own: Value = api
        .get(&format!("/api/v1/nodes/{node}"))
        .await
        .map_err(first)?;
    if !nodes::is_waiting(&own) {
        return Err(first(Error::new(format!(
            "the node {node} does not await an import at {server}"
        ))));
    }
    let listed = source::list(
        &api,
        "/api/v1/persistentvolumes",
        &[("labelSelector", &format!("{NODE}={node}"))],
    )
    .await?;
    let mut volumes = Vec::from_iter(listed.iter().filter_map(volumes::adopted));
    let folder = directories::folder(layout, &node);
    if let Some(odd) = volumes
        .iter()
        .find(|volume| volume.new != folder.join(&volume.name))
    {
        return Err(Error::new(format!(
            "the volume {} is not expected in {}",
            odd.name,
            folder.display()
        ))
        .hint("give the same --root as on the first server"));
    }
    let summary = format!(
        "Keelson takes over from {} on this machine, the node {node}. Its pods stop, and start again.",
        old.name()
    );
    let mut report = Report {
        summary: vec![summary],
        ..Report::default()
    };
    let settings = Settings::of_machine(layout, &binaries, Some(&old), &own, &[], &mut report)?;
    machine::inspect(layout, &old, &mut volumes, settings.reserve(), &mut report)?;
    report.kept.extend([
        format!("{} local volume(s)", volumes.len()),
        settings.summary(),
    ]);
    if !options.approve(&report)? {
        return Ok(None);
    }
    let surveyor = Surveyor {
        old: &old,
        api: &api,
        node: &node,
        is_follower: true,
    };
    let checks = surveyor.record(settings.domain(), |_| true).await?;
    let mut record = Record {
        old: Some(old),
        checks,
        node,
        server: Some(server.to_owned()),
        volumes,
        ..Record::default()
    };
    machine::reserve_ports(layout)?;
    machine::begin(layout, &mut record, &settings)?;
    Ok(Some((record, settings.reserve())))
}

/// Reports, in the old kubelet's place, the end of the pods that must not restart.
async fn fail_interrupted_pods(record: &Record, server: &str) -> Result<()> {
    let Some(old) = &record.old else {
        return Ok(());
    };
    let api = source::connect_as_kubelet(old, server).await?;
    for pod in source::list(
        &api,
        "/api/v1/pods",
        &[("fieldSelector", &format!("spec.nodeName={}", record.node))],
    )
    .await?
    {
        if let Some(patch) = nodes::interrupt(&pod) {
            let path = format!(
                "/api/v1/namespaces/{}/pods/{}/status",
                meta::namespace(&pod),
                meta::name(&pod)
            );
            source::patch(&api, &path, &patch).await?;
        }
    }
    Ok(())
}
