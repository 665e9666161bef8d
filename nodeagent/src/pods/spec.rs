//! [`crate::spec`] under its released name, and in the terms of what the agent has seen and remembers of a pod.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::memory::PodVerdict;
use super::observation::Exit;
pub use crate::spec::*;

pub fn should_restart(pod: &Pod, container: &Container, role: Role, exit: &Exit) -> bool {
    crate::spec::should_restart(pod, container, role, exit.code)
}

pub fn grace_seconds(pod: &Pod, verdict: Option<&PodVerdict>) -> i64 {
    crate::spec::grace_seconds(pod, verdict.and_then(|verdict| verdict.grace))
}
