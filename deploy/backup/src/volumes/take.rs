//! Has all nodes copy their volumes. What fails for one volume goes into its record, and the others
//! are copied all the same.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use keelson_client::local_volumes::{node_of, state_of};
use keelson_client::{Client, ListOptions};
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, in_time, retry, say};
use keelson_volumes::State;
use keelson_volumes::copier::{Copied, Job, Occupancy, PathInspection, Source};
use serde::{Deserialize, Serialize};

use super::choice::{self, Choice};
use super::contents::Contents;
use super::copier::{Agent, Failure, run_here};
use super::record::Record;
use super::repository::{Repository, Rights};
use super::series::Series;
use crate::objects::Objects;

/// The number of nodes that copy at once. Each node copies one group of volumes at a time.
const PARALLEL_NODES: usize = 4;
const API_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for counting the volumes that are left out. A backup without volumes needs no API
/// server, and does not wait long for one.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a backup waits for a volume that is between two nodes.
const MOVE_TIMEOUT: Duration = Duration::from_secs(300);
const MOVE_POLL: Duration = Duration::from_secs(1);
/// How often a volume that has moved is tried, since its new node takes a moment to give the copy
/// its name.
const ATTEMPTS_AFTER_MOVE: usize = 3;
/// How long a backup waits for an agent that restarts, as in a rollout.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_POLL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Settings {
    /// The longest pause of pods, for the claims that name none.
    pub max_pause: Duration,
}

async fn choose(client: &Client, timeout: Duration) -> Result<Choice> {
    let (volumes, claims, namespaces) = (
        client.all::<PersistentVolume>(),
        client.all::<PersistentVolumeClaim>(),
        client.all::<Namespace>(),
    );
    let (nodes, all) = (client.all::<Node>(), ListOptions::default());
    let listed = async {
        tokio::try_join!(
            volumes.list(&all),
            claims.list(&all),
            namespaces.list(&all),
            nodes.list(&all)
        )
    };
    let (volumes, claims, namespaces, nodes) = in_time("list the volumes", timeout, listed).await?;
    Ok(choice::choose(
        volumes.items,
        claims.items,
        &namespaces.items,
        &nodes.items,
    ))
}

/// Returns a sentence for each reason why volumes are left out. `reason` is the one for the volumes
/// that are still wanted or lacking.
fn sentences(mut choice: Choice, reason: &'static str) -> Vec<String> {
    let remaining = choice.wanted.len() + choice.lacking.len();
    choice
        .left_out
        .extend((remaining > 0).then_some((reason, remaining)));
    let sentence = |reason: &str, count: usize| {
        format!("The data of {count} volume(s) is left out: {reason}.")
    };
    let mut sentences = Vec::from_iter(
        choice
            .left_out
            .iter()
            .map(|(reason, count)| sentence(reason, *count)),
    );
    if !choice.unclaimed.is_empty() {
        let reason = format!("no claim is bound to {}", choice.unclaimed.join(", "));
        sentences.push(sentence(&reason, choice.unclaimed.len()));
    }
    sentences
}

/// Returns the contents of a backup without volumes, which only say how many volumes are left out.
pub async fn count_left_out(layout: &Layout) -> Contents {
    let left_out = match async { choose(&api::client(layout)?, COUNT_TIMEOUT).await }.await {
        Ok(choice) => sentences(choice, "this is a backup with --no-volumes"),
        Err(_) => vec!["The data of all volumes is left out.".to_owned()],
    };
    Contents {
        left_out,
        ..Contents::default()
    }
}

struct Taking<'a> {
    layout: &'a Layout,
    client: Client,
    objects: &'a Objects<'a>,
    series: &'a Series,
    tag: &'a str,
    max_pause: Duration,
    /// Lets only one repository be prepared at a time, because deriving the key from the password
    /// takes 128 MiB.
    preparing: tokio::sync::Mutex<()>,
}

