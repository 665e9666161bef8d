//! The causes in volumes and their claims.

use keelson_process::terminal::quoted;
use keelson_volumes::Summary;
use keelson_volumes::backups::Report;
use keelson_volumes::standby::REQUEST;
use keelson_volumes::storage::damage::RECOVER_VOLUME;

use super::words::{Age, List, size};
use crate::objects::Ref;

const AGREE: &str = "make the claim and that PersistentVolume agree";
const RETRIED: &str = "correct what the message names; the snapshot is tried again by itself";
pub const REPAIR_DISK: &str = "on its machine, see the disk's errors in dmesg; then stop its pods, run fsck and mount it again";

causes! {
    enum StorageCause in Storage about this [NoUndo];

    NoProvisioner(provisioner: String, age: Age, is_built_in: bool) [Symptom]:
        "the provisioner {provisioner} has not made a volume for {this} in {age}",
        ("{}", match is_built_in {
            true => "see whether the controllers run: keelson status",
            false => "see whether that provisioner is installed, and what its log says",
        });
    SchedulerSkipped(pod: Ref):
        "{pod} skips the scheduler by its nodeName, and {this} waits for the scheduler to place it (WaitForFirstConsumer)",
        "use a nodeSelector on kubernetes.io/hostname instead of nodeName";
    DefaultClass(class: String, volume: Ref) [Advisory]:
        "{this} names no storageClassName, so it got the default class {class:?} and a new volume, and not {volume}, which has no class",
        "if it was meant for that one, make another claim with storageClassName: \"\", and copy what this one has before you delete it";
    NoVolume(recorded: String): "{this} gets no volume: {recorded}",
        "set a storageClassName that can provide it, or create a PersistentVolume of its class, size and access modes";
    OtherClass(volume: Ref, class: String, wanted: String) as NoVolume:
        "{volume} has the class {class:?}, and {this} {wanted:?}", "{AGREE}";
    TooSmall(volume: Ref, capacity: String, wanted: String) as NoVolume:
        "{volume} has {capacity}, and {this} asks for {wanted}", "{AGREE}";
    OtherAccess(volume: Ref, modes: List) as NoVolume: "{volume} has only the access modes {modes}, unlike {this}", "{AGREE}";
    OtherMode(volume: Ref, mode: String) as NoVolume: "{volume} has the volumeMode {mode}, unlike {this}", "{AGREE}";
    OtherLabels(volume: Ref) as NoVolume: "{volume} lacks the labels that the selector of {this} asks for", "{AGREE}";
    Reserved(volume: Ref, claim: String) as NoVolume: "{volume} is reserved for the claim {claim}, and not for {this}", "{AGREE}";
    StillReleased(volume: Ref, claim: String) as NoVolume:
        "{volume} is Released: it is kept for a claim that was deleted, and not given to {this}", ("{}", offer(volume, claim));
    Released(claim: String) [Advisory]: "{this} is kept for a claim that was deleted", ("{}", offer(this, claim));
    ReclaimFailed(recorded: String): "{this} cannot be reclaimed: {recorded}", "remove its data yourself, and delete it";
    NotShared(node: Ref) [Advisory]:
        "{this} asks for pods on several nodes, but only those on {node} can use it: it is a block device, is of an earlier release, or was made on a node without NFS",
        "copy its data into a new claim, on a node with the label keelson.dev/nfs=true";
    VolumeDataLost(volume: String): "the data of the PersistentVolume {volume} is gone: its directory is missing on its node",
        ("{}", RECOVER_VOLUME.replace("NAME", volume));
    CopyFailed(recorded: String) as NoVolume: "{this} gets no data from its source: {recorded}",
        "remove that cause. If the source is gone or has left the node, delete this claim, which has no data yet, and create it again";
    VolumeDeleted(volume: String) as NoVolume: "the PersistentVolume {volume} of {this} has been deleted",
        ("if `keelson volumes` lists its data as a retired copy: {}", recover("ID"));
    VolumeNodeRemoved(volume: String, node: String) as VolumeDataLost:
        "the data of the PersistentVolume {volume} is on the node {node}, which has been removed",
        "let that machine join again, restore a backup with --volumes, or see whether `keelson volumes` lists an older copy to recover";

    NewerCopy(node: String, id: String) as VolumeOutdated:
        "a copy on {node} has newer data than {this}. No new pod gets it",
        ("{}", choose(this, id));
    LaterVolume(node: String, id: String) as VolumeOutdated:
        "{this} has had another volume since the backup, which {node} has. That may have newer data, or may have begun empty. No new pod gets the claim",
        ("{}", choose(this, id));
    OnlyCopy(node: String, id: String) as VolumeOutdated:
        "the data of {this} is missing on its own node. {node} has a copy, which may lack the last writes. No new pod gets the claim",
        ("mount the volume's disk, if that still exists. Otherwise, {}; until then the copy stays", recover(id));
    VolumeOutdated(node: String):
        "{this} has lost writes, because the disk of {node} has gone back in time, or another disk is in its place. No new pod gets it",
        ("mount the right disk, restore a backup, or go on with the older data: {}", accept(this));
    AwaitsNodes as VolumeOutdated:
        "the cluster or a disk has gone back in time, and another node may have newer data of {this}. No new pod gets it until its own node and all that are Ready have responded",
        ("wait two minutes, and see that its own node runs. To go on at once: {}", accept(this));

    SharedMemoryFull(used: u64, total: u64) as VolumeFull: ("/dev/shm of {this} is full: {} of {} are used", size(used), size(total)),
        "mount an emptyDir with medium: Memory at /dev/shm";
    VolumeFull(volume: String, used: u64, total: u64):
        ("the volume {volume} of {this} is full: {} of {} are used", size(used), size(total)),
        "delete what it does not need, or enlarge it (an emptyDir by sizeLimit)";
    ClaimFull(claim: Ref, used: u64, total: u64) as VolumeFull:
        ("{claim} of {this} is full: {} of {} are used", size(used), size(total)),
        "delete what it does not need, or enlarge the claim or the disk that it lies on";
    NoInodes(volume: String, used: u64, total: u64) as VolumeFull:
        "the volume {volume} of {this} has no inodes left: {used} of {total} are used", "delete files that it does not need, or enlarge it";
    VolumeFailed(volume: String, node: Ref): "the volume {volume} of {this} on {node} has turned read-only, or has failed", "{REPAIR_DISK}";
    BlockedOnDisk(container: String, node: Ref) [Symptom]:
        "container {container} of {this} is blocked in the kernel of {node}: most likely a disk or a file server hangs, or is frozen",
        "see on that machine what it waits for: ps -eLo state,wchan:30,comm | grep ^D, dmesg, and iostat -x";

    SnapshotFailed(recorded: String): "{this} has failed: {recorded}", "{RETRIED}";
    ScheduleFails(snapshot: Ref, recorded: String) as SnapshotFailed: "{snapshot}, the newest of the schedule of {this}, has failed: {recorded}",
        "{RETRIED}";

    BackupNotGood(report: Box<Report>): "{this} {report}", ("{}", report.advice());

    InvalidStandby(why: String): "{this} never fails over by itself: {why}", "correct the annotation";
    Unprotected(why: String) as InvalidStandby: "{this} would not fail over by itself: {why}", "remove that obstacle, and check `keelson volumes`";
    NoStandby(summary: Summary) as StandbyBehind: "{this} has no current standby: {summary}",
        "add a node that has room for the volume and can run its pods";
    StandbyBehind(summary: Summary) [Symptom, Silence]: "{this} has no current standby: {summary}",
        "see in `keelson volumes` whether the copy catches up, and otherwise `keelson logs nodeagent` on both nodes";
    FailoverWaits(summary: Summary, why: String) as StandbyBehind:
        "the node or the disk of {this} is down, and its standby on {summary} does not take over by itself: {why}",
        ("remove that obstacle, bring the node back, or give up the latest writes: {}", fail_over(this));
    FailingOver(node: String) as StandbyBehind [Symptom]: "{this} is failing over to its standby on {node}",
        "see with `kubectl get pods` whether a pod that uses it is still on its old node";
    StandbyAhead(node: String) as StandbyBehind:
        "{this} is older than its standby on {node}, because its disk or the cluster was restored. No new pod gets it",
        ("to go on with the newer data: {}. To give that up, remove the claim's annotation {REQUEST}", fail_over(this));
    OnlyStandby(node: String) as StandbyBehind:
        "the cluster was restored, and the node or the disk of {this} is down. Its standby on {node} may be its last copy",
        ("bring the node back, or give up the latest writes: {}", fail_over(this));
    StandbyUnconfirmed(node: String) as StandbyBehind:
        "the cluster was restored, and the standby of {this} on {node} may have newer data. No new pod gets it until both nodes have compared their copies",
        ("start both nodes. To go on without that standby, remove the claim's annotation {REQUEST}");
}

fn choose(claim: &Ref, id: &str) -> String {
    format!(
        "{}; to go on with the older data: {}. Both copies stay",
        recover(id),
        accept(claim)
    )
}

fn recover(id: &str) -> String {
    format!(
        "to go on with that copy, stop the pods, delete the claim, and type: keelson volume recover {id}"
    )
}

fn accept(claim: &Ref) -> String {
    format!("keelson volume accept {}/{}", claim.namespace, claim.name)
}

fn fail_over(claim: &Ref) -> String {
    format!("keelson volume failover {}/{}", claim.namespace, claim.name)
}

/// The volume stays reserved for a claim of the earlier name, so that no other tenant's claim gets
/// its data.
fn offer(volume: &Ref, claim: &str) -> String {
    let (name, patch) = (
        quoted(&volume.name),
        r#"'{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}'"#,
    );
    format!(
        "to offer it with its data to a new claim {claim}: kubectl patch pv {name} -p {patch}. \
         For another claim, correct spec.claimRef too"
    )
}
