//! Sees changed settings into force, and brings the last good ones back if a process cannot start
//! with them.
//!
//! The supervisor replaces a process whose arguments or files have changed. The last good settings
//! stay in `cluster.json` until every process is ready with the new ones, so an `up` that is cut
//! short leaves the way back to the next one.

use std::time::Duration;

use keelson_machine::cluster::{Cluster, LastGood, Layout, Settings};
use keelson_machine::plan::ProcessSpec;
use keelson_machine::processes::health::probe;
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host, plan, processes};
use keelson_terminal::{Result, say};

use crate::installation::health;

/// Ends in a row after which a process is given up. While a whole machine starts, one may also end
/// for want of another.
const ENDS_WHILE_RUNNING: u32 = 3;
const ENDS_WHILE_STARTING: u32 = 7;
const STEADY: Duration = Duration::from_secs(1);

fn processes(layout: &Layout, cluster: &Cluster) -> Vec<ProcessSpec> {
    plan::processes(cluster, layout, &host::facts())
}

fn with(cluster: &Cluster, LastGood { flags, settings }: LastGood) -> Cluster {
    Cluster {
        extra_flags: flags,
        settings,
        last_good: None,
        ..cluster.clone()
    }
}

/// The processes whose settings differ from the last good ones.
fn changed(layout: &Layout, cluster: &Cluster) -> Vec<ProcessSpec> {
    let Some(last_good) = cluster.last_good.clone() else {
        return Vec::new();
    };
    let (before, mut now) = (
        processes(layout, &with(cluster, last_good)),
        processes(layout, cluster),
    );
    now.retain(|process| !before.contains(process));
    now
}

/// Waits until every process is ready. Whether the store's members are is decided by the store
/// itself, since one may have been removed from it.
pub async fn wait_for_processes(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let (all, changed) = (processes(layout, cluster), changed(layout, cluster));
    let awaited = all
        .iter()
        .filter(|process| !process.is("raftstore") || changed.contains(process));
    let waits = awaited.map(|process| {
        health::wait(
            layout,
            process,
            if changed.contains(process) {
                STEADY
            } else {
                Duration::ZERO
            },
        )
    });
    futures::future::try_join_all(waits).await.map(drop)
}

/// Call it only when the settings have worked: a node that goes back to being autonomous may have
/// no server to refill its cache.
fn remove_unused_offline_cache(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if cluster.is_autonomous() {
        Ok(())
    } else {
        files::remove(&layout.offline_cache(&cluster.machine_name()))
    }
}

/// Runs `start`, which starts the processes and waits for them.
pub async fn guarded(
    layout: &Layout,
    cluster: &Cluster,
    start: impl Future<Output = Result<()>>,
) -> Result<()> {
    let changed = changed(layout, cluster);
    let (watched, ends) = if !changed.is_empty() && supervisor::is_running(layout) {
        (changed.clone(), ENDS_WHILE_RUNNING)
    } else {
        // A store member and its API server may end until other servers are there.
        let mut all = processes(layout, cluster);
        all.retain(|process| {
            !process.is("raftstore") && (cluster.is_alone() || !process.is("apiserver"))
        });
        (all, ENDS_WHILE_STARTING)
    };
    let outcome = tokio::select! {
        outcome = start => outcome,
        error = health::crash_loop(layout, &watched, ends) => {
            say!("failed");
            Err(error)
        }
    };
    match (outcome, &cluster.last_good) {
        (Ok(()), _) => {
            confirm(layout, cluster).and_then(|()| remove_unused_offline_cache(layout, cluster))
        }
        (Err(error), Some(last_good)) if !changed.is_empty() => {
            say!("Going back to the previous settings.");
            Err(match roll_back(layout, cluster, last_good.clone()).await {
                Ok(()) => {
                    error.hint("the previous settings are in force again; correct the new ones and run `keelson up`")
                }
                Err(again) => error.hint(format!("the previous settings are back, and do not work either: {again}")),
            })
        }
        (Err(error), _) => Err(error),
    }
}

fn confirm(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if cluster.last_good.is_some() {
        Cluster {
            last_good: None,
            ..cluster.clone()
        }
        .save(layout)?;
    }
    keelson_config::note_origins(layout, cluster)?;
    let digests = cluster
        .settings
        .iter()
        .flat_map(|settings| settings.digests.values());
    let in_use: Vec<&String> = digests
        .chain(cluster.extra_flags.values().flatten())
        .collect();
    let unused = files::names(&layout.last_good())
        .into_iter()
        .filter(|name| !in_use.iter().any(|text| text.ends_with(name)));
    unused
        .into_iter()
        .try_for_each(|name| files::remove(&layout.last_good().join(name)))
}

async fn roll_back(layout: &Layout, cluster: &Cluster, mut last_good: LastGood) -> Result<()> {
    // A file that has been edited since is replaced by its copy.
    let digests = |settings: &Option<Settings>| {
        settings
            .as_ref()
            .map(|it| it.digests.clone())
            .unwrap_or_default()
    };
    let (then, now) = (digests(&last_good.settings), digests(&cluster.settings));
    for flag in last_good.flags.values_mut().flatten() {
        let copy = then
            .get(flag)
            .filter(|digest| now.get(flag) != Some(digest))
            .map(|digest| layout.last_good().join(digest));
        // Earlier releases also copied the cluster's own CA, which may have been retired since.
        let own_file = flag
            .split_once('=')
            .filter(|(_, file)| !std::path::Path::new(file).starts_with(layout.pki()));
        if let (Some(copy), Some((name, _))) = (copy.filter(|copy| copy.exists()), own_file) {
            *flag = format!("{name}={}", copy.display());
        }
    }
    // An API server that has come up with new encryption keys may have written Secrets that the old
    // ones cannot read.
    let encrypts = |flags: &&Vec<String>| {
        flags
            .iter()
            .any(|flag| flag.starts_with("--encryption-provider-config="))
    };
    if let Some(flags) = cluster.extra_flags.get("apiserver").filter(encrypts)
        && let Some(server) = processes(layout, cluster)
            .iter()
            .find(|process| process.is("apiserver"))
        && processes::Record::read(layout, &server.name)
            .is_some_and(|record| record.is_alive() && processes::Child::fits(&record, server))
        && probe(layout, server).await.is_ok()
    {
        say!(
            "The API server keeps its new settings, since it may have encrypted Secrets with them."
        );
        last_good
            .flags
            .insert("apiserver".to_owned(), flags.clone());
        if let (Some(old), Some(new)) = (&mut last_good.settings, &cluster.settings) {
            old.given.extend(
                new.given
                    .get_key_value("apiserver")
                    .map(|(name, flags)| (name.clone(), flags.clone())),
            );
        }
    }
    let previous = with(cluster, last_good);
    previous.save(layout)?;
    supervisor::start(layout)?;
    let all = processes(layout, &previous);
    tokio::select! {
        ready = wait_for_processes(layout, &previous) => ready,
        error = health::crash_loop(layout, &all, ENDS_WHILE_STARTING) => Err(error),
    }
}
