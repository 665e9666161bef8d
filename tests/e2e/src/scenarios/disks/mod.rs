//! Machines whose disks lose what was not synced, change what was written, or are not there.

mod backup_states;
mod backups;
mod claims;
mod copies;
mod damage;
mod database;
mod deleted_claims;
mod failover;
mod moves;
mod postgres;
mod power_cuts;
mod retired;
mod sized;
mod standbys;
mod volume_bench;
mod volume_moves;
mod volumes;

use std::ops::Range;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
pub(super) use database::Database;
pub(super) use failover::{cut_off, reconnect};
use keelson_harness::{
    Disk, FileSystem, Fleet, Machine, REGISTRY_PASSWORD, REGISTRY_USER, Registry, Result, Scenario,
    WIRE, eventually, kept_logs, self_checking,
};
use serde_json::{Value, json};

use super::World;
use super::operations::call;

pub const SCENARIOS: [Scenario<World>; 55] = [
    Scenario::apart(
        "fast-failover",
        failover::fencing::stops_a_pod_before_it_is_replaced,
    ),
    Scenario::apart(
        "fast-failover-paused",
        failover::fencing::refuses_a_pod_that_outlives_its_lease,
    )
    .slow(),
    Scenario::apart(
        "fast-failover-restarts",
        failover::fencing::stops_pods_only_without_a_majority,
    )
    .slow(),
    Scenario::apart(
        "postgres-replication",
        failover::postgres::replication_loses_nothing,
    )
    .slow(),
    Scenario::apart("postgres-shutdowns", failover::ordinary_days::lose_no_row).slow(),
    Scenario::apart(
        "postgres-dead-disks",
        failover::ordinary_days::outlive_their_disks,
    )
    .slow(),
    Scenario::apart(
        "postgres-forced-deletion",
        failover::ordinary_days::outlive_a_forced_deletion,
    )
    .slow(),
    Scenario::apart("disks-power-cuts", || power_cuts::a_few(0)),
    Scenario::apart("disks-power-cuts-on-xfs", || power_cuts::a_few(1)).slow(),
    Scenario::apart("disks-damaged-files", damage::a_few),
    Scenario::apart("disks-moved-data", moves::copied_unmounted_and_deleted),
    Scenario::apart("disks-lost-volumes", volumes::never_replaced_by_nothing),
    Scenario::apart(
        "disks-deleted-claims",
        deleted_claims::come_back_with_their_data,
    ),
    Scenario::apart(
        "backup-defaults",
        backups::of_the_cluster::is_whole_and_encrypted_by_default,
    ),
    Scenario::apart(
        "backup-schedule-imported",
        backups::of_the_cluster::takes_in_the_schedules_of_an_earlier_release,
    )
    .slow(),
    Scenario::apart(
        "backup-schedule-taken-over",
        backups::of_the_cluster::outlives_its_server,
    )
    .slow(),
    Scenario::apart(
        "backup-schedule-restored",
        backups::of_the_cluster::resumes_after_a_restore_unless_the_original_lives,
    )
    .slow(),
    Scenario::apart("backup-states", backup_states::follow_the_destination).slow(),
    Scenario::apart("volume-backups", backups::restores::on_fewer_machines),
    Scenario::apart("volume-backups-in-parts", backups::restores::in_parts).slow(),
    Scenario::apart("volume-backups-paused", backups::pauses::always_end).slow(),
    Scenario::apart(
        "volume-backups-scheduled",
        backups::schedules::partial_backups_push_out_no_whole_one,
    )
    .slow(),
    Scenario::apart(
        "volume-backups-kept",
        backups::last_copies::outlast_a_schedule,
    ),
    Scenario::apart(
        "volume-backups-leftovers",
        backups::last_copies::are_told_from_leftovers,
    )
    .slow(),
    Scenario::apart(
        "volume-moves-in-backups",
        volume_moves::are_followed_by_a_backup,
    )
    .slow(),
    Scenario::apart("volume-moves", volume_moves::with_their_pod),
    Scenario::apart("volume-moves-in-drains", volume_moves::in_drains).slow(),
    Scenario::apart("volume-moves-and-restores", volume_moves::outlast_a_restore).slow(),
    Scenario::apart("sized-volumes", sized::grow_and_have_snapshots),
    Scenario::apart(
        "sized-conversion-and-restore",
        sized::are_converted_moved_and_restored,
    )
    .slow(),
    Scenario::apart("sized-block-devices", sized::are_block_devices).slow(),
    Scenario::apart("sized-classes", sized::classes::are_obeyed),
    Scenario::apart("sized-damage", sized::damage::is_shown_and_restored).slow(),
    Scenario::apart("sized-losses", sized::losses::are_foreseen_and_undone).slow(),
    Scenario::apart("sized-overbooking", sized::room::is_not_overbooked).slow(),
    Scenario::apart("sized-short-disk", sized::room::is_made_in_order).slow(),
    Scenario::apart("retired-copies", retired::come_back_as_claims),
    Scenario::apart(
        "copies-and-backup-servers",
        copies::outlast_the_server_of_their_backups,
    )
    .slow(),
    Scenario::apart(
        "copies-after-a-restore",
        copies::outlast_a_restore_from_before_the_pair,
    )
    .slow(),
    Scenario::apart(
        "copies-after-a-move",
        copies::outlast_a_restore_from_before_a_move,
    )
    .slow(),
    Scenario::apart("copies-on-older-disks", copies::outlast_older_disks).slow(),
    Scenario::apart("copies-without-successors", copies::outlast_lost_successors).slow(),
    Scenario::apart("copies-with-damage", copies::outlast_damage).slow(),
    Scenario::apart("copies-of-a-lost-node", copies::outlast_a_lost_node).slow(),
    Scenario::apart(
        "copies-after-a-deletion",
        copies::outlast_a_deletion_beside_a_standby,
    )
    .slow(),
    Scenario::apart("standby-last-copy", retired::outlast_an_older_backup).slow(),
    Scenario::apart("standby-damage", retired::damage_is_repaired).slow(),
    Scenario::apart("standby-drains", standbys::shorten_drains).slow(),
    Scenario::apart("standby-failovers", standbys::take_over).slow(),
    Scenario::apart("standby-restores", standbys::outlast_a_restore).slow(),
    Scenario::apart("standby-lost-nodes", standbys::are_replaced).slow(),
    Scenario::apart("standby-older-disk", standbys::outlast_an_older_disk).slow(),
    Scenario::apart(
        "standby-without-room",
        standbys::take_over_only_what_they_can_run,
    )
    .slow(),
    Scenario::apart("standby-last-writes", standbys::get_the_last_writes).slow(),
    Scenario::apart("standby-old-writers", standbys::refuse_an_old_writer).slow(),
];

