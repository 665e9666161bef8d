//! The causes in the life of a pod.

use keelson_process::terminal::quoted;
use keelson_volumes::storage::damage::RECOVER_POD;

use super::words::{Age, ContainerName, List, RAISE_MEMORY, after, size};
use crate::objects::Ref;
use crate::why::recorded::{Obstacle, ProbeError, StartError, is_attached_elsewhere};

causes! {
    enum PodCause in Pod about this [];

    SchedulingGated(gates: List) [Unstarted]: "{this} is held back by the scheduling gate {gates}",
        "check the controller that owns the gate, or remove it from spec.schedulingGates";
    SchedulerSilent(age: Age) as NoScheduler [NoUndo, Symptom]: "the scheduler has not tried to schedule {this} in {age}",
        "see whether it runs: keelson status";
    NoScheduler(name: String, age: Age) [InTemplate, Unstarted]: "no scheduler named {name} has tried to schedule {this} in {age}",
        "start that scheduler, or leave schedulerName out";
    /// `change` is what the scheduler says would make the pod fit the closest node.
    Unschedulable(recorded: String, obstacles: Vec<Obstacle>, change: Option<String>) [InTemplate, Unstarted, OfCluster]:
        "no node can take {this}: {recorded}", ("{}", change.as_deref().unwrap_or(remedy(obstacles.first())));
    Preempted(workload: Ref, by: String) as Unschedulable [NoUndo]:
        ("a pod of {workload} was preempted by one of a higher priority{}", after(", ", by)),
        "give it a higher priorityClassName, lower the requests of either, or add a node";
    Evicted(recorded: String) [InTemplate]: "{this} was evicted by its node: {recorded}",
        "raise that limit, or use less";
    EvictedByThreshold(node: Ref, resource: String, threshold: String, capacity: String) as Evicted [NoUndo, OfCluster]:
        "{this} was evicted by a threshold of {threshold} for {resource}, which was too high for {node} with {capacity} in all",
        "the node has recovered; correct eviction-hard or eviction-soft before those settings are applied again";
    EvictedForNode(node: Ref, recorded: String) as Evicted [NoUndo, Symptom]: "{this} was evicted by its node: {recorded}",
        "see whether the pod, another one or the threshold was at fault; an administrator asks `keelson why {node}`";
    RejectedByNode(node: Ref, recorded: String) as Evicted [NoUndo]: "{node} has rejected {this}: {recorded}",
        "the pod fails after a back-off; if the node has recovered, delete it to have it replaced at once";
    PodDeadline as DeadlineExceeded [Symptom]: "{this} ran longer than its activeDeadlineSeconds",
        "see in its log and its events whether it worked all that time, or waited";
    SysctlForbidden(recorded: String) as EndedByNode [InTemplate, Unstarted]: "{this} was ended by its node (SysctlForbidden): {recorded}",
        "leave that sysctl out, or allow it with the agent's --allowed-unsafe-sysctls";
    EndedByNode(reason: String, recorded: String): "{this} was ended by its node ({reason}): {recorded}",
        "a pod that has failed never starts again: delete it, and create it anew unless a controller does";
    PartStalled(part: String) as PodsStalled [NoUndo]: ("{part} of pod {}/{} does not respond", this.namespace, this.name), "{RECOVER_POD}";
    ReadinessGate(recorded: String): "{this} waits for a readiness gate: {recorded}",
        "check the controller that sets this condition, or remove spec.readinessGates";
    MountFailed(recorded: String) [InTemplate]: "a volume cannot be mounted for {this}: {recorded}",
        "correct what the error names; `keelson logs nodeagent` on its node may say more";
    AttachFailed(recorded: String) [NoUndo]: "a volume cannot be attached for {this}: {recorded}",
        ("{}", match is_attached_elsewhere(recorded) {
            true => "end the pod that holds the volume on another node",
            false => "correct what the error names; the log of its CSI driver may say more",
        });
    SandboxFailed(node: Ref, recorded: String) [FailedStart, Symptom]: "{node} cannot create the sandbox of {this}: {recorded}",
        "run `sudo keelson doctor` on that machine, and see `keelson logs nodeagent`; if other pods start there, see its runtimeClassName and sysctls";
    OutdatedPod(set: Ref) [NoUndo]: "{this} is of an earlier template of {set}, which does not replace a pod that is not ready",
        "kubectl delete {this:#}, which keeps its PersistentVolumeClaims; \
         the annotation keelson.dev/replace-stuck-pods=true does that by itself";

    ImageNotFound(image: String, error: String) as ImagePullFailed [InTemplate, Unstarted]:
        "the image {image} of {this} cannot be pulled: {error}", "correct the image's name or tag, or push the image";
    ImageNotLoaded(image: String) as ImagePullFailed [InTemplate, Unstarted]:
        "the image {image} of {this} is not on its node, and its imagePullPolicy is Never",
        "load the image on the node (keelson images load), or change imagePullPolicy";
    ImageNotHeld(image: String, error: String) as ImagePullFailed [NoUndo, Symptom, Silence]:
        "the pushed image {image} of {this} cannot be fetched: {error}", "see which nodes hold it: keelson images list";
    ImagePullFailed(image: String, error: String) [InTemplate, Unstarted, Symptom]: "the image {image} of {this} cannot be pulled: {error}",
        "see whether the registry's name is right, and whether the node reaches it";
    PullDenied(image: String) as ImagePullFailed [InTemplate, Unstarted]: "the registry denies {this} the image {image}",
        "check the image's name, and give the pod an imagePullSecret for this registry";
    NoPullSecret(unused: String) as ImagePullFailed [InTemplate, Unstarted]: "{this} has no imagePullSecrets, and its registry asks for a login",
        "name one in imagePullSecrets, such as {unused}";
    PullSecretTooLate(account: Ref) as ImagePullFailed [NoUndo]: "{this} is older than the imagePullSecrets of {account}",
        "create the pod again";
    PullSecretMissing(secret: Ref) as ImagePullFailed [InTemplate, Unstarted]: "{secret} does not exist, and {this} needs it to pull its image",
        "create it in the pod's namespace, or correct the name in imagePullSecrets";
    PullSecretType(secret: Ref, kind: String, registry: String) as ImagePullFailed:
        "{secret} has the type {kind}, and not kubernetes.io/dockerconfigjson", ("{CREATE_SECRET}{}", quoted(registry));
    PullSecretRegistry(secret: Ref, known: List, registry: String) as ImagePullFailed:
        "{secret} has credentials for {known}, and none for {registry}", ("{CREATE_SECRET}{}", quoted(registry));

    StartFailed(container: ContainerName, recorded: String, error: StartError) [FailedStart, InTemplate]:
        "{container} of {this} cannot start: {recorded}",
        ("{}", match error {
            StartError::RunsAsRoot => "set runAsUser to a number other than 0, or use an image with such a user",
            StartError::Hook => "correct the container's postStart hook",
            StartError::NotExecutable => "make that file executable: in the image, or for one from a ConfigMap with defaultMode: 0755",
            StartError::OneWord => "write the command as a list, with the program and each argument apart, or run it with sh -c",
            StartError::NoProgram => "correct the container's command: it has to be an executable file in the image",
            StartError::Other => "correct what the error names, in the container's spec or on its node",
        });
    InitRunning(container: ContainerName, age: Age) [Symptom, Failing, InTemplate]:
        "{container} of {this} still runs after {age}, and the pod waits for it", "see in its log what it waits for";
    NotReady(container: ContainerName, probe: FailedProbe) [Failing, InTemplate]:
        ("{container} of {this} fails {}", probe.describe()), ("{}", probe.remedy());
    KilledByProbe(container: ContainerName, probe: FailedProbe) [Failing, InTemplate]:
        ("{container} of {this} is killed because it fails {}", probe.describe()), ("{}", probe.remedy());
    KilledAtStart(container: ContainerName, probe: FailedProbe, allowed: Age) as KilledByProbe [Symptom, Failing, InTemplate]:
        ("{container} of {this} is killed because it does not open its port in the {allowed} that are left by {}", probe.describe()),
        "see in its log whether it is still starting by then, which a startupProbe would allow for, or waits for something";
    LimitExceeded(container: ContainerName, limit: String) as OOMKilled [FailedStart, InTemplate]:
        "{container} of {this} exceeded its memory limit of {limit} and was killed (OOMKilled)", "{RAISE_MEMORY}";
    NodeOutOfMemory(container: ContainerName) as OOMKilled [InTemplate]:
        "{container} of {this} has no memory limit, and was killed when its node ran out of memory (OOMKilled)",
        "give the node's pods memory requests and limits that fit what they use";
    Exited(container: ContainerName) [Failing, InTemplate]:
        "{container} of {this} exits with code 0, and is restarted because it should keep running",
        "run its process in the foreground, or use a Job for work that ends";
    NoCommand(container: ContainerName) as Exited [Failing, InTemplate]:
        "{container} of {this} exits with code 0: it has no command, and the image's own ends at once",
        "give it a command that keeps running in the foreground";
    /// `error` is a line of the log, which is read only for a cause that is shown in full.
    Crashed(container: ContainerName, code: i64, error: String, is_previous: bool) [Failing, InTemplate]:
        ("{container} of {this} exits with code {code}{}", after(": ", meaning(*code).map_or(error, |it| it.0))),
        ("{}see its whole log: kubectl logs -n {} {} -c {}{}", meaning(*code).map_or("", |it| it.1),
            quoted(&this.namespace), quoted(&this.name), quoted(&container.name), if *is_previous { " --previous" } else { "" });
    CrashedBySpec(container: ContainerName, code: i64, hint: LogHint) as Crashed [InTemplate]:
        ("{container} of {this} exits with code {code}: by its log, {}", hint.words().0), ("{}", hint.words().1);
    LogsError(container: String, hint: LogHint) [Advisory]:
        ("container {container} of {this} runs, but by its log {}", hint.words().0), ("{}", hint.words().1);
    SidecarRuns(container: String, done: String, age: Age) [Advisory]:
        "container {container} of {this} still runs {age} after container {done} has completed, so its Job does not",
        "if it is a sidecar, move it to initContainers with restartPolicy: Always";

    CpuThrottled(container: String, limit: String, periods: u64, all: u64):
        "container {container} of {this} is throttled by its CPU limit of {limit} (observed in {periods} of {all} periods of 100 ms)",
        "raise or remove resources.limits.cpu";
    MemoryNearLimit(container: String, used: u64, percent: u64, limit: String):
        ("container {container} of {this} uses {}, {percent} % of its memory limit of {limit}", size(used)), "{RAISE_MEMORY}";
    OutOfPids(used: u64, total: u64) [BreaksStart]: "{this} can start no more processes: it has {used} threads, and a limit of {total}",
        "find what leaks processes, or raise the agent's --pod-max-pids";
    ProcessOOMKilled(container: String, limit: String, count: u64):
        ("processes in container {container} of {this} are killed {}{limit} (observed {count} since its start)",
            if limit.is_empty() { "as its node ran out of memory" } else { "at its memory limit of " }), "{RAISE_MEMORY}";
}

