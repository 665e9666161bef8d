//! Containers that are at one of their limits, by what the kernel counts anyway.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::Pod;
use keelson_grpc::observation::strain::Kind;
use keelson_grpc::observation::{Observations, Strain};
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime::{Container, ContainerFilter, ContainerState, Count, Counts};

use super::{disks, limits};

/// The CPU quota period of the kernel's scheduler, as containers get it.
const PERIOD: Duration = Duration::from_millis(100);
/// Fewer throttled periods come with any start.
const MIN_THROTTLED: u64 = 30;
/// Between the two samples that tell whether a container is throttled or blocked now.
const WINDOW: Duration = Duration::from_millis(600);
/// The percentage of its memory limit from which a container counts as near the limit.
const NEAR_MEMORY_LIMIT: u64 = 90;
/// So many threads of a container are sampled.
const MAX_THREADS: usize = 256;

pub async fn of(context: &Context, pods: &[Arc<Pod>]) -> Observations {
    let (of_containers, of_volumes) =
        tokio::join!(of_containers(context, pods), disks::strains(context, pods));
    let mut seen = Observations::default();
    let (of_volumes, has_all_volumes) = of_volumes.unwrap_or_default();
    seen.unseen.extend(
        of_containers
            .is_none()
            .then(|| "what containers use".to_owned()),
    );
    seen.unseen
        .extend((!has_all_volumes).then(|| "how full volumes are".to_owned()));
    seen.strains.extend(
        of_containers
            .into_iter()
            .flatten()
            .chain(of_volumes)
            .chain(limits::strains(context, pods)),
    );
    seen
}

fn strain(kind: Kind, pod_uid: &str, name: &str, (amount, total): (u64, u64)) -> Strain {
    Strain {
        kind: kind.into(),
        pod_uid: pod_uid.to_owned(),
        name: name.to_owned(),
        amount,
        total,
        ..Strain::default()
    }
}

/// Returns the number of throttled CPU periods, and of all periods in which the container ran.
fn periods(counts: &Counts) -> (u64, u64) {
    (
        counts.get(Count::ThrottledPeriods).unwrap_or(0),
        counts.get(Count::Periods).unwrap_or(0),
    )
}

async fn of_containers(context: &Context, pods: &[Arc<Pod>]) -> Option<Vec<Strain>> {
    let (mut strains, mut throttled, mut blocked) = (Vec::new(), Vec::new(), Vec::new());
    for container in context
        .runtime
        .containers(&ContainerFilter::default())
        .await
        .ok()?
    {
        let ContainerState::Running { started_at } = container.state else {
            continue;
        };
        let Some(pod) = pods.iter().find(|pod| spec::uid(pod) == container.pod.uid) else {
            continue;
        };
        let Some((asked, _)) = spec::find_container(pod, &container.name) else {
            continue;
        };
        if volumes::writes_persistent_data(pod, asked) {
            blocked.extend(
                waiting_threads(context, &container).map(|threads| (threads, container.clone())),
            );
        }
        let (counts, Container { pod, name, .. }) =
            (context.runtime.counts(&container.id), &container);
        let limit = cgroups::of_container(asked)
            .memory_limit
            .and_then(|limit| u64::try_from(limit).ok())
            .unwrap_or(0);
        let (resident, killed) = (
            counts.get(Count::Resident).unwrap_or(0),
            counts.get(Count::KilledForMemory).unwrap_or(0),
        );
        if killed > 0 {
            strains.push(strain(Kind::Killed, &pod.uid, name, (killed, limit)));
        } else if limit > 0 && resident >= limit / 100 * NEAR_MEMORY_LIMIT {
            strains.push(strain(Kind::Memory, &pod.uid, name, (resident, limit)));
        }
        if periods(&counts).0 >= MIN_THROTTLED {
            throttled.push((
                periods(&counts),
                SystemTime::now()
                    .duration_since(started_at)
                    .unwrap_or_default(),
                container,
            ));
        }
    }
    if !throttled.is_empty() || !blocked.is_empty() {
        tokio::time::sleep(WINDOW).await;
    }
    for (before, container) in blocked {
        if waiting_threads(context, &container)
            .iter()
            .flatten()
            .any(|thread| before.contains(thread))
        {
            strains.push(strain(
                Kind::Blocked,
                &container.pod.uid,
                &container.name,
                (0, 0),
            ));
        }
    }
    for (before, age, container) in throttled {
        let now = periods(&context.runtime.counts(&container.id));
        strains.extend(
            is_throttled(before, now, age)
                .then(|| strain(Kind::Throttled, &container.pod.uid, &container.name, now)),
        );
    }
    Some(strains)
}

/// Now, or for a good part of its life. The counts never fall, so those of a busy start would stay
/// for ever.
fn is_throttled(before: (u64, u64), now: (u64, u64), age: Duration) -> bool {
    let of_life = (age.as_millis() / PERIOD.as_millis()) as u64;
    now.0 >= before.0 + 3 || (now.0 * 4 >= now.1 && now.0 * 10 >= of_life)
}

/// Returns the threads in uninterruptible sleep, if there are any. Each has its ID and its count of
/// context switches.
fn waiting_threads(context: &Context, container: &Container) -> Option<Vec<(String, String)>> {
    let cgroup = context.runtime.pids_directory(&container.id)?;
    let ids = ["cgroup.threads", "tasks"]
        .iter()
        .find_map(|file| std::fs::read_to_string(cgroup.join(file)).ok())?;
    let waiting = ids.lines().take(MAX_THREADS).filter_map(|id| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        let switches = status
            .lines()
            .find(|line| line.starts_with("voluntary_ctxt_switches:"))?;
        status
            .contains("\nState:\tD")
            .then(|| (id.to_owned(), switches.to_owned()))
    });
    Some(Vec::from_iter(waiting)).filter(|threads| !threads.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_start_is_forgotten_and_a_busy_hour_after_a_quiet_week_is_not_missed() {
        let (minute, week) = (Duration::from_secs(60), Duration::from_secs(7 * 86_400));
        assert!(is_throttled((300, 320), (300, 320), minute));
        assert!(!is_throttled((300, 320), (300, 320), week));
        assert!(is_throttled((300, 900_000), (306, 900_006), week));
    }
}
