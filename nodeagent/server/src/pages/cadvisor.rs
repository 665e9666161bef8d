//! `/metrics/cadvisor`: the node, its pods and their containers, under the names and labels that
//! dashboards look for.

use nodeagent_runtime::{Count, disk_path};

use super::family::{Family, Row, seconds};
use super::groups::{Group, Labels};
use super::sample::{Sample, Traffic};

const OF_CONTAINERS: [Row<Group, Option<f64>>; 10] = [
    (
        "container_cpu_usage_seconds_total",
        "Cumulative CPU time consumed, in seconds.",
        |one| Some(seconds(one.usage.cpu_nanoseconds)),
    ),
    (
        "container_cpu_cfs_throttled_seconds_total",
        "Seconds for which the container was throttled.",
        |one| one.counts.get(Count::ThrottledTime).map(seconds),
    ),
    (
        "container_memory_usage_bytes",
        "Memory usage in bytes, including the page cache.",
        |one| Some(one.usage.memory_bytes as f64),
    ),
    (
        "container_memory_working_set_bytes",
        "Memory usage in bytes, without the inactive page cache.",
        |one| Some(one.usage.memory_working_set_bytes as f64),
    ),
    (
        "container_processes",
        "Number of processes and threads.",
        |one| Some(one.usage.pids as f64),
    ),
    (
        "container_start_time_seconds",
        "Start time of the container since the Unix epoch.",
        |one| Some(one.started_at?.as_second() as f64),
    ),
    (
        "container_spec_cpu_shares",
        "CPU shares of the container.",
        |one| Some(one.given.cpu_shares? as f64),
    ),
    (
        "container_spec_cpu_quota",
        "CFS quota of the container in microseconds.",
        |one| Some(one.given.cpu_quota? as f64),
    ),
    (
        "container_spec_cpu_period",
        "CFS period of the container in microseconds.",
        |one| Some(one.given.cpu_period? as f64),
    ),
    (
        "container_spec_memory_limit_bytes",
        "Memory limit of the container, or zero.",
        |one| Some(one.given.memory_limit.unwrap_or(0) as f64),
    ),
];

const COUNTS: [(&str, &str, Count); 6] = [
    (
        "container_cpu_cfs_periods_total",
        "Number of elapsed CFS periods.",
        Count::Periods,
    ),
    (
        "container_cpu_cfs_throttled_periods_total",
        "Number of throttled CFS periods.",
        Count::ThrottledPeriods,
    ),
    (
        "container_memory_rss",
        "Bytes of anonymous memory.",
        Count::Resident,
    ),
    (
        "container_memory_cache",
        "Bytes of page cache.",
        Count::Cache,
    ),
    ("container_memory_swap", "Bytes in swap.", Count::Swap),
    (
        "container_oom_events_total",
        "Number of OOM kills in the container.",
        Count::KilledForMemory,
    ),
];

const OF_DISKS: [(&str, &str, Count); 4] = [
    (
        "container_fs_reads_total",
        "Reads from a disk.",
        Count::Reads,
    ),
    (
        "container_fs_writes_total",
        "Writes to a disk.",
        Count::Writes,
    ),
    (
        "container_fs_reads_bytes_total",
        "Bytes read from a disk.",
        Count::BytesRead,
    ),
    (
        "container_fs_writes_bytes_total",
        "Bytes written to a disk.",
        Count::BytesWritten,
    ),
];

const OF_TRAFFIC: [Row<Traffic, u64>; 4] = [
    ("bytes", "Bytes.", |traffic| traffic.bytes),
    ("packets", "Packets.", |traffic| traffic.packets),
    ("errors", "Errors.", |traffic| traffic.errors),
    ("packets_dropped", "Packets that were dropped.", |traffic| {
        traffic.dropped
    }),
];