const CREATE_SECRET: &str =
    "create it again with kubectl create secret docker-registry --docker-server=";

/// Returns what shells and signals mean by an exit code, and the remedy where that follows.
pub fn meaning(code: i64) -> Option<(&'static str, &'static str)> {
    Some(match code {
        126 => (
            "a file that it runs is not executable",
            "correct that file's mode; ",
        ),
        127 => (
            "a command that it runs is not found",
            "correct the command, or use an image that has it; ",
        ),
        132 => (
            "SIGILL, so it uses an instruction that the node's CPU lacks",
            "use a build for this CPU; ",
        ),
        135 => ("SIGBUS, which mostly means that /dev/shm is full", ""),
        139 => ("SIGSEGV, an invalid memory access in the program", ""),
        _ => return None,
    })
}

fn remedy(obstacle: Option<&Obstacle>) -> &'static str {
    obstacle.map_or("add a node that meets the pod's needs", |obstacle| match obstacle {
        Obstacle::Resources => "lower the pod's requests, or add a node with room",
        Obstacle::VolumeNode => "the pod can only run where its volume is: see what keeps it from that node",
        Obstacle::NoVolume => "create a PersistentVolume that fits the claim",
        Obstacle::ClaimInUse => "end the other pod that uses the claim",
        Obstacle::AntiAffinity => "make the anti-affinity a preferred one, or add a node",
        Obstacle::PodAffinity => "start the pods that the affinity asks for, or make it a preferred one",
        Obstacle::Spread => "loosen topologySpreadConstraints, or label the nodes",
        Obstacle::HostPort => "use another hostPort or a Service, or add a node",
        Obstacle::NodeAffinity => "correct the pod's nodeSelector or node affinity, or label a node",
        Obstacle::Taint => {
            "see which taint it is: a node that is down or under pressure has one too, and any other needs a toleration"
        }
        Obstacle::Cordon => "uncordon a node",
    })
}