pub const LONG: [Scenario<World>; 13] = [
    Scenario::apart("postgres-failover", failover::postgres::seeded),
    Scenario::apart(
        "postgres-broken-link",
        failover::ordinary_days::outlive_a_broken_link,
    ),
    Scenario::apart("copy-sequences", copies::seeded),
    Scenario::apart("standby-bench", volume_bench::standby),
    Scenario::apart("machine-power-cuts", power_cuts::many),
    Scenario::apart("every-file-damaged", damage::all),
    Scenario::apart("postgres-backups", backups::postgres::seeded),
    Scenario::apart("postgres-hooks", backups::postgres::with_hooks),
    Scenario::apart("postgres-moves", || postgres::seeded("standard")),
    Scenario::apart("postgres-sized", || postgres::seeded("sized")),
    Scenario::apart("commit-bench", volume_bench::commits),
    Scenario::apart("volume-bench", volume_bench::postgres),
    Scenario::apart("idle-volume-bench", volume_bench::idle),
];

const DEFAULT: &str = "/api/v1/namespaces/default";
const REGISTRY_PORT: u16 = 5000;
const DISK_BYTES: u64 = 4 << 30;

pub(super) fn seeds() -> Result<Range<u64>> {
    super::machines::seeds("0..2")
}

/// A wire with a registry.
struct Site {
    registry: Registry,
    fleet: Fleet,
    directory: tempfile::TempDir,
}

impl Site {
    fn new() -> Result<Site> {
        let (fleet, directory) = (Fleet::new()?, tempfile::tempdir()?);
        let registry = fleet.on_the_wire(|| {
            Registry::start(WIRE, REGISTRY_PORT, &directory.path().join("registry"))
        })?;
        Ok(Site {
            registry,
            fleet,
            directory,
        })
    }

    /// An image that no other shares a layer with.
    fn push(&self, tag: &str) -> Result<String> {
        self.fleet
            .on_the_wire(|| self.registry.push(&self_checking(tag)?, "checked", tag))
    }
}

/// With `up` or `join ...`.
fn start(machine: &Machine, words: &str) -> Result<String> {
    machine.shell(&starting(machine, words)?)
}

fn starting(machine: &Machine, words: &str) -> Result<String> {
    machine.starting(&format!(
        "{words} --flag=nodeagent=--insecure-registry={WIRE}:{REGISTRY_PORT}"
    ))
}

/// For all of the machine's root. It is mounted only in the machine's own namespace.
pub(super) fn new_disk(
    machine: &Machine,
    file_system: FileSystem,
    has_tmpfs: bool,
) -> Result<Disk> {
    let disk = Disk::format(file_system, DISK_BYTES, machine.cluster.root())?;
    mount(machine, &disk, has_tmpfs)?;
    Ok(disk)
}

