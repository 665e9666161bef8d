//! Whether a pod that is new to this node may run here: the kubelet's own check of what was decided
//! elsewhere.
//!
//! A pod with a `spec.nodeName` of its own never met the scheduler. A rejection is for good: the
//! pod fails, and who owns it makes another. So what cannot be told counts as fine. Reasons,
//! messages and their order are upstream's (`pkg/kubelet/lifecycle/predicate.go` and the admit
//! handlers beside it).

mod placement;
mod preemption;
mod pressure;
mod resources;
mod sysctls;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;
pub use preemption::victims;
pub use pressure::rejection as under_pressure;
pub use resources::{requested, requests, unallocatable};

use super::memory::PodVerdict;

const OS_LABEL: &str = "kubernetes.io/os";
const OS: &str = "linux";

/// What a pod is held against.
#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    /// Without it neither labels nor taints are checked.
    pub node: Option<&'a Node>,
    /// Holds for what the Node does not say.
    pub allocatable: &'a BTreeMap<String, Quantity>,
    /// See [`has_apparmor`].
    pub apparmor: bool,
    /// See [`enforces_selinux`].
    pub selinux: bool,
    /// Beside the safe ones.
    pub sysctls: &'a [String],
}

/// Why `pod` may not run beside `others`, the pods that were let in before and have not ended.
pub fn rejection(pod: &Pod, host: Host<'_>, others: &[Arc<Pod>]) -> Option<Reason> {
    sysctls::forbidden(pod, host.sysctls)
        .or_else(|| other_system(pod))
        .or_else(|| strict_groups(pod, host.node))
        .or_else(|| resources::lacking(pod, host, others))
        .or_else(|| host.node.and_then(|node| placement::other_node(pod, node)))
        .or_else(|| placement::taken_ports(pod, others))
        .or_else(|| host.node.and_then(|node| placement::repelled(pod, node)))
        .or_else(|| unenforceable_apparmor(pod, host))
        .or_else(|| unenforceable_selinux(pod, host))
}

/// The verdict on a pod that was refused.
pub fn verdict(rejection: &Reason) -> PodVerdict {
    PodVerdict {
        reason: rejection.reason.clone(),
        message: format!("Pod was rejected: {}", rejection.message),
        grace: None,
        refused: true,
    }
}

/// The verdict on a pod that the API shows as ended although nothing of it is on this node. It was
/// refused by an agent before this one, or failed by somebody else before it began; what has ended
/// is never started.
pub fn ended_elsewhere(pod: &Pod) -> Option<PodVerdict> {
    let status = pod.status.as_ref().filter(|_| spec::has_ended(pod))?;
    Some(PodVerdict {
        reason: status.reason.clone().unwrap_or_default(),
        message: status.message.clone().unwrap_or_default(),
        grace: None,
        refused: true,
    })
}

/// Whether this machine enforces AppArmor profiles, by the same two files as runc.
pub fn has_apparmor() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    Path::new("/sys/kernel/security/apparmor").exists()
        && enabled.is_ok_and(|enabled| enabled.starts_with('Y'))
}

pub fn enforces_selinux() -> bool {
    std::fs::read_to_string("/sys/fs/selinux/enforce").is_ok_and(|mode| mode.trim() == "1")
}

/// Upstream reads the pod's own label here; a nodeSelector for another system is a matter of node
/// affinity.
fn other_system(pod: &Pod) -> Option<Reason> {
    let label = pod
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(OS_LABEL));
    if label.is_some_and(|label| label != OS) {
        let message =
            "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Some(Reason::new("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    let os = spec::spec(pod).os.as_ref().filter(|os| os.name != OS);
    os.map(|_| {
        Reason::new(
            "PodOSNotSupported",
            "Failed to admit pod as the OS field doesn't match node OS",
        )
    })
}

/// Groups of the image count here unless the node says otherwise, also where the Node is not known.
fn strict_groups(pod: &Pod, node: Option<&Node>) -> Option<Reason> {
    let policy = spec::spec(pod)
        .security_context
        .as_ref()?
        .supplemental_groups_policy
        .as_deref()?;
    let features = node
        .and_then(|node| node.status.as_ref())
        .and_then(|status| status.features.as_ref());
    let supported = features
        .and_then(|features| features.supplemental_groups_policy)
        .unwrap_or(false);
    (policy == "Strict" && !supported).then(|| {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";
        Reason::new("SupplementalGroupsPolicyNotSupported", message)
    })
}

/// Any profile but `Unconfined` needs AppArmor, `RuntimeDefault` too where it is asked for by name.
/// Whether a profile is loaded is not asked here: upstream leaves that to the start of the
/// container.
fn unenforceable_apparmor(pod: &Pod, host: Host<'_>) -> Option<Reason> {
    let of_pod = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.app_armor_profile.as_ref());
    let confined = spec::all_containers(pod).any(|(container, _)| {
        let own = container
            .security_context
            .as_ref()
            .and_then(|context| context.app_armor_profile.as_ref());
        own.or(of_pod)
            .is_some_and(|profile| profile.type_ != "Unconfined")
    });
    (confined && !host.apparmor).then(|| {
        Reason::new(
            "AppArmor",
            "Cannot enforce AppArmor: AppArmor is not enabled on the host",
        )
    })
}

/// Containers get no SELinux labels, so one that asks for a label would run less confined than
/// upstream runs it. A privileged container and the type `spc_t` are unconfined there too.
fn unenforceable_selinux(pod: &Pod, host: Host<'_>) -> Option<Reason> {
    let of_pod = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.se_linux_options.as_ref());
    let asks_for_label = spec::all_containers(pod).any(|(container, _)| {
        let own = container.security_context.as_ref();
        let Some(label) = own.and_then(|own| own.se_linux_options.as_ref()).or(of_pod) else {
            return false;
        };
        let is_unconfined = own.and_then(|own| own.privileged) == Some(true)
            || label.type_.as_deref() == Some("spc_t");
        let parts = [&label.user, &label.role, &label.type_, &label.level];
        !is_unconfined && parts.into_iter().flatten().any(|part| !part.is_empty())
    });
    let message = "Cannot enforce seLinuxOptions: Keelson gives containers no SELinux labels. Remove them from the pod";
    (host.selinux && asks_for_label).then(|| Reason::new("SELinux", message))
}