pub struct FailedProbe {
    /// This is `startup`, `liveness` or `readiness`.
    pub kind: &'static str,
    pub action: String,
    pub timeout: i64,
    pub recorded: String,
    pub error: ProbeError,
    /// The probe asks for a program, a path, a port or a host that the container was seen not to
    /// have.
    pub is_mistake: bool,
}

impl FailedProbe {
    fn describe(&self) -> String {
        format!(
            "its {} probe ({}){}",
            self.kind,
            self.action,
            after(": ", &self.recorded)
        )
    }

    fn remedy(&self) -> String {
        let FailedProbe { kind, timeout, .. } = self;
        match self.error {
            ProbeError::NoProgram => {
                "use a program that the image has, or httpGet or tcpSocket".to_owned()
            }
            ProbeError::WrongHost => format!(
                "the application rejects the pod's address as a Host: give the {kind}Probe httpHeaders with a Host that it serves"
            ),
            _ if self.is_mistake => {
                format!("make the {kind}Probe and the application agree on the port and the path")
            }
            ProbeError::Timeout => {
                format!(
                    "see in its log why it takes longer than the {kind}Probe's timeoutSeconds of {timeout}"
                )
            }
            _ => format!("see in its log why the application fails the {kind}Probe"),
        }
    }
}

macro_rules! hints {
    ($($variant:ident $(($path:ident))?: $why:tt, $next:literal;)*) => {
        /// What in a pod's spec brings about an error in a container's log. Some name the path of a
        /// volume, or a variable.
        #[derive(Debug, PartialEq)]
        pub enum LogHint { $($variant $({ $path: String })?),* }

        impl LogHint {
            fn words(&self) -> (String, &'static str) {
                match self { $(Self::$variant $({ $path })? => (text!($why), $next)),* }
            }
        }
    };
}

