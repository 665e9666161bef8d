//! The import on the first machine, which brings the objects.

use std::collections::{HashMap, HashSet};

use jiff::SignedDuration;
use keelson_machine::cluster::{Layout, Mark};
use keelson_membership::join::token::Role;
use keelson_objects::meta;
use keelson_terminal::{Error, Progress, Result, output, say};

use super::keys::{self, Keys};
use super::object::{self, Object};
use super::old::Old;
use super::plan::{self, Plan, Target};
use super::record::{Phase, Record};
use super::report::{Report, some_of};
use super::settings::Settings;
use super::survey::Surveyor;
use super::{Options, follower, freeze, machine, new_machine, source, store};
use crate::join::token;
use crate::up;

/// Returns the record of a machine that now runs Keelson, or `None` if nothing runs yet.
pub async fn take_over(
    layout: &Layout,
    options: &Options,
    earlier: Option<Record>,
) -> Result<Option<Record>> {
    let outcome = switch_over(layout, options, earlier).await;
    if outcome.is_err()
        && let Ok(Some(record)) = Record::load(layout)
        && record.phase == Phase::Preparing
        && let Err(error) = reopen(&record).await
    {
        output::warn(format_args!("Warning: {error}"));
    }
    outcome
}

async fn switch_over(
    layout: &Layout,
    options: &Options,
    earlier: Option<Record>,
) -> Result<Option<Record>> {
    let mut progress = Progress::unnumbered();
    let record = match earlier {
        Some(record) if record.phase > Phase::Preparing => Some(record),
        Some(record) => {
            reopen(&record).await?;
            prepare(layout, options, &mut progress).await?
        }
        None => prepare(layout, options, &mut progress).await?,
    };
    let Some(mut record) = record else {
        return Ok(None);
    };
    if record.phase < Phase::Running {
        machine::switch(layout, &mut record, options.grace_period, &mut progress).await?;
        machine::reserve_ports(layout)?;
        let stored = async {
            store::load(
                layout,
                &up::start_store_alone(layout, &machine::up_options(layout, &record)?).await?,
            )
        };
        progress.step("Storing the objects", stored).await?;
        record.enter(layout, Phase::Running)?;
    }
    store::discard(layout)?;
    if record.old.is_none() {
        return new_machine::await_data(layout, &record)
            .await
            .map(|()| None);
    }
    Mark::Importing.clear(layout)?;
    up::up(layout, machine::up_options(layout, &record)?).await?;
    say_how_to_follow(layout).await?;
    Ok(Some(record))
}

/// Lets the old cluster go on after an import that has not come to stopping it.
async fn reopen(record: &Record) -> Result<()> {
    let Some(old) = &record.old else {
        return Ok(());
    };
    // The unit may have been blocked just before a power cut.
    old.start()?;
    let api = source::connect(&old.admin_kubeconfig()).await?;
    source::wait_until_served(&api).await?;
    freeze::thaw(old, &api).await
}

/// Does all that leaves the old cluster serving. Returns `None` after a dry run.
async fn prepare(
    layout: &Layout,
    options: &Options,
    progress: &mut Progress,
) -> Result<Option<Record>> {
    let binaries = machine::check(layout)?;
    let (old, kubeconfig) = match &options.kubeconfig {
        Some(_) if Old::find(layout, None).is_ok() => {
            return Err(Error::new(
                "this machine is a node of another cluster, beside which Keelson cannot run",
            )
            .hint("leave --kubeconfig out to take that one over, or uninstall it"));
        }
        Some(file) => (None, file.clone()),
        None => {
            let old = Old::find(layout, options.k3s_data_dir.as_deref())?;
            if options.dry_run && !old.is_server() {
                return follower::preview(layout, options, &old)
                    .await
                    .map(|()| None);
            }
            (Some(old.clone()), old.admin_kubeconfig())
        }
    };
    let keys = old.as_ref().map(Keys::read).transpose()?;
    let api = source::connect(&kubeconfig).await?;
    let objects = progress
        .step("Reading the old cluster", source::read_all(&api))
        .await?;
    let node = old
        .as_ref()
        .map_or_else(|| first_server(&objects), Old::node)?;
    let own = object::find(&objects, "nodes", &node)
        .ok_or_else(|| Error::new(format!("the old cluster has no node {node}")))?;

    let mut report = Report {
        summary: summary(old.as_ref(), &node, &objects),
        ..Report::default()
    };
    let mut settings =
        Settings::of_machine(layout, &binaries, old.as_ref(), own, &objects, &mut report)?;
    let api_names = old
        .iter()
        .flat_map(|old| keys::api_names(old, &objects))
        .collect();
    settings.add_cluster(own, &objects, api_names, &mut report)?;
    report.kept.push(settings.summary());
    if keys.is_some() {
        report.kept.push(
            "The CAs and the keys of tokens, so kubeconfigs and tokens keep working".to_owned(),
        );
    } else {
        report.problems.insert(
            "Old kubeconfigs and tokens end with the old cluster, which keeps its keys.".to_owned(),
        );
    }
    let mut record = Record {
        old,
        node,
        ..Record::default()
    };
    let planned = make_plan(&settings, layout, objects, &mut record, &mut report)?;
    store::check(&binaries, &planned, &mut report)?;
    let kept_pods: HashSet<String> = object::all(&planned, "pods").map(meta::key).collect();
    drop(planned);
    if !options.approve(&report)? {
        return Ok(None);
    }

    machine::reserve_ports(layout)?;
    machine::begin(layout, &mut record, &settings)?;
    keys.iter().try_for_each(|keys| keys.install(layout))?;
    machine::up_options(layout, &record)?;
    machine::copy_images(
        layout,
        &record,
        settings.reserve(),
        &options.accept_loss,
        progress,
    )
    .await?;
    if let Some(old) = &record.old {
        let surveyor = Surveyor {
            old,
            api: &api,
            node: &record.node,
            is_follower: false,
        };
        let surveyed = surveyor.record(settings.domain(), |pod| kept_pods.contains(pod));
        record.checks = progress.step("Recording what works", surveyed).await?;
        progress
            .step(
                "Making the old cluster read-only",
                freeze::freeze(old, &api),
            )
            .await?;
    }
    let kept = async {
        let objects = source::read_all(&api).await?;
        let planned = make_plan(
            &settings,
            layout,
            objects,
            &mut record,
            &mut Report::default(),
        )?;
        store::keep(layout, &planned)?;
        record.enter(layout, Phase::Preparing)
    };
    progress
        .step("Reading the old cluster once more", kept)
        .await?;
    Ok(Some(record))
}