/// Copies the volumes and the pushed images into the series. `tag` marks the snapshots as this
/// backup's.
pub async fn take(
    layout: &Layout,
    objects: &Objects<'_>,
    series: &Series,
    tag: &str,
    Settings { max_pause }: Settings,
) -> Result<Contents> {
    let taking = Taking {
        layout,
        client: api::client(layout)?,
        objects,
        series,
        tag,
        max_pause,
        preparing: Default::default(),
    };
    let (existing, mut records) = (objects.directories(&series.path).await?, Vec::new());
    let Choice {
        wanted,
        mut lacking,
        ..
    } = choose(&taking.client, API_TIMEOUT).await?;
    for (volume, claim) in wanted {
        let names = [
            &claim.metadata.namespace,
            &claim.metadata.name,
            &volume.metadata.name,
        ]
        .map(|it| it.as_deref().unwrap_or_default());
        let repository = Repository::current(
            objects,
            &existing,
            &series.repository(names[0], names[1], names[2]),
        )
        .await?;
        let key = series.key(&repository);
        records.push(Record {
            key,
            repository,
            volume,
            claim,
            copied: Err(String::new()),
            read_back: None,
        });
    }
    let mut records = taking.of_all_nodes(records).await;
    taking.follow_moves(&mut records).await?;
    for record in &mut records {
        if let Some(state @ (State::Outdated | State::Behind)) = state_of(&record.volume).hold() {
            record.add_flaw(format!("the volume is {state}"));
        }
    }
    records.sort_by_key(Record::title);
    let images = super::pushed::take(layout, objects, series, tag).await?;

    let mut after = choose(&taking.client, API_TIMEOUT).await?;
    // A claim that was deleted or has opted out meanwhile does not make the backup partial.
    let copyable = after
        .wanted
        .iter()
        .filter_map(|(volume, _)| volume.metadata.name.as_deref());
    let still_wanted: HashSet<&str> = copyable
        .chain(after.lacking.iter().map(|it| it.volume.as_str()))
        .collect();
    records
        .retain(|record| record.flaws().is_empty() || still_wanted.contains(record.volume_name()));
    lacking.retain(|it| still_wanted.contains(it.volume.as_str()));
    let known: HashSet<&str> = records
        .iter()
        .map(Record::volume_name)
        .chain(lacking.iter().map(|it| it.volume.as_str()))
        .collect();
    after
        .wanted
        .retain(|(volume, _)| !known.contains(volume.metadata.name.as_deref().unwrap_or_default()));
    after
        .lacking
        .retain(|it| !known.contains(it.volume.as_str()));
    let mut claims_without_data = [
        std::mem::take(&mut after.unbound),
        taking.lost_among(&after.deleted).await,
    ]
    .concat();
    claims_without_data.extend(lacking.iter().map(|it| it.claim.clone()));
    Ok(Contents {
        lacking: lacking
            .into_iter()
            .map(|it| (it.claim, it.reason))
            .collect(),
        claims_without_data,
        records,
        images,
        left_out: sentences(after, "they were created during the backup"),
        ..Contents::default()
    })
}