hints! {
    Locked: "its data is locked by another pod on the same claim, such as the old one, which a rolling update keeps running",
        "use one replica and the strategy Recreate, or a StatefulSet, whose pods each have their own claim";
    PlainScript: "it runs a script from a ConfigMap, whose files are not executable", "give the volume defaultMode: 0755";
    OpenKey: "it refuses a key that others may read", "give the volume defaultMode: 0400";
    OtherAudience: "it is not authenticated, and the API server accepts no token that is made for another audience",
        "take audience out of the projected token";
    ReadOnlyVolume(path): "it writes to the volume at {path}, which is read-only, as those of ConfigMaps and Secrets always are",
        "write elsewhere, or copy the files to an emptyDir";
    ReadOnlyDisk(path): "it cannot write to the volume at {path}, which is mounted for writing, so its file system has turned read-only",
        "check the disk on its node: dmesg, and keelson doctor";
    ReadOnlyRoot: "it writes to its root file system, and has readOnlyRootFilesystem", "mount an emptyDir where it writes";
    LowPort: "it may not open a port below 1024, as it does not run as root", "use a port from 1024 on";
    DroppedCapability: "it needs a capability that its securityContext drops", "add that one in securityContext.capabilities.add";
    HostPathOwner(path): "it may not write to the volume at {path}, as it does not run as root, and fsGroup does not apply to a hostPath",
        "give that directory on the node to the container's user";
    NotRoot: "it lacks a permission, and does not run as root",
        "for a volume, set securityContext.fsGroup; otherwise run as the user who owns those files in the image";
    OtherArchitecture: "its program is for another CPU architecture, or is a script without #!",
        "build the image for the node's architecture";
    AddressInUse: "its port is taken: the containers of a pod share their ports, and with hostNetwork the node's", "give it another port";
    NoToken: "it needs its service account's token, which is not mounted", "set automountServiceAccountToken: true";
    ServiceVariable(variable): "it reads {variable}, which the Service of that name sets to tcp://…",
        "set enableServiceLinks: false, or set that variable yourself";
    ServiceLink: "it reads a variable that a Service of that name sets to tcp://…, as a Service redis does with REDIS_PORT",
        "set enableServiceLinks: false, or set that variable yourself";
    Localhost: "it connects to localhost, which is the pod itself", "unless another of its containers should listen there, use the name of the server's Service";
    HiddenFile(path): "it misses a file in the volume at {path}",
        "see whether the volume should have that file, or hides one that the image has there";
}