/// Returns the objects for the store, and notes in the record what becomes of the volumes.
fn make_plan(
    settings: &Settings<'_>,
    layout: &Layout,
    mut objects: Vec<Object>,
    record: &mut Record,
    report: &mut Report,
) -> Result<Vec<Object>> {
    objects.retain(|object| !freeze::is_own(object));
    let address = |node| {
        (
            meta::name(node).to_owned(),
            object::addresses(node)
                .first()
                .unwrap_or(&meta::name(node))
                .to_string(),
        )
    };
    let addresses: HashMap<String, String> = object::all(&objects, "nodes").map(address).collect();
    let target = Target {
        layout,
        node: &record.node,
        is_new_machine: record.old.is_none(),
        has_own_dns: settings.has_own_dns(),
    };
    let Plan { objects, volumes } = plan::make(objects, &target, report);
    match &record.old {
        Some(old) => {
            record.volumes = volumes
                .into_iter()
                .filter_map(|(node, volume)| (node == record.node).then_some(volume))
                .collect();
            machine::inspect(layout, old, &mut record.volumes, settings.reserve(), report)?;
        }
        None => {
            record.transfers = volumes
                .into_iter()
                .map(|(node, volume)| (addresses[&node].clone(), volume))
                .collect()
        }
    }
    Ok(objects)
}

/// A new machine takes the name of a server, so that what is pinned to that name runs on it.
fn first_server(objects: &[Object]) -> Result<String> {
    let node = object::all(objects, "nodes").min_by_key(|node| !object::is_server(node));
    let name = node
        .map(meta::name)
        .ok_or_else(|| Error::new("the old cluster has no nodes"))?;
    keelson_machine::cluster::node_name(name)
        .map_err(|why| Error::new(format!("no node can be called {name}: {why}")))
}

fn summary(old: Option<&Old>, node: &str, objects: &[Object]) -> Vec<String> {
    let others = Vec::from_iter(
        object::all(objects, "nodes")
            .map(meta::name)
            .filter(|name| *name != node)
            .map(str::to_owned),
    );
    let (first, of_others) = match old {
        Some(old) => (
            format!(
                "Keelson takes over from {} on this machine, the server {node}. Its pods stop, and start again.",
                old.name()
            ),
            "follow, each with one command. Type `keelson import --dry-run` on each of them first. Until they \
             follow, their pods run on, but may lack DNS and the pods of other nodes",
        ),
        None => (
            format!(
                "This machine becomes the node {node} of a new cluster. The old cluster is only read."
            ),
            "are not brought along, so pods that are pinned to them wait",
        ),
    };
    let second =
        (!others.is_empty()).then(|| format!("The nodes {} {of_others}.", some_of(&others)));
    [String::new(), first].into_iter().chain(second).collect()
}

async fn say_how_to_follow(layout: &Layout) -> Result<()> {
    if !machine::waiting_nodes(layout).await?.is_empty() {
        let (address, token, _) =
            token::issue(layout, Role::Worker, SignedDuration::from_hours(24), None).await?;
        say!(
            "Type on each other machine, with Keelson installed. For a server, use the token of `keelson token create --role server`.\n"
        );
        say!("    sudo keelson import {address} --token {token}\n");
    }
    Ok(())
}
