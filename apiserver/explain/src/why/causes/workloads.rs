//! The causes in workloads, and in what scales and protects them.

use super::words::{Age, List};
use crate::objects::Ref;

const END_OLD_FIRST: &str = "use the strategy Recreate, or maxSurge: 0 with maxUnavailable: 1";
const LOOSEN: &str = "raise the replicas or loosen the budget";

causes! {
    enum WorkloadCause in Workload about this [];

    ControllersSilent(age: Age) as NoController [NoUndo, Symptom]: "the controllers have not reconciled {this} in {age}",
        "see whether they run: keelson status";
    ScaledToZero [Advisory]: "{this} is scaled to 0 replicas", "kubectl scale {this:#} --replicas=1";
    NoNodeMatches(selector: List) [Advisory]: "no node meets the nodeSelector ({selector}), affinity and tolerations of {this}",
        "label a node, or tolerate its taints";
    TaintNotTolerated(nodes: List) [Advisory]: "{this} has no pod on the nodes whose taints it does not tolerate: {nodes}",
        "if it should run there, give it these tolerations";
    Paused [NoUndo]: "{this} is paused, so its new version is not rolled out", "kubectl rollout resume {this:#}";
    RolloutStalled(recorded: String) [Symptom]: "the rollout of {this} has stalled: {recorded}",
        "see its pods and its events: kubectl describe {this:#}";
    OldPodInTheWay(deployment: Ref) as Unschedulable [NoUndo]:
        "the rollout of {deployment} keeps its old pod until {this} is ready, and the two cannot share a node", "{END_OLD_FIRST}";
    OldPodHasVolume(deployment: Ref) as AttachFailed [NoUndo]:
        "the rollout of {deployment} keeps its old pod until {this} is ready, and the two cannot share a volume", "{END_OLD_FIRST}";
    OldPodFillsQuota(deployment: Ref) as QuotaExceeded [NoUndo]:
        "the rollout of {deployment} keeps its old pod until a new one is ready, and {this} has no room for both", "{END_OLD_FIRST}";
    UpdatedOnDelete as UpdateHeld [Advisory, NoUndo]: "pods of {this} keep an earlier template, because its updateStrategy is OnDelete",
        "delete its pods one by one, or use the type RollingUpdate";
    Partitioned(partition: i64) as UpdateHeld [Advisory, NoUndo]:
        "pods of {this} keep an earlier template, because its updateStrategy has the partition {partition}", "lower the partition to 0";

    Suspended [Advisory]: "{this} is suspended", r#"kubectl patch {this:#} -p '{{"spec":{{"suspend":false}}}}'"#;
    JobDeadline(seconds: i64) as DeadlineExceeded [Symptom]: "{this} did not finish within its activeDeadlineSeconds of {seconds}",
        "see in the events whether its pods worked all that time, or waited";
    JobFailed(reason: String, recorded: String) [Symptom]: "{this} has failed ({reason}): {recorded}",
        "see its events, since its pods are gone; with restartPolicy: Never they stay, and so do their logs";
    JobStillRuns(job: Ref, age: Age) as NotStarted [Advisory, NoUndo]:
        "{job} has been running for {age}, and the concurrencyPolicy of {this} starts no other beside it",
        "delete that Job if it hangs, and give the jobTemplate activeDeadlineSeconds";
    ScheduleMissed(recorded: String) as NotStarted [Symptom]: "{this} starts no Job: {recorded}",
        "see whether the controllers ran at that time, and whether startingDeadlineSeconds leaves them enough";
    InvalidSchedule(recorded: String) as NotStarted: "{this} starts no Job: {recorded}", "correct schedule or timeZone";
    EveryMinute(hours: String) [Advisory]: "the schedule \"* {hours}\" of {this} starts a Job in every minute of those hours",
        "for once an hour, write \"0 {hours}\"";

    MissingRequest(target: Ref, recorded: String): "{this} cannot scale {target}: {recorded}",
        "set resources.requests in every container of {target}: utilization is a share of the request";
    CannotScale(target: Ref, recorded: String) [Symptom]: "{this} cannot scale {target}: {recorded}",
        "see whether the metric is served: `kubectl top pods` for CPU and memory, and `kubectl get apiservices` for an adapter's";
    AtMaximum(target: Ref, maximum: i64) [Advisory]: "{this} would scale {target} beyond its maxReplicas of {maximum}",
        "raise the requests if they are below what an idle pod uses, and otherwise maxReplicas";
    HeldByMemory(replicas: i64) [Advisory]: "{this} keeps {replicas} replicas for their memory",
        "if idle pods use as much, raise their memory request, or scale by another metric";

    EvictionBlocked(pod: Ref, node: Ref, why: String): "{why}, so {pod} cannot leave {node}", "{LOOSEN}";
    BudgetSpent(needed: i64, healthy: i64) as EvictionBlocked [Advisory]:
        "{this} allows no eviction: it needs {needed} healthy pods and has {healthy}", "{LOOSEN}";
    BudgetWithoutPods as EvictionBlocked [Advisory]: "{this} selects no pod that it can count", "correct its selector";
}
