//! The metrics that upstream's agent has of its own, under its names.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use nodeagent_pods::probes::tally::Tally;

use super::disks::{Disks, FileSystem};
use super::family::{Family, Row, seconds};
use super::sample::{Counted, Sample};

/// `/metrics/resource`: all that autoscaling takes.
pub fn resource(sample: &Sample) -> String {
    const OF_CONTAINERS: [Row<Counted, f64>; 3] = [
        (
            "container_cpu_usage_seconds_total",
            "[STABLE] Cumulative cpu time consumed by the container in core-seconds",
            |one| seconds(one.usage.cpu_nanoseconds),
        ),
        (
            "container_memory_working_set_bytes",
            "[STABLE] Current working set of the container in bytes",
            |one| one.usage.memory_working_set_bytes as f64,
        ),
        (
            "container_start_time_seconds",
            "[STABLE] Start time of the container since unix epoch in seconds",
            |one| one.started_at.as_duration().as_secs_f64(),
        ),
    ];
    const OF_PODS: [Row<Counted, f64>; 2] = [
        (
            "pod_cpu_usage_seconds_total",
            "[STABLE] Cumulative cpu time consumed by the pod in core-seconds",
            |one| seconds(one.usage.cpu_nanoseconds),
        ),
        (
            "pod_memory_working_set_bytes",
            "[STABLE] Current working set of the pod in bytes",
            |one| one.usage.memory_working_set_bytes as f64,
        ),
    ];
    let at = Some(sample.at);
    let mut text = String::new();
    for (name, help, read) in OF_CONTAINERS {
        let mut family = Family::begin(&mut text, name, help, at);
        for one in sample.containers() {
            let (name, pod) = (&one.container.name, &one.container.pod);
            family.line(
                &[
                    ("container", name),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                ],
                read(one),
            );
        }
    }
    let help = "[STABLE] Cumulative cpu time consumed by the node in core-seconds";
    Family::begin(&mut text, "node_cpu_usage_seconds_total", help, at)
        .line(&[], sample.node_busy.as_secs_f64());
    let help = "[STABLE] Current working set of the node in bytes";
    Family::begin(&mut text, "node_memory_working_set_bytes", help, at)
        .line(&[], sample.node_memory as f64);
    for (name, help, read) in OF_PODS {
        let mut family = Family::begin(&mut text, name, help, at);
        for running in &sample.pods {
            let labels = [
                ("namespace", running.pod.namespace.as_str()),
                ("pod", &running.pod.name),
            ];
            family.line(&labels, running.containers.iter().map(read).sum());
        }
    }
    let help = "[STABLE] 1 if there was an error while getting container metrics, 0 otherwise";
    Family::begin(&mut text, "resource_scrape_error", help, None).line(&[], 0.0);
    text
}

/// Renders the metrics of `/metrics` that dashboards and alerts about nodes and full volumes query.
pub fn kubelet(sample: &Sample, disks: &Disks) -> String {
    const OF_CLAIMS: [Row<FileSystem, u64>; 6] = [
        (
            "kubelet_volume_stats_capacity_bytes",
            "Capacity of the volume in bytes.",
            |disk| disk.capacity.bytes,
        ),
        (
            "kubelet_volume_stats_available_bytes",
            "Available bytes in the volume.",
            |disk| disk.available.bytes,
        ),
        (
            "kubelet_volume_stats_used_bytes",
            "Used bytes in the volume.",
            |disk| disk.used.bytes,
        ),
        (
            "kubelet_volume_stats_inodes",
            "Inodes of the volume.",
            |disk| disk.capacity.inodes,
        ),
        (
            "kubelet_volume_stats_inodes_free",
            "Free inodes in the volume.",
            |disk| disk.available.inodes,
        ),
        (
            "kubelet_volume_stats_inodes_used",
            "Used inodes in the volume.",
            |disk| disk.used.inodes,
        ),
    ];
    let mut text = String::new();
    Family::begin(&mut text, "kubelet_node_name", "The node's name.", None)
        .line(&[("node", &sample.node)], 1.0);
    Family::begin(
        &mut text,
        "kubelet_running_pods",
        "Number of running pods.",
        None,
    )
    .line(&[], sample.pods.len() as f64);
    let mut family = Family::begin(
        &mut text,
        "kubelet_running_containers",
        "Number of running containers.",
        None,
    );
    family.line(
        &[("container_state", "running")],
        sample.containers().count() as f64,
    );
    // Several pods may have one claim.
    let claims: BTreeMap<_, _> = disks
        .volumes
        .iter()
        .filter_map(|volume| {
            Some((
                (&volume.namespace, volume.claim.as_ref()?),
                &volume.file_system,
            ))
        })
        .collect();
    for (name, help, read) in OF_CLAIMS {
        let mut family = Family::begin(&mut text, name, help, None);
        for ((namespace, claim), disk) in &claims {
            family.line(
                &[("namespace", namespace), ("persistentvolumeclaim", claim)],
                read(disk) as f64,
            );
        }
    }
    text
}

/// `/metrics/probes`
pub fn probes(tally: &Tally) -> String {
    let mut text = String::new();
    let mut family = Family::begin(
        &mut text,
        "prober_probe_total",
        "Probes of a container, by result.",
        None,
    );
    for (probed, results) in tally.all() {
        let all = [
            ("successful", &results.successful),
            ("failed", &results.failed),
            ("unknown", &results.unknown),
        ];
        for (result, count) in all {
            let labels = [
                ("container", probed.container.as_str()),
                ("namespace", &probed.pod.namespace),
                ("pod", &probed.pod.name),
                ("pod_uid", &probed.pod.uid),
                ("probe_type", probed.kind),
                ("result", result),
            ];
            match count.load(Ordering::Relaxed) {
                0 => {}
                count => family.line(&labels, count as f64),
            }
        }
    }
    text
}
