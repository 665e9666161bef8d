//! What a pod's node finds in its running containers.

use keelson_grpc::observation::strain::Kind;
use keelson_grpc::observation::{Strain, examine_response};

use crate::why::nodes;
use crate::why::prelude::*;

/// Public tags move all the time, so a pod that is older than so many seconds gets only a note.
const FRESH: i64 = 3600;

/// Finds containers and volumes at their limits.
pub fn strains(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let observed = inquiry.sources.nodes().of_pod(inquiry, pod);
    observed
        .into_iter()
        .flat_map(|it| &it.strains)
        .filter_map(|it| strain(inquiry, pod, it))
        .collect()
}

fn strain(inquiry: &Inquiry, pod: &Pod, strain: &Strain) -> Option<Problem> {
    let (name, amount, total) = (strain.name.clone(), strain.amount, strain.total);
    let limits = pod
        .container(&name)
        .map(|container| &container.resources.limits);
    let is_volume = matches!(
        strain.kind(),
        Kind::VolumeBytes | Kind::VolumeInodes | Kind::VolumeFailed
    );
    let claim = pod
        .volume(&name)
        .and_then(Volume::claim)
        .filter(|_| is_volume);
    let claim = claim.map(|claim| Ref::new("PersistentVolumeClaim", &pod.namespace, claim));
    let percent = amount.saturating_mul(100) / total.max(1);
    let problem = match (strain.kind(), claim.clone()) {
        _ if !strain.disk.is_empty() => nodes::strain(pod.node(), strain)?,
        (Kind::Throttled, _) => CpuThrottled(name, limits?.cpu.clone(), amount, total).of(pod),
        (Kind::Memory, _) => MemoryNearLimit(name, amount, percent, limits?.memory.clone()).of(pod),
        (Kind::Killed, _) => ProcessOOMKilled(name, limits?.memory.clone(), amount).of(pod),
        (Kind::VolumeBytes, Some(claim)) => ClaimFull(claim, amount, total).of(pod),
        (Kind::VolumeBytes, None) if name == "/dev/shm" => SharedMemoryFull(amount, total).of(pod),
        (Kind::VolumeBytes, None) => VolumeFull(name, amount, total).of(pod),
        (Kind::VolumeInodes, _) => NoInodes(name, amount, total).of(pod),
        (Kind::VolumeFailed, _) => VolumeFailed(name, pod.node()).of(pod).involving(pod.node()),
        (Kind::Blocked, _) => BlockedOnDisk(name, pod.node())
            .of(pod)
            .involving(pod.node())
            .advisory(pod.is_ready()),
        (Kind::Pids, _) => return Some(OutOfPids(amount, total).of(pod)),
        (Kind::Unknown | Kind::Conntrack, _) => return None,
    };
    let Some(claim) = claim else {
        return Some(problem.keyed(&strain.name));
    };
    let volume = inquiry
        .find::<Claim>(&claim.namespace, &claim.name)
        .unwrap_or_default()
        .spec
        .volume_name;
    let problem = if strain.disk.is_empty() {
        problem.shared(format!("{claim:#}"))
    } else {
        problem
    };
    Some(
        problem
            .involving(claim)
            .involving(Ref::new("PersistentVolume", "", &volume)),
    )
}

/// Finds a volume at the wrong path, an image that its tag has left behind, and a shell that
/// swallows SIGTERM.
pub fn processes(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let is_worth_it =
        inquiry.is_direct() && !inquiry.has_crossed() && pod.status.phase == "Running";
    let examined = if is_worth_it && inquiry.sources.is_sample(pod) {
        inquiry.sources.ask.examine(pod)
    } else {
        None
    };
    examined
        .into_iter()
        .flatten()
        .flat_map(|found| of_container(inquiry, pod, found))
        .collect()
}

fn of_container(inquiry: &Inquiry, pod: &Pod, found: examine_response::Container) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !found.written_directory.is_empty() {
        problems.push(
            DataOutsideVolume(
                found.name.clone(),
                found.empty_mount,
                found.written_directory,
            )
            .of(pod),
        );
    } else if found.hides_files {
        problems.push(VolumeHidesFiles(found.name.clone(), found.empty_mount).of(pod));
    }
    if let Some(spec) = pod
        .container(&found.name)
        .filter(|_| !found.newer_digest.is_empty())
    {
        let newer = NewerImage(
            spec.image.clone(),
            found.newer_digest,
            spec.image_pull_policy == "Always",
        )
        .of(pod);
        if inquiry.age(pod.created) > FRESH {
            inquiry.note(newer.message() + ".")
        } else {
            problems.push(newer)
        }
    }
    // The shell does no harm until a pod is stopped.
    let has_lost_one = || {
        inquiry
            .event_of_sibling(&inquiry.workload_of(pod), "Killing")
            .is_some()
    };
    if !found.deaf_process.is_empty() && (pod.is_leaving() || has_lost_one()) {
        problems
            .push(SignalNotForwarded(found.name, found.deaf_process, found.waiting_child).of(pod));
    }
    problems
}
