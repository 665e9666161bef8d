//! The causes in machines and in the store.

use keelson_objects::storage::damage::{CONDITIONS, IMAGES_DAMAGED, RECOVER_POD, RECOVER_VOLUME};
use keelson_process::terminal::quoted;

use super::storage::REPAIR_DISK;
use super::words::{Age, List, TELL_ADMINISTRATOR, after, size};
use crate::objects::Ref;

const CHECK_MACHINE: &str =
    "on that machine: keelson status, and keelson doctor; if it is gone for good: keelson node remove";
const CHECK_SERVERS: &str = "run `sudo keelson status` on each server";

causes! {
    enum NodeCause in Node about this [NoUndo];

    NodeNotReady(age: Age, recorded: String): "{this} has been NotReady for {age}: {recorded}", "on that machine: keelson status";
    AgentStopped(age: Age) as NodeNotReady: "{this} is NotReady: its agent has stopped reporting (noticed {age} ago)",
        ("{CHECK_MACHINE} {}", quoted(&this.name));
    NoAgent as NodeNotReady: "{this} is NotReady: no agent has reported for it", ("{CHECK_MACHINE} {}", quoted(&this.name));
    HiddenNodeNotReady as NodeNotReady: "the node of {this} is not ready", "{TELL_ADMINISTRATOR}";
    NodeMissing(pod: Ref): "{this} does not exist, and {pod} is bound to it",
        "correct nodeName, or leave it out so that the scheduler chooses";
    NodeSilent(age: Age): "the agent of its node has not taken up {this} in {age}", "on that node: keelson status";
    NotStopped(late: Age): "the node of {this} has not confirmed its end, {late} after its grace period",
        "on that node: keelson logs nodeagent";
    NameServersFail(node: Ref) as NameNotResolved: "the upstream name servers of {node} fail, or do not respond",
        "check the name servers in the node's resolv.conf, or give the domain its own with the proxy's --stub-domain";

    ProcessHung(recorded: String): "{this} has ProcessHung: {recorded}",
        "wait a minute for the supervisor to replace it; if it stays, check that machine's disks and load";
    PodTrafficBlocked(recorded: String): "{this} has PodTrafficBlocked: {recorded}", "type that as root on the node's machine";
    MemoryPressure(recorded: String): "{this} has MemoryPressure: {recorded}", "give its pods memory limits, or add memory";
    DiskPressure(recorded: String): "{this} has DiskPressure: {recorded}",
        "free or enlarge the disk of its pods and images (du -x, lsof +L1); by default the condition ends five minutes later";
    PIDPressure(recorded: String): "{this} has PIDPressure: {recorded}", "find the pod that leaks processes";
    NetworkUnavailable(recorded: String): "{this} has NetworkUnavailable: {recorded}", "check its network plugin";
    ImagesDamaged(recorded: String): "{this} has ImagesDamaged: {recorded}",
        ("{}", CONDITIONS.iter().find(|(name, _)| *name == IMAGES_DAMAGED).map_or("", |(_, next)| next));
    VolumesLost(recorded: String): "{this} has VolumesLost: {recorded}",
        "for a claim with a standby, type `keelson volume failover`. Otherwise {RECOVER_VOLUME}";
    PodsStalled(recorded: String): "{this} has PodsStalled: {recorded}", "{RECOVER_POD}";

    DiskFull(disk: String, used: u64, total: u64) as VolumeFull [BreaksStart]:
        ("the disk of {disk} on {this} is full: {} of {} are used", size(used), size(total)),
        "on that machine, find what fills it, which may be any volume or program (df, du -x), or enlarge it";
    DiskWithoutInodes(disk: String, used: u64, total: u64) as VolumeFull [BreaksStart]:
        "the disk of {disk} on {this} has no inodes left: {used} of {total} are used",
        "on that machine, find what has so many files, which may be any volume or program (df -i, du --inodes -x)";
    DiskFailed(disk: String) as VolumeFailed [BreaksStart]: "the disk of {disk} on {this} has turned read-only, or has failed",
        "{REPAIR_DISK}";
    NodeOutOfPids(cgroup: String, used: u64, total: u64) as OutOfPids [BreaksStart]:
        "{this} can start no more processes: its cgroup {cgroup} has {used} threads, and a pids.max of {total}",
        "find what leaks processes, or raise that limit (with systemd: TasksMax)";
    ConntrackFull(used: u64, total: u64): "{this} drops new connections: its conntrack table has {used} of {total} entries",
        "on that machine, raise the sysctl net.netfilter.nf_conntrack_max, or find what opens so many";
    RuntimeFails(recorded: String) as StartFailed [FailedStart]: "runc or the shim on {this} starts no container: {recorded}",
        "on that machine: keelson doctor, and keelson logs containerd";

    Cordoned [Advisory]: "{this} is cordoned, so it gets no new pods",
        ("when the work on it is done: kubectl uncordon {}", quoted(&this.name));
    UnmanagedPods(pods: List) [Advisory]: "a drain of {this} stops at {pods}, which no controller would create again",
        "move them yourself, or give them up with --force";
    BackupsFailing(kind: String, last_good: Option<Age>, problem: String):
        ("the {kind} backups of {this} ({}) {problem}",
            last_good.map_or("there is no good one".to_owned(), |age| format!("the last good one is {age} old"))),
        ("on that machine: keelson backup {}", if kind == "local" { "--local now" } else { "--now" });

    StoreUnreachable: "the API server cannot reach the store, and shows what it saw last", "{CHECK_SERVERS}";
    StoreFull(member: String):
        ("the store is out of space, on a disk or by its quota, and takes little but deletions{}", after(", says member ", member)),
        "free space on that server's disk, or delete objects and run `sudo keelson store defrag`; writes then resume by themselves";
    StoreMembersDiffer(member: String):
        ("the store's members have different data and no quorum tells which is right, so it serves nothing{}",
            after(", says member ", member)),
        "start the members that are down; if none is, see `sudo keelson logs raftstore` and recover from the right one";
    StoreMemberDown(member: String): "the store's member {member} does not respond: it is down, cut off, or waits for a repair",
        "{CHECK_SERVERS}";
    StoreMemberCatchingUp(member: String): "the store's member {member} has no vote until it has caught up", "{CHECK_SERVERS}";
}
