//! Collects the state of all machines, and the settings in which they differ.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use keelson_config::{Fingerprints, shared};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::machines::{self, Machine, Role};
use crate::plan::{Change, Rollout, State};
use crate::protocol::{Report, Request};
use crate::record::Record;
use crate::tunnel::Tunnel;

/// The longest that `keelson status` waits for its notes about the other servers.
const NOTES_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_NAMED: usize = 5;

#[derive(Serialize, Deserialize)]
pub struct Overview {
    pub machines: Vec<Row>,
    pub differences: Vec<String>,
    pub rollouts: Vec<String>,
    pub problems: Vec<String>,
    /// The rollouts that are under way.
    #[serde(default)]
    progress: Vec<Progress>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    subject: String,
    is_back: bool,
    /// Each machine's name and state, in the order of their turns.
    machines: Vec<(String, String)>,
}

impl Progress {
    fn of(rollout: &Rollout) -> Progress {
        let state = |state: &State| match state {
            State::Waiting => "waiting",
            State::Changing => "changing",
            State::Done => "done",
            State::Behind(_) => "behind",
            State::Failed(_) => "failed",
        };
        let machines = rollout
            .entries
            .iter()
            .map(|it| (it.machine.name.clone(), state(&it.state).to_owned()));
        Progress {
            subject: subject(rollout),
            is_back: rollout.is_back,
            machines: machines.collect(),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Row {
    pub name: String,
    pub role: Role,
    pub address: String,
    pub version: Option<String>,
    pub settings: Option<String>,
    pub state: String,
    #[serde(default)]
    tunnel: Option<Tunnel>,
}

impl Overview {
    pub async fn collect(layout: &Layout, cluster: &Cluster) -> Result<Overview> {
        let mut problems = Vec::new();
        let all = match machines::all(layout, cluster).await {
            Ok(all) => all,
            Err(error) => {
                problems.push(format!("the workers are unknown: {error}"));
                machines::voters(layout, cluster).await?
            }
        };
        let (reports, record) = tokio::join!(
            machines::reports(layout, &all),
            Record::read(layout, cluster)
        );
        let (mut machines, mut fingerprints) = (Vec::new(), Vec::new());
        for (machine, report) in all.iter().zip(reports) {
            let (state, problem) = match &report {
                Err(error) => ("unreachable", Some(error.to_string())),
                Ok(Report { is_busy: true, .. }) => ("changing", None),
                Ok(Report {
                    fault: Some(fault), ..
                }) => ("unhealthy", Some(fault.clone())),
                Ok(_) => ("healthy", None),
            };
            problems.extend(problem.map(|problem| format!("{}: {problem}", machine.name)));
            let report = report.ok();
            machines.push(Row {
                name: machine.name.clone(),
                role: machine.role,
                address: machine.location.address.to_string(),
                version: report.as_ref().map(|it| {
                    format!(
                        "{} {}",
                        it.version,
                        it.commit.as_deref().unwrap_or_default()
                    )
                }),
                settings: report.as_ref().and_then(|report| report.settings.clone()),
                state: state.to_owned(),
                tunnel: report.as_ref().and_then(|report| report.tunnel.clone()),
            });
            fingerprints.extend(report.map(|report| (machine, report.fingerprints)));
        }
        let record = record
            .inspect_err(|error| problems.push(error.to_string()))
            .unwrap_or_default();
        let rollouts = record.rollouts().flat_map(describe).collect();
        let progress = record
            .rollouts()
            .filter(|rollout| rollout.is_active())
            .map(Progress::of)
            .collect();
        Ok(Overview {
            machines,
            differences: differences(&fingerprints),
            rollouts,
            problems,
            progress,
        })
    }
}

/// Returns what a server's own `keelson status` says: where the servers differ, and what is left of
/// rollouts.
pub async fn notes(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    if !cluster.is_server() || cluster.is_alone() {
        return Vec::new();
    }
    let fetch = async |server: &Machine| match server.name == cluster.machine_name() {
        true => Some(keelson_config::fingerprints(cluster)),
        false => timeout(
            NOTES_TIMEOUT / 2,
            server.call(layout, &Request::Fingerprints),
        )
        .await
        .ok()?
        .ok(),
    };
    let collect = async {
        let mut servers = machines::voters(layout, cluster).await.ok()?;
        servers.retain(|machine| machine.role == Role::Server);
        let responses = servers
            .iter()
            .zip(join_all(servers.iter().map(&fetch)).await);
        let mut known =
            Vec::from_iter(responses.filter_map(|(server, response)| Some((server, response?))));
        // Nodes often differ on purpose, so only `--cluster` shows that.
        known
            .iter_mut()
            .for_each(|(_, fingerprints)| fingerprints.retain(|key, _| !shared::is_for_nodes(key)));
        let mut notes = differences(&known);
        notes.extend(
            Record::read(layout, cluster)
                .await
                .ok()?
                .rollouts()
                .flat_map(describe),
        );
        Some(notes)
    };
    timeout(NOTES_TIMEOUT, collect)
        .await
        .ok()
        .flatten()
        .unwrap_or_default()
}

fn subject(rollout: &Rollout) -> String {
    match &rollout.change {
        Change::Upgrade { packages, .. } => format!(
            "The upgrade to {}",
            packages.first().map_or("", |it| &it.version)
        ),
        Change::Settings { .. } => "The last change of the shared settings".to_owned(),
    }
}

fn describe(rollout: &Rollout) -> Vec<String> {
    let subject = subject(rollout);
    let mut lines = Vec::from_iter(match (&rollout.failure, rollout.is_finished) {
        (None, false) => Some(format!("{subject} is under way.")),
        (None, true) => None,
        (Some(failure), false) => Some(format!("{subject} is being undone, because {failure}")),
        (Some(failure), true) => Some(format!("{subject} was undone, because {failure}")),
    });
    lines.extend(
        rollout
            .waits_for
            .iter()
            .map(|what| format!("{subject} waits for {what}.")),
    );
    lines.extend(
        rollout
            .entries
            .iter()
            .filter_map(|entry| match &entry.state {
                State::Behind(reason) => Some(format!(
                    "{subject} has passed over {}, which {reason}.",
                    entry.machine.name
                )),
                State::Failed(error) => Some(format!(
                    "{subject} has failed on {}: {error}",
                    entry.machine.name
                )),
                _ => None,
            }),
    );
    lines
}

/// Returns a line for each setting that differs among the machines that use it. Values are left
/// out, since some are secret.
fn differences(machines: &[(&Machine, Fingerprints)]) -> Vec<String> {
    let keys: BTreeSet<&String> = machines
        .iter()
        .flat_map(|(_, fingerprints)| fingerprints.keys())
        .collect();
    let compare = |key: &String| {
        let uses = |role| role == Role::Server || role == Role::Worker && shared::is_for_nodes(key);
        let mut groups = BTreeMap::<Option<&String>, Vec<&str>>::new();
        for (machine, fingerprints) in machines.iter().filter(|(machine, _)| uses(machine.role)) {
            groups
                .entry(fingerprints.get(key))
                .or_default()
                .push(&machine.name);
        }
        let mut parts: Vec<String> = groups
            .iter()
            .map(|(value, names)| describe_group(value.is_some(), names))
            .collect();
        parts.sort();
        (parts.len() > 1).then(|| format!("{key} differs: {}", parts.join("; ")))
    };
    keys.into_iter().filter_map(compare).collect()
}

fn describe_group(is_set: bool, names: &[&str]) -> String {
    let (named, rest) = names.split_at(names.len().min(MAX_NAMED));
    let more = if rest.is_empty() {
        String::new()
    } else {
        format!(" and {} more", rest.len())
    };
    format!(
        "{} on {}{more}",
        if is_set { "one value" } else { "unset" },
        named.join(", ")
    )
}
