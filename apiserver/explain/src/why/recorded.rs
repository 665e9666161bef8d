//! Reads the messages that have no reason beside them: those whose wording is upstream's, a
//! registry's or runc's.
//!
//! No check searches a component's message itself. What Keelson words in its own way has a reason,
//! an annotation or a finding.

use crate::model::{Container, Pod, non_empty};
use crate::objects::{ACCOUNTS, CONFIG_MAPS, Resource, SECRETS};

/// Returns what stands between two marks. An empty `end` is that of the text.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let rest = text.split_once(start)?.1;
    if end.is_empty() {
        Some(rest)
    } else {
        rest.split_once(end).map(|(found, _)| found)
    }
}

/// Returns the meanings of all phrases that the text has. A `|` separates phrases with the same
/// meaning.
fn meanings<T: Copy>(text: &str, phrases: &[(&str, T)]) -> Vec<T> {
    let text = text.to_ascii_lowercase();
    phrases
        .iter()
        .filter(|(any, _)| any.split('|').any(|it| text.contains(it)))
        .map(|(_, meaning)| *meaning)
        .collect()
}

/// What the scheduler has against some nodes.
#[derive(Clone, Copy, PartialEq)]
pub enum Obstacle {
    Resources,
    VolumeNode,
    NoVolume,
    ClaimInUse,
    AntiAffinity,
    PodAffinity,
    Spread,
    HostPort,
    NodeAffinity,
    Taint,
    Cordon,
}

/// Returns the part of the scheduler's message that is about the nodes. A pod whose ephemeral claim
/// is being made has none.
pub fn obstacles(message: &str) -> Option<(&str, Vec<Obstacle>)> {
    let end = message
        .find(" preemption:")
        .and_then(|at| message[..at].rfind('.'));
    let of_nodes = &message[..end.unwrap_or(message.len())];
    let phrases = [
        ("insufficient", Obstacle::Resources),
        ("persistentvolume's node affinity", Obstacle::VolumeNode),
        ("persistent volumes to bind", Obstacle::NoVolume),
        ("readwriteoncepod", Obstacle::ClaimInUse),
        ("anti-affinity", Obstacle::AntiAffinity),
        ("pod affinity", Obstacle::PodAffinity),
        ("topology spread", Obstacle::Spread),
        ("free ports", Obstacle::HostPort),
        ("node affinity", Obstacle::NodeAffinity),
        ("taint", Obstacle::Taint),
        ("unschedulable", Obstacle::Cordon),
    ];
    (!of_nodes.contains("waiting for ephemeral volume"))
        .then(|| (of_nodes, meanings(of_nodes, &phrases)))
}

/// Returns the UID of the pod for which another was preempted.
pub fn preemptor(message: &str) -> Option<&str> {
    between(message, "by pod ", " ").and_then(non_empty)
}

#[derive(Clone, Copy)]
pub enum PullError {
    Denied,
    NotFound,
}

pub fn pull_error(message: &str) -> (&str, Option<PullError>) {
    let error = between(message, "ErrImagePull: ", "").unwrap_or(message);
    let phrases = [
        (
            "unauthorized|denied|authorization|forbidden|credentials",
            PullError::Denied,
        ),
        (
            "not found|manifest unknown|invalid reference|couldn't parse",
            PullError::NotFound,
        ),
    ];
    (error, meanings(error, &phrases).first().copied())
}

#[derive(Clone, Copy)]
pub enum StartError {
    RunsAsRoot,
    Hook,
    NotExecutable,
    OneWord,
    NoProgram,
    Other,
}

/// containerd says these when runc or the shim itself has failed, and not the set-up of one
/// container.
pub fn is_of_runtime(message: &str) -> bool {
    [
        "unable to retrieve OCI runtime error",
        "runc did not terminate",
        "failed to start shim",
    ]
    .iter()
    .any(|it| message.contains(it))
}

pub fn start_error(message: &str, container: &Container) -> StartError {
    match message.contains("exec") {
        _ if message.contains("runAsNonRoot") => StartError::RunsAsRoot,
        true if message.contains("permission denied") => StartError::NotExecutable,
        true if container
            .command
            .first()
            .is_some_and(|program| program.contains(' ')) =>
        {
            StartError::OneWord
        }
        true => StartError::NoProgram,
        false => StartError::Other,
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum ProbeError {
    NoProgram,
    NoPath,
    /// The response has another status in the range of 400.
    Rejected,
    /// The application's log shows that it has rejected the header `Host`.
    WrongHost,
    Refused,
    Timeout,
    Other,
}

/// Reads an event `Unhealthy`, if it is of this kind of probe.
pub fn probe_error<'a>(message: &'a str, kind: &str) -> Option<(&'a str, ProbeError)> {
    message
        .split(' ')
        .next()
        .filter(|word| word.eq_ignore_ascii_case(kind))?;
    let error = between(message, ": ", "").unwrap_or_default().trim();
    let phrases = [
        ("executable file not found|\": stat ", ProbeError::NoProgram),
        ("statuscode: 404", ProbeError::NoPath),
        ("statuscode: 4", ProbeError::Rejected),
        ("refused", ProbeError::Refused),
        ("deadline exceeded|timed out", ProbeError::Timeout),
    ];
    Some((
        error,
        meanings(error, &phrases)
            .first()
            .copied()
            .unwrap_or(ProbeError::Other),
    ))
}

/// Returns the kind of probe that an event `Killing` names.
pub fn killing_probe(message: &str) -> Option<&'static str> {
    ["startup", "liveness"]
        .into_iter()
        .find(|kind| message.ends_with(&format!(" {kind} probe, will be restarted")))
}

