//! `keelson volumes`: where each claim's data is, how much it is, the state of its backups, and
//! which retired copies the nodes keep.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use clap::Args;
use futures::StreamExt as _;
use jiff::Timestamp;
use keelson_objects::meta;
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Result, in_time, output};
use keelson_volumes::backups::{ClaimReport, Report, Severity};
use keelson_volumes::moves::{self, Stage};
use keelson_volumes::retired::Retired;
use keelson_volumes::standby::Checks;
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::{State, Summary, Volume};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::history::when;

const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a node's power cut, each idle connection that the API server still has to it fails one
/// request.
const NODE_ATTEMPTS: usize = 8;
const PARALLEL_NODES: usize = 32;
const UNKNOWN: &str = "-";

/// Show the node, the use and the last backup of each PersistentVolumeClaim, and the retired
/// copies, in all namespaces unless one is named
#[derive(Args)]
#[group(id = "volumes")]
pub struct Options {}

/// What the user may not read, or a node does not tell, is `None`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Claim {
    pub namespace: String,
    pub name: String,
    status: String,
    storage_class: Option<String>,
    volume: Option<String>,
    requested: Option<String>,
    node: Option<String>,
    used_bytes: Option<u64>,
    /// This is `None` if the last backup is missing or damaged.
    last_backup: Option<String>,
    read_back: Option<String>,
    backup: Option<Report>,
    #[serde(skip_serializing_if = "Option::is_none")]
    standby: Option<Summary>,
    #[serde(rename = "move", skip_serializing_if = "Option::is_none")]
    moving: Option<Moving>,
    /// This is false for a claim that is not bound, and for a user who may not read
    /// PersistentVolumes.
    #[serde(skip)]
    pub is_volume_known: bool,
}

/// A move of the claim's volume that is requested or under way.
#[derive(Serialize)]
struct Moving {
    progress: String,
    /// The share of the data that has been copied, from 0 to 1.
    copied: f64,
}

impl Moving {
    fn of(moves: &moves::State) -> Option<Moving> {
        moves.phase()?;
        let copied = match moves.stage() {
            Some(Stage::Copying { sent, total }) => {
                (*sent as f64 / (*total).max(1) as f64).min(1.0)
            }
            Some(Stage::Ready) => 1.0,
            _ if moves.left_for().is_some() => 1.0,
            _ => 0.0,
        };
        Some(Moving {
            progress: moves.progress(),
            copied,
        })
    }
}

impl Claim {
    pub const COLUMNS: [&str; 4] = ["Node", "Used", "Backup", "Last backup"];

    pub fn cells(&self) -> [String; 4] {
        let has_none = self
            .backup
            .as_ref()
            .is_some_and(|it| it.taken.is_none() && it.severity != Severity::None);
        let last_backup = self
            .last_backup
            .as_deref()
            .map(when::shown)
            .or(has_none.then(|| "never".to_owned()));
        let state = self.backup.as_ref().map(|backup| backup.state.to_string());
        [
            self.node.clone(),
            self.used_bytes.map(output::size),
            state,
            last_backup,
        ]
        .map(|cell| cell.unwrap_or(UNKNOWN.to_owned()))
    }
}

#[derive(Default, Deserialize)]
pub(crate) struct List {
    pub items: Vec<Value>,
}

#[derive(Deserialize)]
struct Backups {
    claims: Vec<ClaimReport>,
}

/// Returns the backup states of the claims. The API server also tells them to a user who may not
/// read PersistentVolumes. If it is of an earlier release, they are derived here from the volumes
/// that the user could list.
async fn backups(
    remote: &Remote,
    namespace: &str,
    claims: &[Value],
    volumes: &[Value],
) -> Vec<ClaimReport> {
    match remote
        .get(&keelson_path("backups", &[("namespace", namespace)]))
        .await
    {
        Ok(Backups { claims }) => claims,
        Err(_) if volumes.is_empty() => Vec::new(),
        Err(_) => {
            let namespaces: List = remote.get("/api/v1/namespaces").await.unwrap_or_default();
            ClaimReport::of_all(claims, volumes, &namespaces.items, Timestamp::now())
        }
    }
}

