//! The lines below a cause: what follows from it, what supports it, and what changed before it.

use std::net::{IpAddr, SocketAddr};

use keelson_grpc::observation::connection::Outcome;

use super::words::{Age, Flow, List, Times, location};
use crate::objects::{Ref, counted};

lines! {
    enum Detail;

    /// The message of a component, or of another cause.
    Quote(text: String): "{text}";
    /// A cause that this one certainly brings about.
    Effect(message: String): "so {message}";
    /// A failure that this cause probably brings about.
    Symptom(message: String): "meanwhile {message}";

    Restarts(count: i64): ("it has had {}", counted(*count as usize, "restart"));
    TerminationMessage(line: String): "its termination message: {line}";
    DefaultLimit: "that limit is the default of a LimitRange";
    FilesInMemory: "files in its emptyDir with medium: Memory count as its memory";
    AtNextStart: "the container still runs, and would not start again";
    WithThatTemplate(message: String): "with that template: {message}";
    Verdict(node: String, reason: String): "{node}: {reason}";
    MoreNodes(count: usize): ("and {}", counted(*count, "more node"));
    Utilization(resource: String, now: i64, target: i64): "{resource} is at {now} % of the pods' requests, with a target of {target} %";
    Untouched(object: Ref, age: Age, is_behind: bool):
        ("so no controller has touched {}{object} in {age}", if *is_behind { "the last change of " } else { "" });

    SilentTogether(nodes: List): "{nodes} fell silent in the same minute";

    Others(resource: String, namespace: String, names: List): ("{resource} in {}: {names}", location(namespace));
    Elsewhere(namespaces: List): "there is one of that name in namespace {namespaces}";
    Keys(keys: List): "its keys: {keys}";
    Labels(object: Ref, labels: List): "{object} has the labels: {labels}";
    NearestPod(pod: Ref, labels: List): "the nearest is {pod}, with: {labels}";
    MatchesElsewhere(namespaces: List): "it would match pods in namespace {namespaces}";

    Listening(pod: Ref, ports: List): "{pod} listens on {ports}";
    Failed(flow: Flow, outcome: Outcome, times: Times): ("so {flow} {} {times}", match outcome {
        Outcome::Dropped => "are dropped",
        Outcome::NoEndpoint => "are rejected",
        Outcome::Refused => "are refused",
        _ => "get no response",
    });
    Unresolved(pod: Ref, name: String, times: Times): "so {pod} cannot resolve {name} {times}";
    Attempt(pod: Ref, to: SocketAddr, error: String): "a connection from {pod} to {to} was tried, and failed: {error}";
    Tried(paths: List): "tried just now: {paths}";
    AddressInSpec: "that address is written in the client's arguments, environment or hostAliases";
    LackingLabel(policy: Ref, label: String, object: Ref): "a rule of {policy} asks for the label {label}, which {object} does not have";
    GatewayAsPeer: ("to policies, the gateway is a pod in namespace kube-system with k8s-app={}", crate::policies::GATEWAY);
    HiddenPeer: "that address is of a pod in a namespace that you may not read";
    OutsidePeer(address: IpAddr): "{address} is no pod, so only an ipBlock selects it";
    /// A path may hold a secret, and messages go into archives for bug reports.
    LastRequest(url: String): "the last such request: {url}";

    BehindWebhook(service: Ref, message: String): ("behind its {service} in namespace {}: {message}", service.namespace);
    NoWebhookService(service: Ref): ("its {service} does not exist in namespace {}", service.namespace);
    Authorizer(reason: String): "the authorizer says: {reason}";
    RoleLacksRule(binding: Ref, role: Ref): "{binding} gives it {role}, which lacks that rule";
    RoleElsewhere(binding: Ref, role: Ref): ("{binding} gives it {role} only in namespace {}", binding.namespace);
    OtherSubject(binding: Ref, account: Ref):
        ("{binding} gives that right to {account} in namespace {}: was that meant for this pod?", account.namespace);

    Sets(field: String): "it sets {field}";
    KeysChanged(author: String, keys: List, age: Age): "{author} changed {keys} in it {age} ago";
    Created(age: Age, author: String, object: Ref):
        "{age} ago, {author} created {object}. To undo it, and lift all that it restricts: kubectl delete {object:#}";
    UndoReaches(object: Ref, others: List): "that would also change {object} for {others}";
    Deleted(age: Age, author: String, object: Ref): "{age} ago, {author} deleted {object}. To undo it: keelson undelete {object:#}";
    Replaced(age: Age, author: String, object: Ref): "{age} ago, {author} deleted {object}, which has been created again";
    /// `undo` has the revision before the change, and the number of changes after it.
    Changed(age: Age, author: String, object: Ref, fields: List, undo: Option<(i64, usize)>):
        ("{age} ago, {author} changed {object}: {fields}{}", match *undo {
            None => String::new(),
            Some((revision, 0)) => format!(". To undo it: keelson revert {object:#} --to {revision}"),
            Some((revision, later)) => format!(". To undo it: keelson revert {object:#} --to {revision} --dry-run, \
                which shows what else goes back with the {} since", counted(later, "change")),
        });
}

impl Detail {
    pub fn is_change(&self) -> bool {
        matches!(
            self,
            Detail::Created(..) | Detail::Deleted(..) | Detail::Replaced(..) | Detail::Changed(..)
        )
    }
}