pub fn volume_name(message: &str) -> Option<&str> {
    between(message, "volume \"", "\"")
}

pub fn is_attached_elsewhere(message: &str) -> bool {
    message.starts_with("Multi-Attach")
}

/// Returns the ConfigMap or Secret that a pod lacks, or of which it lacks a key.
pub fn lacking<'a>(
    message: &'a str,
    pod: &'a Pod,
) -> Option<(Resource<'static>, &'a str, Option<&'a str>)> {
    [
        (CONFIG_MAPS, "ConfigMap", "config"),
        (SECRETS, "Secret", "secret"),
    ]
    .into_iter()
    .find_map(|(resource, kind, noun)| {
        if let Some(name) = between(
            message,
            &format!("{} \"", kind.to_ascii_lowercase()),
            "\" not found",
        ) {
            return Some((resource, name, None));
        }
        if let Some(key) = between(message, "couldn't find key ", &format!(" in {kind} ")) {
            return Some((resource, message.rsplit('/').next()?, Some(key)));
        }
        let key = between(message, &format!("non-existent {noun} key: "), "")?;
        let volume = pod.volume(volume_name(message)?)?;
        Some((
            resource,
            &volume.config_map.as_ref().or(volume.secret.as_ref())?.name,
            Some(key),
        ))
    })
}

/// Returns the resource and the threshold for which a node has evicted a pod.
pub fn eviction_threshold(message: &str) -> Option<(&str, &str)> {
    between(message, "The node was low on resource: ", ".").zip(between(
        message,
        "Threshold quantity: ",
        ",",
    ))
}

/// Returns true if a pod was evicted for a limit in its own spec.
pub fn is_over_own_limit(message: &str) -> bool {
    message.contains(" exceed")
}

pub fn has_default_memory_limit(pod: &Pod) -> bool {
    let defaults = pod
        .annotation("kubernetes.io/limit-ranger")
        .unwrap_or_default();
    defaults
        .split(';')
        .any(|it| it.contains("memory") && it.contains(" limit for"))
}

pub fn is_not_found(message: &str) -> bool {
    message.ends_with("\" not found")
}

pub fn lacks_class(message: &str) -> bool {
    message.starts_with("storageclass") && is_not_found(message)
}

pub fn lacks_request(message: &str) -> bool {
    message.contains("missing request")
}

pub fn lacks_endpoints(message: &str) -> bool {
    message.contains("no endpoints")
}

pub fn unknown_field(warning: &str) -> Option<&str> {
    between(warning, "unknown field \"", "\"")
}

/// The part of admission that has rejected a request.
#[derive(Clone, Copy)]
pub enum Rejection {
    QuotaFull,
    QuotaUnmet,
    WebhookDenial,
    WebhookFailure,
    Policy,
    Missing(Resource<'static>),
    PodSecurity,
    LimitRange,
    Other,
}

/// Also returns the name of the quota, the webhook, the policy or the missing object, and the rest
/// of the error.
pub fn rejection(message: &str) -> (Rejection, &str, &str) {
    let marks = [
        (
            "admission webhook \"",
            "\" denied the request",
            Rejection::WebhookDenial,
        ),
        (
            "failed calling webhook \"",
            "\": ",
            Rejection::WebhookFailure,
        ),
        ("ValidatingAdmissionPolicy '", "' ", Rejection::Policy),
        ("exceeded quota: ", ", ", Rejection::QuotaFull),
        ("failed quota: ", ": ", Rejection::QuotaUnmet),
        (
            "serviceaccount \"",
            "\" not found",
            Rejection::Missing(ACCOUNTS),
        ),
        (
            "no PriorityClass with name ",
            " was found",
            Rejection::Missing(("scheduling.k8s.io", "priorityclasses")),
        ),
        (
            "RuntimeClass \"",
            "\" not found",
            Rejection::Missing(("node.k8s.io", "runtimeclasses")),
        ),
    ];
    for (start, end, rejection) in marks {
        if let Some((name, rest)) =
            between(message, start, "").and_then(|rest| rest.split_once(end))
        {
            return (
                rejection,
                name,
                between(rest, "denied request: ", "").unwrap_or(rest.trim_start_matches(": ")),
            );
        }
    }
    let error = ["is forbidden: ", "error: ", "Error creating: "]
        .iter()
        .find_map(|start| between(message, start, ""));
    let phrases = [
        ("violates podsecurity", Rejection::PodSecurity),
        (
            " usage per | limit to request ratio ",
            Rejection::LimitRange,
        ),
    ];
    (
        meanings(message, &phrases)
            .first()
            .copied()
            .unwrap_or(Rejection::Other),
        "",
        error.unwrap_or(message),
    )
}

/// Returns what a full quota allowed, from an error that ends like `limited: pods=2,cpu=1`.
pub fn quota_limits(error: &str) -> Option<impl Iterator<Item = (&str, &str)>> {
    Some(
        between(error, "limited: ", "")?
            .split(',')
            .filter_map(|limit| limit.split_once('=')),
    )
}