/// An empty namespace stands for all.
pub(crate) async fn claims(remote: &Remote, namespace: &str) -> Result<Vec<Claim>> {
    let within = if namespace.is_empty() {
        String::new()
    } else {
        format!("/namespaces/{namespace}")
    };
    let listed: List = remote
        .get(&format!("/api/v1{within}/persistentvolumeclaims"))
        .await?;
    let volumes: List = remote
        .get("/api/v1/persistentvolumes")
        .await
        .unwrap_or_default();
    let backups = backups(remote, namespace, &listed.items, &volumes.items).await;
    let backups: HashMap<_, _> = backups
        .iter()
        .map(|it| ((&*it.namespace, &*it.name), &it.report))
        .collect();
    let in_seconds = |time: Timestamp| format!("{time:.0}");
    let volumes: HashMap<_, _> = volumes
        .items
        .iter()
        .filter_map(|it| Some((it["spec"]["claimRef"]["uid"].as_str()?, it)))
        .collect();
    let has_standbys = volumes
        .values()
        .any(|volume| meta::label(volume, keelson_volumes::standby::NODE).is_some());
    let known: List = if has_standbys {
        remote.get("/api/v1/nodes").await.unwrap_or_default()
    } else {
        List::default()
    };
    let find_node = |name: &str| {
        known
            .items
            .iter()
            .find(|node| meta::name(node) == name)
            .cloned()
    };
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let mut claims = Vec::new();
    let mut nodes = BTreeSet::new();
    for claim in &listed.items {
        let volume = volumes
            .get(meta::uid(claim))
            .copied()
            .unwrap_or(&Value::Null);
        let state = Volume::of_value(volume);
        let backup = backups
            .get(&(meta::namespace(claim), meta::name(claim)))
            .copied();
        nodes.extend(meta::label(volume, NODE));
        claims.push(Claim {
            namespace: meta::namespace(claim).to_owned(),
            name: meta::name(claim).to_owned(),
            status: status(claim, &state).to_owned(),
            storage_class: text(&claim["spec"]["storageClassName"]),
            volume: text(&claim["spec"]["volumeName"]),
            requested: text(&claim["spec"]["resources"]["requests"]["storage"]),
            node: meta::label(volume, NODE).map(str::to_owned),
            used_bytes: None,
            last_backup: backup.and_then(Report::last_whole_backup).map(in_seconds),
            read_back: backup.and_then(|backup| backup.read_back).map(in_seconds),
            backup: backup.cloned(),
            standby: Summary::of(volume, find_node, keelson_objects::time::now().as_second()),
            moving: Moving::of(&state.moves),
            is_volume_known: !volume.is_null(),
        });
    }
    let measure = async |node: &str| (node.to_owned(), used_bytes(remote, node).await);
    let used: HashMap<String, HashMap<String, u64>> = futures::stream::iter(nodes)
        .map(&measure)
        .buffer_unordered(PARALLEL_NODES)
        .collect()
        .await;
    for claim in &mut claims {
        claim.used_bytes = claim
            .node
            .as_ref()
            .and_then(|node| used.get(node)?.get(claim.volume.as_ref()?).copied());
    }
    Ok(claims)
}

/// Returns the state of the claim's volume, or else the claim's phase.
fn status<'a>(claim: &'a Value, volume: &Volume) -> &'a str {
    let state = volume
        .states()
        .chain(volume.is_missing().then_some(State::Lost))
        .find_map(State::status);
    state
        .or(claim["status"]["phase"].as_str())
        .unwrap_or_default()
}

/// Returns the bytes in each of a node's volumes by its name, and nothing if the node does not
/// respond.
pub async fn used_bytes(remote: &Remote, node: &str) -> HashMap<String, u64> {
    read_stats(remote, node, "volumes").await
}

/// Returns a node's retired copies and leftovers, and nothing if the node does not respond.
pub async fn retired_on(remote: &Remote, node: &str) -> Vec<Retired> {
    read_stats(remote, node, "retired-copies").await
}

async fn read_stats<T: DeserializeOwned + Default>(remote: &Remote, node: &str, page: &str) -> T {
    let path = format!("/api/v1/nodes/{node}/proxy/stats/{page}");
    let read = async {
        for _ in 1..NODE_ATTEMPTS {
            if let Ok(read) = remote.get(&path).await {
                return Ok(read);
            }
        }
        remote.get(&path).await
    };
    in_time("ask a node", NODE_TIMEOUT, read)
        .await
        .unwrap_or_default()
}

#[derive(Serialize)]
struct RetiredOn {
    node: String,
    #[serde(flatten)]
    copy: Retired,
}

/// Returns the retired copies of all nodes that are up, and none to a user who may not ask nodes.
async fn retired(remote: &Remote, namespace: &str) -> Vec<RetiredOn> {
    let nodes: List = remote.get("/api/v1/nodes").await.unwrap_or_default();
    let is_ready = |node: &&Value| {
        let mut conditions = node["status"]["conditions"]
            .as_array()
            .into_iter()
            .flatten();
        conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
    };
    let list = async |node: &Value| {
        let copies = retired_on(remote, meta::name(node)).await;
        Vec::from_iter(copies.into_iter().map(|copy| RetiredOn {
            node: meta::name(node).to_owned(),
            copy,
        }))
    };
    let mut all = futures::stream::iter(nodes.items.iter().filter(is_ready))
        .map(&list)
        .buffered(PARALLEL_NODES)
        .concat()
        .await;
    all.retain(|it| {
        namespace.is_empty()
            || it
                .copy
                .owner
                .as_ref()
                .is_some_and(|owner| owner.namespace == namespace)
    });
    all
}