pub fn of(sample: &Sample, groups: &[Group]) -> String {
    let mut text = String::new();
    for (name, help, read) in OF_CONTAINERS {
        one_each(&mut text, sample, groups, (name, help), &read);
    }
    for (name, help, count) in COUNTS {
        one_each(&mut text, sample, groups, (name, help), &|one| {
            Some(one.counts.get(count)? as f64)
        });
    }
    for (name, help, count) in OF_DISKS {
        let of_disks = |one: &Group| {
            one.counts
                .by_disk(count, &sample.disk)
                .into_iter()
                .map(|(disk, value)| (Some(disk), value as f64))
                .collect()
        };
        by_device(&mut text, sample, groups, (name, help), &of_disks);
    }
    one_each(
        &mut text,
        sample,
        groups,
        (
            "container_last_seen",
            "Last time that the container was seen running.",
        ),
        &|_| Some(sample.at.as_second() as f64),
    );
    networks(&mut text, sample);
    file_system(&mut text, sample);
    Family::begin(
        &mut text,
        "machine_cpu_cores",
        "Number of logical CPU cores.",
        None,
    )
    .line(&[], sample.machine.cpus as f64);
    Family::begin(
        &mut text,
        "machine_memory_bytes",
        "Memory of the machine in bytes.",
        None,
    )
    .line(&[], sample.machine.memory_bytes as f64);
    text
}

fn one_each(
    text: &mut String,
    sample: &Sample,
    groups: &[Group],
    family: (&str, &str),
    read: &dyn Fn(&Group) -> Option<f64>,
) {
    by_device(text, sample, groups, family, &|one| {
        read(one).map(|value| (None, value)).into_iter().collect()
    });
}

/// The values of one cgroup, each with its `device` if it has one.
type Samples = Vec<(Option<String>, f64)>;

fn by_device(
    text: &mut String,
    sample: &Sample,
    groups: &[Group],
    (name, help): (&str, &str),
    read: &dyn Fn(&Group) -> Samples,
) {
    let mut family = Family::begin(text, name, help, Some(sample.at));
    for group in groups {
        for (device, value) in read(group) {
            family.line(
                &group
                    .labels
                    .with(device.as_deref().map(|device| ("device", device))),
                value,
            );
        }
    }
}

/// A network is the node's or a sandbox's, which has no container's name. Queries tell it from a
/// mere cgroup by its having an image.
fn networks(text: &mut String, sample: &Sample) {
    let of_pods = sample
        .pods
        .iter()
        .map(|running| (Labels::of_sandbox(running), &running.interfaces));
    let owners: Vec<_> = [(Labels::of_cgroup("/"), &sample.node_interfaces)]
        .into_iter()
        .chain(of_pods)
        .collect();
    for (direction, is_sent) in [("receive", false), ("transmit", true)] {
        for (what, help, read) in OF_TRAFFIC {
            let name = format!("container_network_{direction}_{what}_total");
            let mut family = Family::begin(text, &name, help, Some(sample.at));
            for (labels, interfaces) in &owners {
                for interface in *interfaces {
                    let value = read(if is_sent {
                        &interface.sent
                    } else {
                        &interface.received
                    });
                    family.line(
                        &labels.with(Some(("interface", &interface.name))),
                        value as f64,
                    );
                }
            }
        }
    }
}

/// The one that holds the agent's directory.
fn file_system(text: &mut String, sample: &Sample) {
    let (node, device, disk) = (
        Labels::of_cgroup("/"),
        disk_path(&sample.disk),
        sample.readings.disk,
    );
    for (name, help, bytes) in [
        (
            "container_fs_limit_bytes",
            "Size of a file system in bytes.",
            disk.whole,
        ),
        (
            "container_fs_usage_bytes",
            "Bytes of a file system that are not available.",
            disk.whole.saturating_sub(disk.free),
        ),
    ] {
        Family::begin(text, name, help, Some(sample.at))
            .line(&node.with(Some(("device", &device))), bytes as f64);
    }
}
