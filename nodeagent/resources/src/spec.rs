//! Readings of a pod's spec that several modules share: which container is what, who is restarted,
//! how long an end may take.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{
    Container, ContainerRestartRule, EphemeralContainer, Pod, PodExtendedResourceClaimStatus,
    PodSpec, Volume, VolumeProjection,
};

/// What a container of the spec is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Runs to completion before the next one.
    Init,
    /// An init container that is restarted for ever and runs beside the others (KEP-753).
    Sidecar,
    App,
    /// Added to the running pod to look for a fault in it; begins once (KEP-277).
    Ephemeral,
}

pub fn role_of_init(container: &Container) -> Role {
    match container.restart_policy.as_deref() {
        Some("Always") => Role::Sidecar,
        _ => Role::Init,
    }
}

/// The pod's spec; an empty one for an object that has none.
pub fn spec(pod: &Pod) -> &PodSpec {
    static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&EMPTY)
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

pub fn app_containers(pod: &Pod) -> &[Container] {
    &spec(pod).containers
}

/// Init containers in order, then the app containers.
pub fn all_containers(pod: &Pod) -> impl Iterator<Item = (&Container, Role)> {
    let init = init_containers(pod)
        .iter()
        .map(|container| (container, role_of_init(container)));
    init.chain(
        app_containers(pod)
            .iter()
            .map(|container| (container, Role::App)),
    )
}

pub fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<(&'a Container, Role)> {
    all_containers(pod).find(|(container, _)| container.name == name)
}

/// Returns the ephemeral containers, which were added to the running pod.
pub fn ephemeral_containers(pod: &Pod) -> &[EphemeralContainer] {
    spec(pod)
        .ephemeral_containers
        .as_deref()
        .unwrap_or_default()
}

/// All containers, the added ones too, which say the same in a form of their own.
pub fn every_container(pod: &Pod) -> impl Iterator<Item = (Cow<'_, Container>, Role)> {
    let added = ephemeral_containers(pod)
        .iter()
        .map(|added| (Cow::Owned(usual_form(added)), Role::Ephemeral));
    all_containers(pod)
        .map(|(container, role)| (Cow::Borrowed(container), role))
        .chain(added)
}

pub fn find_any_container<'a>(pod: &'a Pod, name: &str) -> Option<(Cow<'a, Container>, Role)> {
    if let Some((container, role)) = find_container(pod, name) {
        return Some((Cow::Borrowed(container), role));
    }
    let added = ephemeral_containers(pod)
        .iter()
        .find(|added| added.name == name)?;
    Some((Cow::Owned(usual_form(added)), Role::Ephemeral))
}

fn usual_form(added: &EphemeralContainer) -> Container {
    let added = added.clone();
    Container {
        name: added.name,
        image: added.image,
        command: added.command,
        args: added.args,
        working_dir: added.working_dir,
        env: added.env,
        env_from: added.env_from,
        volume_mounts: added.volume_mounts,
        volume_devices: added.volume_devices,
        termination_message_path: added.termination_message_path,
        termination_message_policy: added.termination_message_policy,
        image_pull_policy: added.image_pull_policy,
        security_context: added.security_context,
        stdin: added.stdin,
        stdin_once: added.stdin_once,
        tty: added.tty,
        // All else is forbidden to them.
        ..Container::default()
    }
}

/// Containers whose image is another than before, by name.
pub fn changed_images(before: &Pod, now: &Pod) -> Vec<String> {
    let image = |container: &Container| container.image.clone();
    all_containers(now)
        .filter(|(container, _)| {
            find_container(before, &container.name)
                .is_some_and(|(old, _)| image(old) != image(container))
        })
        .map(|(container, _)| container.name.clone())
        .collect()
}

/// Returns the sources of a projected volume, and none for any other volume.
pub fn projections(volume: &Volume) -> &[VolumeProjection] {
    volume
        .projected
        .as_ref()
        .and_then(|projected| projected.sources.as_deref())
        .unwrap_or_default()
}

pub fn restart_policy(pod: &Pod) -> &str {
    spec(pod).restart_policy.as_deref().unwrap_or("Always")
}