fn time_of(second: i64) -> String {
    when::shown(
        &Timestamp::from_second(second)
            .unwrap_or_default()
            .to_string(),
    )
}

fn last_check(checks: Checks) -> String {
    let damage = checks
        .damaged_at
        .map(|time| format!(", damage found {}", time_of(time)))
        .unwrap_or_default();
    checks.checked_at.map_or("never".to_owned(), time_of) + &damage
}

fn retired_table(retired: Vec<RetiredOn>) -> Vec<String> {
    let row = |RetiredOn { node, copy }| {
        let freed = match copy.freed_at() {
            Some(time) => time_of(time),
            None if copy.gives_way() => "by the next check".to_owned(),
            None => "only by you".to_owned(),
        };
        let size = copy.bytes.map_or(UNKNOWN.to_owned(), output::size);
        [
            copy.id.clone(),
            copy.title(),
            node,
            copy.kind.to_string(),
            size,
            time_of(copy.since),
            freed,
        ]
    };
    let heading = [
        "RETIRED COPY",
        "OF",
        "NODE",
        "KIND",
        "SIZE",
        "RETIRED",
        "FREED",
    ];
    let advice = "`keelson volume recover ID` makes a claim of one, and `keelson volume erase ID` frees it now.";
    [String::new()]
        .into_iter()
        .chain(output::table(heading, retired.into_iter().map(row)))
        .chain([advice.into()])
        .collect()
}

pub async fn volumes(common: &keelson_remote::Options) -> Result<()> {
    let (remote, namespace) = (
        Remote::connect(common).await?,
        common.namespace.as_deref().unwrap_or_default(),
    );
    let (claims, retired) = futures::join!(claims(&remote, namespace), retired(&remote, namespace));
    let claims = claims?;
    let row = |claim: Claim| {
        let [node, used, backup, last_backup] = claim.cells();
        let Report { place, seen, .. } = claim.backup.unwrap_or_default();
        let class = claim.storage_class.unwrap_or(UNKNOWN.to_owned());
        let protected = claim.standby.as_ref().map(|it| {
            it.unprotected
                .as_ref()
                .map_or("yes".to_owned(), |why| format!("no: {why}"))
        });
        let checked = claim
            .standby
            .as_ref()
            .filter(|it| it.node.is_some())
            .map(|it| last_check(it.checks));
        let standby = claim.standby.map(|it| {
            if it.node.is_some() {
                it.to_string()
            } else {
                "no node".to_owned()
            }
        });
        [
            claim.namespace,
            claim.name,
            claim.status,
            node,
            used,
            claim.requested.unwrap_or_default(),
            backup,
            last_backup,
            class,
            standby.unwrap_or(UNKNOWN.to_owned()),
            claim
                .read_back
                .as_deref()
                .map_or(UNKNOWN.to_owned(), when::shown),
            place.map_or(UNKNOWN.to_owned(), |place| place.to_string()),
            seen.map_or(UNKNOWN.to_owned(), |time| time_of(time.as_second())),
            checked.unwrap_or(UNKNOWN.to_owned()),
            protected.unwrap_or(UNKNOWN.to_owned()),
        ]
    };
    let heading = [
        "NAMESPACE",
        "CLAIM",
        "STATUS",
        "NODE",
        "USED",
        "REQUESTED",
        "BACKUP",
        "LAST BACKUP",
        "CLASS",
        "STANDBY",
        "READ BACK",
        "BACKUP PLACE",
        "BACKUP SEEN",
        "CHECKED",
        "PROTECTED",
    ];
    match common.output {
        Format::Json => output::json(&json!({ "claims": claims, "retiredCopies": retired })),
        Format::Text => {
            output::lines(output::table(heading, claims.into_iter().map(row)))?;
            if retired.is_empty() {
                Ok(())
            } else {
                output::lines(retired_table(retired))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_has_copied_between_nothing_and_all() {
        let copied = |report: Value| {
            let current = json!({ "id": "1", "to": "b" }).to_string();
            let annotations = json!({ moves::MOVE: current, moves::REPORT: report.to_string() });
            Moving::of(
                &Volume::of_value(&json!({ "metadata": { "annotations": annotations } })).moves,
            )
            .map(|it| it.copied)
        };
        let copying = |sent: u64, total: u64| {
            copied(
                json!({ "progress": { "id": "1", "stage": { "copying": { "sent": sent, "total": total } } } }),
            )
        };
        assert_eq!(
            [copying(1, 4), copying(5, 4), copying(0, 0)],
            [Some(0.25), Some(1.0), Some(0.0)]
        );
        assert_eq!(
            copied(json!({ "progress": { "id": "earlier", "stage": "ready" } })),
            Some(0.0)
        );
        assert_eq!(
            copied(json!({ "left": { "to": "b", "generation": 1 } })),
            Some(1.0)
        );
        assert!(Moving::of(&moves::State::default()).is_none());
    }
}