impl Taking<'_> {
    async fn of_all_nodes(&self, records: Vec<Record>) -> Vec<Record> {
        let mut by_node: BTreeMap<String, Vec<Record>> = BTreeMap::new();
        for record in records {
            by_node
                .entry(record.node().to_owned())
                .or_default()
                .push(record);
        }
        let nodes =
            futures::stream::iter(by_node).map(|(node, records)| self.of_node(node, records));
        nodes.buffer_unordered(PARALLEL_NODES).concat().await
    }

    /// Copies those volumes again that have failed because they have gone to another node.
    async fn follow_moves(&self, records: &mut Vec<Record>) -> Result<()> {
        let mut moved = HashSet::new();
        for _ in 0..ATTEMPTS_AFTER_MOVE {
            let mut present = self.failed_volumes(records).await?;
            let deadline = Instant::now() + MOVE_TIMEOUT;
            while present
                .values()
                .any(|volume| state_of(volume).moves.holds_pods())
                && Instant::now() < deadline
            {
                tokio::time::sleep(MOVE_POLL).await;
                present = self.failed_volumes(records).await?;
            }
            let mut again = Vec::new();
            for record in std::mem::take(records) {
                let volume = present.remove(record.volume_name());
                if volume.as_ref().is_some_and(|volume| {
                    state_of(volume).generation() != state_of(&record.volume).generation()
                }) {
                    moved.insert(record.title());
                }
                match volume.filter(|_| moved.contains(&record.title())) {
                    Some(volume) => again.push(Record { volume, ..record }),
                    None => records.push(record),
                }
            }
            if again.is_empty() {
                break;
            }
            tokio::time::sleep(MOVE_POLL).await;
            records.extend(self.of_all_nodes(again).await);
        }
        Ok(())
    }

    /// Returns the volumes of the records without a whole copy as they are now, by their names.
    async fn failed_volumes(
        &self,
        records: &[Record],
    ) -> Result<HashMap<String, PersistentVolume>> {
        let failed: HashSet<_> = records
            .iter()
            .filter(|record| !record.flaws().is_empty())
            .map(Record::volume_name)
            .collect();
        let wanted = if failed.is_empty() {
            Vec::new()
        } else {
            choose(&self.client, API_TIMEOUT).await?.wanted
        };
        let named = wanted
            .into_iter()
            .filter_map(|(volume, _)| Some((volume.metadata.name.clone()?, volume)));
        Ok(named
            .filter(|(name, _)| failed.contains(name.as_str()))
            .collect())
    }

    /// Returns the deleted claims whose nodes do not show their data. Such a claim may have been
    /// deleted because its data was lost.
    async fn lost_among(&self, deleted: &[(String, PersistentVolume)]) -> Vec<String> {
        let (mut agents, mut lost) = (HashMap::new(), Vec::new());
        for (claim, volume) in deleted {
            let node = node_of(volume).unwrap_or_default();
            if !agents.contains_key(node) {
                agents.insert(node, self.connect(node).await);
            }
            let job = Job::Has {
                name: volume.metadata.name.clone().unwrap_or_default(),
                inspect: None,
            };
            let has_data = match (&agents[node], Record::hand_made_path(volume)) {
                (Ok(agent), Some(path)) => agent
                    .inspect_path(path)
                    .await
                    .is_ok_and(|it| it.occupancy == Occupancy::Occupied),
                (Ok(agent), None) => agent.run(claim, &job, &mut []).await.unwrap_or(false),
                (Err(_), _) => false,
            };
            lost.extend((!has_data).then(|| claim.clone()));
        }
        lost
    }

    async fn connect(&self, node: &str) -> Result<Agent> {
        Agent::connect(
            self.layout,
            &in_time(
                "read its node",
                API_TIMEOUT,
                self.client.all::<Node>().get(node),
            )
            .await?,
        )
        .await
    }

    async fn of_node(&self, node: String, mut records: Vec<Record>) -> Vec<Record> {
        let reached = async {
            let own = ListOptions::fields(format!("spec.nodeName={node}"));
            let pods = in_time(
                "list its pods",
                API_TIMEOUT,
                self.client.all::<Pod>().list(&own),
            )
            .await?
            .items;
            Ok((self.connect(&node).await?, pods))
        };
        let (mut agent, pods) = match reached.await {
            Ok(reached) => reached,
            Err(error) => {
                note(&mut records, Err(error));
                return records;
            }
        };
        // A path that cannot be copied must not cost the other volumes of its pod their copies.
        let (mut copyable, mut refused) = (Vec::new(), Vec::new());
        for mut record in records {
            match require_directory(&agent, &record).await {
                Ok(()) => copyable.push(record),
                Err(error) => {
                    note(std::slice::from_mut(&mut record), Err(error));
                    refused.push(record);
                }
            }
        }
        // A node that has not come back is not waited for again.
        let (mut groups, mut may_wait) = (choice::groups(copyable, &pods), true);
        for group in &mut groups {
            let mut outcome = self.copy(&agent, group).await;
            if let Err(Failure::Interrupted(error)) = &outcome
                && std::mem::take(&mut may_wait)
            {
                say!("Waiting for the agent of {node}, to copy again: {error}");
                if let Ok(restarted) = retry(RESTART_TIMEOUT, RESTART_POLL, async || {
                    self.connect(&node).await
                })
                .await
                {
                    (agent, may_wait) = (restarted, true);
                    outcome = self.copy(&agent, group).await;
                }
            }
            note(group, outcome.map_err(Failure::into_error));
        }
        groups.push(refused);
        groups.concat()
    }

    async fn copy(&self, agent: &Agent, group: &[Record]) -> Result<Vec<Copied>, Failure> {
        let title = Vec::from_iter(group.iter().map(Record::title)).join(", ");
        let (mut repositories, mut volumes) = (Vec::new(), Vec::new());
        for record in group {
            let mut repository = Repository::new(self.objects, &record.repository, Rights::All);
            let prepare = Job::Prepare {
                key: record.key.clone(),
                password: self.series.password.clone(),
            };
            let _alone = self.preparing.lock().await;
            if !run_here::<bool>(&title, &prepare, &mut repository, None).await? {
                repository.retire().await?;
                return Err(Error::new(format!(
                    "{} is damaged, and the next backup copies all anew",
                    record.repository
                ))
                .into());
            }
            repository.rights = Rights::Append;
            repositories.push(repository);
            volumes.push(Source {
                name: record.volume_name().to_owned(),
                path: Record::hand_made_path(&record.volume).map(str::to_owned),
                key: record.key.clone(),
                tag: self.tag.to_owned(),
            });
        }
        let job = Job::BackUp {
            volumes,
            max_pause: choice::max_pause(group, self.max_pause),
        };
        let copies = agent.attempt(&title, &job, &mut repositories).await?;
        for repository in &repositories {
            repository.require_known_packs().await?;
        }
        Ok(copies)
    }
}

/// Fails if the volume is hand-made, and its node has no directory at its path that can be copied.
async fn require_directory(agent: &Agent, record: &Record) -> Result<()> {
    let Some(path) = Record::hand_made_path(&record.volume) else {
        return Ok(());
    };
    let PathInspection { occupancy, .. } = agent.inspect_path(path).await?;
    match occupancy {
        Occupancy::Missing => Err(Error::new(format!("the path {path} does not exist"))),
        Occupancy::Unfinished => Err(Error::new(format!("the restore into {path} is unfinished"))),
        Occupancy::Empty | Occupancy::Occupied => Ok(()),
    }
}

fn note(records: &mut [Record], outcome: Result<Vec<Copied>>) {
    for (position, record) in records.iter_mut().enumerate() {
        let copies = outcome.as_ref().map_err(Error::to_string);
        record.copied = copies.and_then(|all| {
            all.get(position)
                .cloned()
                .ok_or_else(|| "the node has left it out".to_owned())
        });
        say!("{}", record.summary());
    }
}
