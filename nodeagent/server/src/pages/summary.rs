//! `/stats/summary` (stats.k8s.io/v1alpha1).

use jiff::Timestamp;
use keelson_grpc::node::Measurement;
use nodeagent_host::machine::readings::meminfo;
use nodeagent_runtime::{Count, Space};
use serde_json::{Value, json};

use super::disks::{Disks, FileSystem, Volume};
use super::sample::{Counted, Interface, Running, Sample};

struct Summary<'a> {
    at: String,
    rates: &'a Measurement,
    disks: &'a Disks,
}

pub fn of(sample: &Sample, rates: &Measurement, disks: &Disks) -> Value {
    let summary = Summary {
        at: time(sample.at),
        rates,
        disks,
    };
    let pods: Vec<Value> = sample
        .pods
        .iter()
        .map(|running| summary.pod(running))
        .collect();
    json!({"node": summary.node(sample), "pods": pods})
}

fn time(time: Timestamp) -> String {
    format!("{time:.0}")
}

impl Summary<'_> {
    fn node(&self, sample: &Sample) -> Value {
        let (at, memory, pids) = (&self.at, sample.readings.memory, sample.readings.pids);
        let busy = u64::try_from(sample.node_busy.as_nanos()).unwrap_or(u64::MAX);
        let images = self.part_of(
            self.disks.of_images,
            Space {
                bytes: self.disks.images,
                inodes: 0,
            },
        );
        let written = self.part_of(
            self.disks.of_images,
            self.disks
                .containers
                .values()
                .map(|(written, _)| *written)
                .sum(),
        );
        let [swap, free_swap] = ["SwapTotal", "SwapFree"].map(|field| meminfo(field).unwrap_or(0));
        json!({
            "nodeName": sample.node,
            "startTime": sample.booted.map(time),
            "cpu": self.cpu(busy, self.rates.node.as_ref().map(|usage| usage.cpu_nanocores)),
            "memory": {
                "time": at,
                "availableBytes": memory.free,
                "usageBytes": sample.node_memory,
                "workingSetBytes": sample.node_memory,
            },
            "swap": {"time": at, "swapAvailableBytes": free_swap, "swapUsageBytes": swap.saturating_sub(free_swap)},
            "network": self.network(&sample.node_interfaces),
            "fs": self.file_system(&self.disks.node),
            "runtime": {"imageFs": images, "containerFs": written},
            "rlimit": {"time": at, "maxpid": pids.whole, "curproc": pids.whole - pids.free},
        })
    }

    fn pod(&self, running: &Running) -> Value {
        let (pod, all) = (&running.pod, &running.containers);
        let volumes: Vec<&Volume> = self
            .disks
            .volumes
            .iter()
            .filter(|volume| volume.pod_uid == pod.uid)
            .collect();
        let of_volumes = volumes
            .iter()
            .filter(|volume| volume.is_ephemeral)
            .map(|volume| volume.file_system.used);
        let of_containers = all
            .iter()
            .filter_map(|one| self.disks.containers.get(&one.container.id));
        let ephemeral = of_containers
            .flat_map(|(written, logs)| [*written, *logs])
            .chain(of_volumes)
            .sum();
        let rate = all
            .iter()
            .filter_map(|one| self.rate(one))
            .reduce(u64::saturating_add);
        json!({
            "podRef": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
            "startTime": Timestamp::try_from(running.sandbox.created_at).ok().map(time),
            "containers": all.iter().map(|one| self.container(one)).collect::<Vec<_>>(),
            "cpu": self.cpu(running.sum(|one| one.usage.cpu_nanoseconds), rate),
            "memory": self.memory(all),
            "swap": self.swap(all),
            "network": self.network(&running.interfaces),
            "volume": volumes.iter().map(|volume| self.volume(volume)).collect::<Vec<_>>(),
            "ephemeral-storage": self.part_of(self.disks.node, ephemeral),
            "process_stats": {"process_count": running.sum(|one| one.usage.pids)},
        })
    }

    fn container(&self, one: &Counted) -> Value {
        let space = self.disks.containers.get(&one.container.id);
        json!({
            "name": one.container.name,
            "startTime": time(one.started_at),
            "cpu": self.cpu(one.usage.cpu_nanoseconds, self.rate(one)),
            "memory": self.memory(std::slice::from_ref(one)),
            "swap": self.swap(std::slice::from_ref(one)),
            "rootfs": space.map(|(written, _)| self.part_of(self.disks.of_images, *written)),
            "logs": space.map(|(_, logs)| self.part_of(self.disks.of_logs, *logs)),
        })
    }

    fn rate(&self, one: &Counted) -> Option<u64> {
        let mut rates = self.rates.containers.iter();
        let rate = rates.find(|rate| {
            rate.pod_uid == one.container.pod.uid && rate.name == one.container.name
        })?;
        Some(rate.usage.as_ref()?.cpu_nanocores)
    }

    fn cpu(&self, nanoseconds: u64, nanocores: Option<u64>) -> Value {
        json!({"time": self.at, "usageNanoCores": nanocores, "usageCoreNanoSeconds": nanoseconds})
    }

    /// Something is available only below a limit.
    fn memory(&self, all: &[Counted]) -> Value {
        let count = |count: Count| {
            all.iter()
                .map(|one| one.counts.get(count))
                .sum::<Option<u64>>()
        };
        let working_set: u64 = all
            .iter()
            .map(|one| one.usage.memory_working_set_bytes)
            .sum();
        let limit: Option<u64> = all
            .iter()
            .map(|one| u64::try_from(one.given.memory_limit?).ok())
            .sum();
        json!({
            "time": self.at,
            "availableBytes": limit.map(|limit| limit.saturating_sub(working_set)),
            "usageBytes": all.iter().map(|one| one.usage.memory_bytes).sum::<u64>(),
            "workingSetBytes": working_set,
            "rssBytes": count(Count::Resident),
            "pageFaults": count(Count::PageFaults),
            "majorPageFaults": count(Count::MajorPageFaults),
        })
    }

    fn swap(&self, all: &[Counted]) -> Value {
        json!({"time": self.at, "swapUsageBytes": all.iter().map(|one| one.counts.get(Count::Swap)).sum::<Option<u64>>()})
    }

    /// `eth0` stands at the top, too.
    fn network(&self, interfaces: &[Interface]) -> Option<Value> {
        let of = |Interface {
                      name,
                      received,
                      sent,
                  }: &Interface| {
            json!({
                "name": name,
                "rxBytes": received.bytes,
                "rxErrors": received.errors,
                "txBytes": sent.bytes,
                "txErrors": sent.errors,
            })
        };
        let usual = interfaces
            .iter()
            .find(|one| one.name == "eth0")
            .or(interfaces.first())?;
        let mut network = of(usual);
        network["time"] = self.at.as_str().into();
        network["interfaces"] = interfaces.iter().map(of).collect();
        Some(network)
    }

    fn volume(&self, volume: &Volume) -> Value {
        let mut stats = self.file_system(&volume.file_system);
        stats["name"] = volume.name.as_str().into();
        if let Some(claim) = &volume.claim {
            stats["pvcRef"] = json!({"name": claim, "namespace": volume.namespace});
        }
        stats
    }

    fn part_of(&self, disk: FileSystem, used: Space) -> Value {
        self.file_system(&FileSystem { used, ..disk })
    }

    fn file_system(
        &self,
        FileSystem {
            capacity,
            available,
            used,
        }: &FileSystem,
    ) -> Value {
        json!({
            "time": time(self.disks.at),
            "capacityBytes": capacity.bytes,
            "availableBytes": available.bytes,
            "usedBytes": used.bytes,
            "inodes": capacity.inodes,
            "inodesFree": available.inodes,
            "inodesUsed": used.inodes,
        })
    }
}