/// Below a `--root`, `run` is seldom a tmpfs, and then outlives a reboot.
pub(super) fn mount(machine: &Machine, disk: &Disk, has_tmpfs: bool) -> Result<()> {
    machine.within(|| disk.mount())?;
    if !has_tmpfs {
        return Ok(());
    }
    let run = machine.cluster.root().join("run").display().to_string();
    machine
        .shell(&format!("mkdir -p {run}; mount -t tmpfs none {run}"))
        .map(drop)
}

/// Returns a shell pattern for the directory of the machine's sized volumes.
pub(super) fn images_of(machine: &Machine) -> String {
    format!(
        "{}/var/lib/keelson/nodes/*/agent/volumes/.sized",
        machine.cluster.root().display()
    )
}

fn get(server: &Machine, below: &str) -> Result<Value> {
    call(server, "GET", &format!("{DEFAULT}/{below}"), None)
}

fn post(server: &Machine, kind: &str, object: Value) -> Result<Value> {
    call(server, "POST", &format!("{DEFAULT}/{kind}"), Some(object))
}

/// Until it is there: a new namespace admits no pod before it has its ServiceAccount.
fn create(server: &Machine, kind: &str, object: &Value) -> Result<()> {
    let name = object["metadata"]["name"]
        .as_str()
        .ok_or("an object has a name")?;
    let created =
        || get(server, &format!("{kind}/{name}")).or_else(|_| post(server, kind, object.clone()));
    eventually(&format!("{kind}/{name} is created"), created).map(drop)
}

/// What [`pod`] refers to.
fn prepare(server: &Machine) -> Result<()> {
    let auth = STANDARD.encode(format!("{REGISTRY_USER}:{REGISTRY_PASSWORD}"));
    let auths =
        json!({ "auths": { format!("{WIRE}:{REGISTRY_PORT}"): { "auth": auth } } }).to_string();
    let secret = json!({
        "metadata": { "name": "pull" }, "type": "kubernetes.io/dockerconfigjson", "stringData": { ".dockerconfigjson": auths },
    });
    create(server, "secrets", &secret)?;
    create(
        server,
        "configmaps",
        &json!({ "metadata": { "name": "settings" }, "data": { "word": "whole" } }),
    )
}

fn claim(name: &str) -> Value {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// It has the claim of its own name at /data, and ends at once unless its image and its ConfigMap
/// are whole.
fn pod(name: &str, image: &str, node: &str) -> Value {
    let script = "set -e; sha256sum -c /checksums; grep -x whole /settings/word; trap exit TERM; sleep 1d & wait";
    let mounts = json!([{ "name": "data", "mountPath": "/data" }, { "name": "settings", "mountPath": "/settings" }]);
    json!({ "metadata": { "name": name }, "spec": {
        "nodeSelector": { "kubernetes.io/hostname": node },
        "terminationGracePeriodSeconds": 1,
        "imagePullSecrets": [{ "name": "pull" }],
        "containers": [{
            "name": "main", "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script], "volumeMounts": mounts,
        }],
        "volumes": [
            { "name": "data", "persistentVolumeClaim": { "claimName": name } },
            { "name": "settings", "configMap": { "name": "settings" } },
        ],
    } })
}

/// Runs a line of shell in the pod, if all of its image is whole.
fn in_pod(server: &Machine, name: &str, line: &str) -> Result<String> {
    let line = format!(
        "set -e; sha256sum -c /checksums >/dev/null; grep -qx whole /settings/word; {line}"
    );
    let output = server.within(|| {
        server
            .cluster
            .kubectl()?
            .run_words(&["exec", name, "--", "sh", "-c", &line])
    });
    output
        .map(|printed| printed.trim().to_owned())
        .map_err(|error| {
            let events = warnings(server).unwrap_or_default();
            format!(
                "{error}\n{}\n{}",
                get(server, &format!("pods/{name}")).unwrap_or_default()["status"],
                events.join("\n")
            )
            .into()
        })
}

/// `REASON: MESSAGE` of each.
fn warnings(server: &Machine) -> Result<Vec<String>> {
    let events = get(server, "events?fieldSelector=type%3DWarning")?;
    let line = |event: &Value| {
        format!(
            "{}: {}",
            event["reason"].as_str().unwrap_or_default(),
            event["message"]
        )
    };
    Ok(events["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(line)
        .collect())
}

fn retired_copies(server: &Machine) -> Result<Vec<keelson_volumes::retired::Retired>> {
    let listed: Value = serde_json::from_str(&server.keelson("volumes", &["--output=json"])?)?;
    Ok(serde_json::from_value(listed["retiredCopies"].clone())?)
}

fn agent_metrics(server: &Machine, node: &str) -> Result<String> {
    server.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/metrics"))
}

/// Where a machine's disk is kept after a failure.
fn kept_disk(what: &str) -> PathBuf {
    kept_logs()
        .unwrap_or_else(std::env::temp_dir)
        .join(format!("keelson-failed-{what}.img"))
}
