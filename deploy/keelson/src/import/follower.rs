//! The import on each further machine: it stops its part of the old cluster, moves its volumes, and
//! joins.

use keelson_machine::cluster::{Layout, Mark};
use keelson_membership::join::line::Token;
use keelson_objects::meta;
use keelson_terminal::{Error, Progress, Result};
use keelson_volumes::storage::directories::NODE;
use serde_json::Value;

use super::old::Old;
use super::plan::{nodes, volumes};
use super::record::{Phase, Record};
use super::report::Report;
use super::settings::Settings;
use super::{Options, directories, machine, source};
use crate::{Action, join};

pub async fn follow(
    layout: &Layout,
    options: &Options,
    server: &str,
    token: &Token,
    earlier: Option<Record>,
) -> Result<()> {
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
            let Some((record, old)) = prepare(layout, options, server).await? else {
                return Ok(());
            };
            progress
                .step(
                    "Trying the token",
                    join::try_token(&join_options(&record)?, &record.node),
                )
                .await?;
            machine::copy_images(layout, &record, &old, &mut progress).await?;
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
    machine::say_next_steps();
    Ok(())
}

/// Reports, and writes the settings. Returns `None` after a dry run.
async fn prepare(
    layout: &Layout,
    options: &Options,
    server: &str,
) -> Result<Option<(Record, Old)>> {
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
    machine::inspect(&old, &mut volumes, &mut report)?;
    report.kept.extend([
        format!("{} local volume(s)", volumes.len()),
        settings.summary(),
    ]);
    if !options.approve(&report)? {
        return Ok(None);
    }
    let mut record = Record {
        old: Some(old.clone()),
        node,
        server: Some(server.to_owned()),
        volumes,
        ..Record::default()
    };
    machine::reserve_ports(layout)?;
    machine::begin(layout, &mut record, &settings)?;
    Ok(Some((record, old)))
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