pub fn is_host_network(pod: &Pod) -> bool {
    spec(pod).host_network.unwrap_or(false)
}

/// Whether a container that ended with this exit code is to be started again: its own rules first
/// (KEP-5307), then its own policy, then the pod's. An init container that succeeded never is.
pub fn should_restart(pod: &Pod, container: &Container, role: Role, exit_code: i32) -> bool {
    match role {
        Role::Sidecar => return true,
        Role::Ephemeral => return false,
        Role::Init | Role::App => {}
    }
    if role == Role::Init && exit_code == 0 {
        return false;
    }
    if restart_rule(container, exit_code).is_some() {
        return true;
    }
    match container
        .restart_policy
        .as_deref()
        .unwrap_or(restart_policy(pod))
    {
        "Never" => false,
        "OnFailure" => exit_code != 0,
        _ => true,
    }
}

/// The first of a container's rules that speaks of this exit code.
pub fn restart_rule(container: &Container, exit_code: i32) -> Option<&ContainerRestartRule> {
    container
        .restart_policy_rules
        .iter()
        .flatten()
        .find(|rule| {
            rule.exit_codes.as_ref().is_some_and(|codes| {
                let listed = codes.values.iter().flatten().any(|code| *code == exit_code);
                codes.operator == if listed { "In" } else { "NotIn" }
            })
        })
}

/// Seconds between the stop signal and the kill when the whole pod ends: at least one, as the
/// kubelet has it. The agent itself may allow less than the pod does.
pub fn grace_seconds(pod: &Pod, at_most: Option<i64>) -> i64 {
    let wanted = pod
        .metadata
        .deletion_grace_period_seconds
        .or(spec(pod).termination_grace_period_seconds)
        .unwrap_or(30);
    at_most.map_or(wanted, |grace| grace.min(wanted)).max(1)
}

/// The annotation of a pod that stands in a file on its node, and of its mirror in the API: the uid
/// that it has on the node.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// On the agent's copy of a static pod, while it has a mirror: the mirror's uid.
pub const MIRROR_UID: &str = "keelson.dev/mirror-uid";

pub fn annotation<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    keelson_client::annotation(&pod.metadata, name)
}

/// It stands in a file. No pod of the API can pass for one, as nobody chooses its uid.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, MIRROR) == Some(uid(pod))
}

/// It only shows a static pod in the API, and is never run itself.
pub fn is_mirror(pod: &Pod) -> bool {
    annotation(pod, MIRROR).is_some_and(|shown| shown != uid(pod))
}

/// The uid of the pod's object in the API. A static pod may have none.
pub fn api_uid(pod: &Pod) -> Option<&str> {
    if is_static(pod) {
        annotation(pod, MIRROR_UID)
    } else {
        Some(uid(pod))
    }
}

/// Without it the cluster does not work: the priority classes `system-cluster-critical` and above,
/// and static pods.
pub fn is_critical(pod: &Pod) -> bool {
    const LOWEST: i32 = 2_000_000_000;
    let is_static = annotation(pod, MIRROR).is_some();
    is_static
        || spec(pod)
            .priority
            .is_some_and(|priority| priority >= LOWEST)
}

/// `name_namespace(uid)`, as upstream's messages name a pod.
pub fn long_name(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

pub fn version(pod: &Pod) -> &str {
    pod.metadata.resource_version.as_deref().unwrap_or_default()
}

/// The API shows the pod as `Succeeded` or `Failed`.
pub fn has_ended(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// The API server has marked the pod for deletion.
pub fn is_deleted(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns the ResourceClaim that the scheduler has created for the pod's extended resources
/// (KEP-5004).
pub(crate) fn extended_claim(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

/// Returns true if the pod gets this extended resource from a DRA driver, and so not from the
/// node's allocatable resources.
pub fn is_claimed(pod: &Pod, resource: &str) -> bool {
    extended_claim(pod).is_some_and(|claim| {
        claim
            .request_mappings
            .iter()
            .any(|one| one.resource_name == resource)
    })
}
