//! The causes in machines and in the store.

use keelson_process::terminal::quoted;
use keelson_questions::findings::Shortage;
use keelson_volumes::storage::damage::{CONDITIONS, IMAGES_DAMAGED, RECOVER_POD, RECOVER_VOLUME};

use super::storage::REPAIR_DISK;
use super::words::{Age, List, TELL_ADMINISTRATOR, after, size};
use crate::objects::Ref;

const CHECK_MACHINE: &str = "see whether its machine is on and reaches a server; on it, run `sudo keelson status` and `doctor`";
const CHECK_SERVERS: &str = "run `sudo keelson status` on each server";
const SEE_THRESHOLD: &str =
    "see what was free, and the threshold, in `sudo keelson logs nodeagent` on that machine";
const AGENT_SETTINGS: &str =
    "in the nodeagent's settings: the shared ones (keelson config), or that machine's own";

causes! {
    enum NodeCause in Node about this [NoUndo];

    NodeNotReady(age: Age, recorded: String) [Symptom]: "{this} has been NotReady for {age}: {recorded}",
        "run `sudo keelson status` on that machine";
    AgentStopped(age: Age) as NodeNotReady [Symptom]: "{this} is NotReady: its agent has stopped reporting (noticed {age} ago)",
        "{CHECK_MACHINE}";
    NoAgent as NodeNotReady [Symptom]: "{this} is NotReady: no agent has reported for it", "{CHECK_MACHINE}";
    HiddenNodeNotReady as NodeNotReady [Symptom]: "the node of {this} is not ready", "{TELL_ADMINISTRATOR}";
    ProcessDown(component: String, process: String, fault: String): "the process {process} on the machine of {this} is not ready: {fault}",
        ("see why in its log: keelson logs {} --machine {}", quoted(component), quoted(&this.name));
    MachineFault(message: String, next: String): "on the machine of {this}, {message}",
        ("{}", if next.is_empty() { "do that on the machine, and then run `sudo keelson status` there" } else { next });
    NodeMissing(pod: Ref): "{this} does not exist, and {pod} is bound to it",
        "correct nodeName, or leave it out so that the scheduler chooses";
    NodeSilent(age: Age) [Symptom]: "the agent of its node has not taken up {this} in {age}", "run `sudo keelson status` on that node";
    NotStopped(late: Age) [Symptom]: "the node of {this} has not confirmed its end, {late} after its grace period",
        "see `sudo keelson logs nodeagent` on that node";
    /// `knows_rules` tells that the caller may read `coredns-custom`, and that none of its rules
    /// applies.
    NameServersFail(node: Ref, knows_rules: bool) as NameNotResolved [Symptom]:
        "the name servers that {node} asks for names outside the cluster fail, or do not respond",
        ("{}", match knows_rules {
            true => "see which they are in the node's resolv.conf and the proxy's --stub-domain, and try them from that machine",
            false => "ask an administrator, who sees with `keelson why` whether they are the node's own or those of a rule",
        });

    ProcessHung(recorded: String): "{this} has ProcessHung: {recorded}",
        "wait a minute for the supervisor to replace it; if it stays, check that machine's disks and load";
    ProcessRestarting(recorded: String) [Symptom]: "Keelson's own processes restart on the machine of {this}: {recorded}",
        ("see why in `keelson logs COMPONENT --machine {}`; after SIGKILL, `sudo dmesg` there shows whether memory ran out. \
          This ends within an hour, or with `sudo keelson up`", quoted(&this.name));
    PodTrafficBlocked(recorded: String): "{this} has PodTrafficBlocked: {recorded}", "type that as root on the node's machine";
    EvictionThreshold(shortage: Shortage) [Repels]:
        ("the eviction threshold {}<{} is too high for {this}, which has {} in all", shortage.signal,
            shortage.amount(shortage.threshold), shortage.amount(shortage.capacity)),
        "lower it in eviction-hard or eviction-soft, {AGENT_SETTINGS}";
    NothingAllocatable(resource: &'static str, capacity: String) [Repels]:
        "{this} leaves its pods none of its {resource} of {capacity}: its reservations and its eviction threshold take all",
        "lower kube-reserved, system-reserved or eviction-hard, {AGENT_SETTINGS}";
    MemoryShort(recorded: String, shortage: Shortage) as MemoryPressure [Repels]: "{this} has MemoryPressure: {recorded}; {shortage}",
        "find what uses it (kubectl top pods -A, and ps on that machine), and give that a memory limit, or add memory";
    DiskShort(recorded: String, shortage: Shortage) as DiskPressure [Repels]: "{this} has DiskPressure: {recorded}; {shortage}",
        "free or enlarge the disk of its pods and images (du -x, lsof +L1); by default the condition ends five minutes later";
    PidsShort(recorded: String, shortage: Shortage) as PIDPressure [Repels]: "{this} has PIDPressure: {recorded}; {shortage}",
        "find the pod that leaks processes";
    MemoryPressure(recorded: String) [Repels, Symptom]: "{this} has MemoryPressure: {recorded}", "{SEE_THRESHOLD}";
    DiskPressure(recorded: String) [Repels, Symptom]: "{this} has DiskPressure: {recorded}", "{SEE_THRESHOLD}";
    PIDPressure(recorded: String) [Repels, Symptom]: "{this} has PIDPressure: {recorded}", "{SEE_THRESHOLD}";
    NetworkUnavailable(recorded: String) [Repels, Symptom]: "{this} has NetworkUnavailable: {recorded}", "see the log of its network plugin";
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
    RuntimeFails(recorded: String) as StartFailed [FailedStart, Symptom]: "runc or the shim on {this} starts no container: {recorded}",
        "run `sudo keelson doctor` on that machine, and see `keelson logs containerd`";

    Cordoned [Advisory]: "{this} is cordoned, so it gets no new pods",
        ("when the work on it is done: kubectl uncordon {}", quoted(&this.name));
    UnmanagedPods(pods: List) [Advisory]: "a drain of {this} stops at {pods}, which no controller would create again",
        "move them yourself, or give them up with --force";
    BackupsFailing(kind: String, last_good: Option<Age>, problem: String):
        ("the {kind} backups of {this} ({}) {problem}",
            last_good.map_or("there is no good one".to_owned(), |age| format!("the last good one is {age} old"))),
        ("{}", if kind == "local" { "on that machine: keelson backup --local now" } else { "on a server: keelson backup --now" });

    StoreUnreachable [Symptom]: "the API server cannot reach the store, and shows what it saw last", "{CHECK_SERVERS}";
    StoreFull(member: String):
        ("the store is out of space, on a disk or by its quota, and takes little but deletions{}", after(", says member ", member)),
        "free space on that server's disk, or delete objects and run `sudo keelson store defrag`; writes then resume by themselves";
    ObjectsFillMemory(limit_mib: usize, machine_mib: usize):
        "the cluster's objects take all the memory that this server has for them, {limit_mib} MiB of its {machine_mib} MiB, so no more can be created",
        "delete objects that are no longer needed, or give the servers more memory; creates then resume by themselves";
    StoreMembersDiffer(member: String):
        ("the store's members have different data and no quorum tells which is right, so it serves nothing{}",
            after(", says member ", member)),
        "start the members that are down; if none is, see `sudo keelson logs raftstore` and recover from the right one";
    StoreMemberDown(member: String) [Symptom]: "the store's member {member} does not respond: it is down, cut off, or waits for a repair",
        "{CHECK_SERVERS}";
    StoreMemberCatchingUp(member: String): "the store's member {member} has no vote until it has caught up", "{CHECK_SERVERS}";
}
