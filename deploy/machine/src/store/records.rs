//! The record that each member of the store keeps outside its data directory: that it has had data,
//! and how a repair is going.

use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use keelson_terminal::{Error, Result};
use serde::Deserialize;

use crate::cluster::{Cluster, Layout};
use crate::files;

/// A repair is mentioned for so long, since its cause may be a disk that is failing.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(7 * 24);

/// What `keelson` reads of it. The member itself checks and writes it.
#[derive(Default, Deserialize)]
struct Record {
    member: Option<Identity>,
    repair: Option<Repair>,
}

#[derive(Deserialize)]
struct Identity {
    cluster_id: u64,
    member_id: u64,
    #[serde(default)]
    others: Vec<Peer>,
}

#[derive(Deserialize)]
struct Peer {
    urls: Vec<String>,
}

#[derive(Deserialize)]
struct Repair {
    phase: Phase,
    cause: String,
    since: i64,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Phase {
    Outvoted,
    Waiting,
    CatchingUp,
    Done,
    Impossible,
}

/// A damaged file tells nothing. The member finds that too when it starts, and writes its record
/// anew.
fn read<T: for<'de> Deserialize<'de>>(file: &std::path::Path) -> Option<T> {
    serde_json::from_slice(&keelson_files::read_editable(file).ok()?).ok()
}

fn record(layout: &Layout, member: &str) -> Record {
    read(&layout.member_record(member)).unwrap_or_default()
}

fn repairs(layout: &Layout, cluster: &Cluster) -> impl Iterator<Item = (String, Repair)> {
    cluster
        .member_names()
        .into_iter()
        .filter_map(|member| Some((member.clone(), record(layout, &member).repair?)))
}

/// The ID under which the member took part last. Its directory can be an old copy, or missing.
pub fn member_id(layout: &Layout, member: &str) -> Option<u64> {
    let of_data: Option<Identity> = read(&layout.store(member).join("member.json"));
    let recorded = record(layout, member).member;
    let recorded = recorded.filter(|recorded| {
        of_data
            .as_ref()
            .is_none_or(|data| data.cluster_id == recorded.cluster_id)
    });
    recorded.or(of_data).map(|identity| identity.member_id)
}

/// One for each other member of the store, as this member last knew them.
pub fn peer_urls(layout: &Layout, member: &str) -> Vec<String> {
    let others = record(layout, member)
        .member
        .into_iter()
        .flat_map(|own| own.others);
    others
        .filter_map(|peer| peer.urls.into_iter().next())
        .collect()
}

/// The member changes its ID and gets its vote back by itself then.
pub fn is_repairing(layout: &Layout, member: &str) -> bool {
    record(layout, member)
        .repair
        .is_some_and(|repair| repair.phase != Phase::Done)
}

/// Whether a member of this machine has found its data damaged, and has no other member.
pub fn is_beyond_repair(layout: &Layout, cluster: &Cluster) -> bool {
    repairs(layout, cluster).any(|(_, repair)| repair.phase == Phase::Impossible)
}

/// Whether a member of this machine waits for others to repair it.
pub fn is_waiting(layout: &Layout, cluster: &Cluster) -> bool {
    repairs(layout, cluster).any(|(_, repair)| repair.phase == Phase::Waiting)
}

/// One line for each member of this machine that does not have its data.
pub fn problems(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let describe = |(member, Repair { phase, cause, .. })| {
        let state = match phase {
            Phase::Done => return None,
            Phase::Impossible => "does not start, and no other member can repair it",
            Phase::Outvoted | Phase::Waiting => "waits for the other members to repair it",
            Phase::CatchingUp => "is repairing itself from the others",
        };
        Some(format!("store member {member} {state}: {cause}"))
    };
    repairs(layout, cluster).filter_map(describe).collect()
}

/// One line for each member of this machine that has repaired itself lately.
pub fn notes(layout: &Layout, cluster: &Cluster) -> Vec<String> {
    let describe = |(
        member,
        Repair {
            phase,
            cause,
            since,
        },
    )| {
        let time = Timestamp::from_second(since)
            .ok()
            .filter(|time| Timestamp::now().duration_since(*time) < REMEMBERED)?;
        (phase == Phase::Done).then(|| {
            format!("Store member {member} repaired itself at {time}; check its disk: {cause}.")
        })
    };
    repairs(layout, cluster).filter_map(describe).collect()
}

/// For a new cluster, before its `cluster.json` is written. The directory tells it from a cluster
/// of an earlier release, whose members have kept no record.
pub fn prepare(layout: &Layout) -> Result<()> {
    files::remove(&layout.member_records())?;
    files::directory(&layout.member_records(), 0o700)
}

/// Members of an earlier release have no record that would keep them from founding an empty store.
pub fn refuse_unrecorded_loss(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let has_files = |member: &String| !files::names(&layout.store(member)).is_empty();
    if !cluster.is_alone()
        || layout.member_records().exists()
        || cluster.member_names().iter().any(has_files)
    {
        return Ok(());
    }
    Err(Error::new(format!(
        "this cluster exists, and {} has no data",
        layout.state().join("store").display()
    ))
    .hint("mount its disk, or restore a backup; to start anew instead: keelson down --purge"))
}

fn identity(file: &Path, field: &str) -> Option<u64> {
    serde_json::from_slice::<serde_json::Value>(&keelson_files::read_editable(file).ok()?).ok()?
        [field]
        .as_u64()
}

/// The ID of the store that a member's data belongs to.
pub fn store_id(layout: &Layout, member: &str) -> Option<u64> {
    identity(&layout.store(member).join("member.json"), "cluster_id")
}

/// Returns the IDs of this machine's members that have ever started, even if their data is gone.
pub fn member_ids(layout: &Layout, cluster: &Cluster) -> Vec<u64> {
    let id = |name: &String| {
        let files = [
            layout.store(name).join("member.json"),
            layout.configuration().join(format!("members/{name}.json")),
        ];
        files.iter().find_map(|file| identity(file, "member_id"))
    };
    cluster.member_names().iter().filter_map(id).collect()
}

/// Whether a member of this machine has ever started.
pub fn has_data(layout: &Layout, cluster: &Cluster) -> bool {
    cluster
        .member_names()
        .iter()
        .any(|name| layout.store(name).join("member.json").exists())
}
