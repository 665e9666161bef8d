//! The causes that an object of any kind can have.

use super::words::{Age, List, Times, location};
use crate::model::Condition;
use crate::objects::Ref;

causes! {
    enum ObjectCause in Object about this [];

    NotFound(user: Ref) [InTemplate]: "{this} does not exist, and {user} needs it",
        ("create it in {}, or correct the name", location(&this.namespace));
    KeyNotFound(key: String, pod: Ref) [InTemplate]: "{this} has no key {key}, and {pod} needs it",
        "add the key, or correct its name in the pod";
    BadCondition(it: Condition) as Condition: ("{this} has {}={} ({}): {}", it.r#type, it.status, it.reason, it.message),
        "correct what the message names; the log of its controller may say more";
    Warning(recorded: String) [Advisory]: "{this} has a warning: {recorded}", "correct what it names";
    UnknownField(fields: List, is_custom: bool) [Advisory]:
        "the manifest of {this} has fields that its kind does not know, and that were dropped: {fields}",
        ("correct their names{}", match is_custom {
            true => ", or add them to the CustomResourceDefinition's schema, and apply it again",
            false => " or their indentation",
        });
    WritersConflict(first: String, second: String, path: String, times: Times) [NoUndo]:
        ("{second} undoes {} in {path} of {this} {times}",
            if first == second { "its own changes".to_owned() } else { format!("what {first} writes") }),
        "leave the field to one of them: take it out of the other's manifest, or change it where that one has it from";

    NotWatched(resource: String) [NoUndo]: "no operator has watched {resource} since the API servers started",
        "install or start its operator: a CustomResourceDefinition alone does nothing";
    WatchedElsewhere(operator: String, resource: String, namespaces: Option<List>) as NotWatched [NoUndo]:
        ("{operator} watches {resource} only in {}",
            namespaces.as_ref().map_or("other namespaces".to_owned(), |names| format!("namespace {names}"))),
        "make the operator watch this namespace, or create the object in one that it watches";
    OperatorGone(operator: String, resource: String, age: Age) [NoUndo]: "{operator} last read {resource} {age} ago, and runs no more",
        "start that operator again: see whether its workload was deleted or scaled to 0";

    ClaimInUse(finalizer: String, pod: Ref, workload: Ref) as InUse [NoUndo]:
        "{this} is kept by its finalizer {finalizer} while {pod} uses it",
        ("delete {workload}{}", if workload == pod { "" } else { ", or take the volume out of it" });
    VolumeInUse(finalizer: String, claim: Ref) as InUse [NoUndo]:
        "{this} is kept by its finalizer {finalizer} while it is bound to {claim}", "kubectl delete {claim:#}";
    SnapshotInUse as InUse [NoUndo]: "{this} is kept while a claim is restored from it or rolled back to it",
        "wait for that claim, or delete it if it is new and not needed";
    DataRemains(node: String) as Finalizer [NoUndo, Symptom]: "{this} is kept until the agent of node {node} has deleted its data",
        "see whether that node runs, and its agent's log. Without the finalizer, the data would stay on its disk";
    OwnFinalizer(finalizer: String) as Finalizer [NoUndo, Symptom]:
        "{this} is kept by its finalizer {finalizer}, which the cluster's own controllers remove", "see whether they run: keelson status";
    Finalizer(finalizer: String, index: usize, manager: Option<String>) [NoUndo]:
        ("{this} is kept by its finalizer {finalizer}, which {}", match manager {
            Some(tool) if tool.starts_with("kubectl") || tool == "helm" => format!("was set with {tool}, and which no controller has removed"),
            Some(manager) => format!("{manager} has set and should remove"),
            None => "the controller that has set it should remove".to_owned(),
        }),
        ("start that controller. {}", match this.kind.contains("Volume") {
            true => "Without the finalizer, the volume's data would stay behind in its storage".to_owned(),
            false => format!("Only if it is gone for good and has nothing left to clean up: kubectl patch {this:#} --type=json \
                -p '[{{\"op\":\"remove\",\"path\":\"/metadata/finalizers/{index}\"}}]'"),
        });
    NamespaceFinalizer(finalizer: String) as Finalizer [NoUndo]: "{this} is kept by {finalizer} in its spec.finalizers",
        "start the controller that removes it, or remove it through the namespace's finalize subresource";
    DiscoveryFails(recorded: String) as ContentRemains [NoUndo]: "{this} cannot be emptied: {recorded}",
        "repair or delete the APIService that is not available: kubectl get apiservices";
    DeletionRejected(recorded: String) as ContentRemains [NoUndo]: "{this} cannot be emptied: {recorded}",
        "remove what rejects the deletion, such as a webhook whose server is gone";
    ContentRemains(recorded: String) [NoUndo]: "{this} cannot be emptied: {recorded}",
        "start the controllers that remove these finalizers";
}
