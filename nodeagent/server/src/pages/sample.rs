//! What the node and its containers have used until now: one sample of all that the kernel counts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use keelson_process::BoxError;
use nodeagent_host::machine::pressure::Readings;
use nodeagent_host::machine::readings::{Machine, busy};
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_resources::spec;
use nodeagent_runtime::{
    Container, ContainerFilter, ContainerState, Counts, PodIdentity, Resources, Sandbox, Usage,
};

use crate::usage;

pub struct Sample {
    pub at: Timestamp,
    pub node: String,
    pub booted: Option<Timestamp>,
    pub machine: Machine,
    pub readings: Readings,
    /// `MAJOR:MINOR` of the disk that holds the agent's directory.
    pub disk: String,
    /// CPU time of the whole machine.
    pub node_busy: Duration,
    /// Bytes.
    pub node_memory: u64,
    pub node_interfaces: Vec<Interface>,
    /// The pods that have a running container, sorted by namespace and name.
    pub pods: Vec<Running>,
}

pub struct Running {
    pub pod: PodIdentity,
    pub sandbox: Sandbox,
    /// None for a pod in the node's network.
    pub interfaces: Vec<Interface>,
    pub containers: Vec<Counted>,
}

pub struct Counted {
    pub container: Container,
    pub started_at: Timestamp,
    pub usage: Usage,
    pub counts: Counts,
    pub given: Resources,
}

#[derive(Debug, PartialEq)]
pub struct Interface {
    pub name: String,
    pub received: Traffic,
    pub sent: Traffic,
}

#[derive(Debug, PartialEq)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

impl Running {
    pub fn sum(&self, read: impl Fn(&Counted) -> u64) -> u64 {
        self.containers.iter().map(read).sum()
    }
}

impl Sample {
    pub async fn take(context: &Context, pods: Vec<Arc<Pod>>) -> Result<Sample, BoxError> {
        let containers = context
            .runtime
            .containers(&ContainerFilter::default())
            .await?;
        let sandboxes = context.runtime.sandboxes().await?;
        let context = context.clone();
        let sample = move || -> std::io::Result<Sample> {
            Ok(Sample {
                pods: running(&context, &pods, &sandboxes, containers),
                node: context.node.name.clone(),
                booted: booted(),
                machine: Machine::read(&context.node.root_dir)?,
                readings: Readings::read(&context.node.root_dir)?,
                disk: disk_of(&context.node.root_dir)?,
                node_busy: busy()?,
                node_memory: usage::memory()?,
                node_interfaces: interfaces_of("self"),
                at: Timestamp::now(),
            })
        };
        Ok(keelson_process::spawn_blocking(sample).await??)
    }

    pub fn containers(&self) -> impl Iterator<Item = &Counted> {
        self.pods.iter().flat_map(|pod| &pod.containers)
    }
}

fn running(
    context: &Context,
    pods: &[Arc<Pod>],
    sandboxes: &[Sandbox],
    containers: Vec<Container>,
) -> Vec<Running> {
    let mut all = BTreeMap::new();
    for container in containers {
        let ContainerState::Running { started_at } = container.state else {
            continue;
        };
        let sandbox = sandboxes
            .iter()
            .find(|sandbox| sandbox.id == container.sandbox_id);
        let Some((sandbox, usage)) = sandbox.zip(context.runtime.usage(&container.id)) else {
            continue;
        };
        let PodIdentity {
            namespace,
            name,
            uid,
        } = container.pod.clone();
        let pod = pods.iter().find(|pod| spec::uid(pod) == uid);
        let asked = pod.and_then(|pod| spec::find_container(pod, &container.name));
        let running = all
            .entry((namespace, name, uid))
            .or_insert_with(|| Running {
                pod: container.pod.clone(),
                sandbox: sandbox.clone(),
                interfaces: match context.runtime.process_in(sandbox) {
                    Some(pid) if !sandbox.host_network => interfaces_of(&pid.to_string()),
                    _ => Vec::new(),
                },
                containers: Vec::new(),
            });
        running.containers.push(Counted {
            started_at: Timestamp::try_from(started_at).unwrap_or_default(),
            usage,
            counts: context.runtime.counts(&container.id),
            given: asked
                .map(|(container, _)| cgroups::of_container(container))
                .unwrap_or_default(),
            container,
        });
    }
    all.into_values().collect()
}

fn disk_of(path: &std::path::Path) -> std::io::Result<String> {
    let device = std::os::unix::fs::MetadataExt::dev(&path.metadata()?);
    Ok(format!("{}:{}", libc::major(device), libc::minor(device)))
}

fn booted() -> Option<Timestamp> {
    let table = std::fs::read_to_string("/proc/stat").ok()?;
    Timestamp::from_second(
        table
            .lines()
            .find_map(|line| line.strip_prefix("btime "))?
            .parse()
            .ok()?,
    )
    .ok()
}

fn interfaces_of(process: &str) -> Vec<Interface> {
    interfaces(&std::fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default())
}

/// Without loopback, and without the node's ends of the pods' links: their traffic would count
/// twice.
fn interfaces(table: &str) -> Vec<Interface> {
    let read = |line: &str| {
        let (name, numbers) = line.trim().split_once(':')?;
        let numbers: Vec<u64> = numbers
            .split_whitespace()
            .filter_map(|number| number.parse().ok())
            .collect();
        let traffic = |first: usize| match *numbers.get(first..first + 4)? {
            [bytes, packets, errors, dropped] => Some(Traffic {
                bytes,
                packets,
                errors,
                dropped,
            }),
            _ => None,
        };
        Some(Interface {
            name: name.to_owned(),
            received: traffic(0)?,
            sent: traffic(8)?,
        })
    };
    table
        .lines()
        .filter_map(read)
        .filter(|one| one.name != "lo" && !one.name.starts_with("veth"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_table_of_interfaces_is_read() {
        let table = "Inter-|   Receive |  Transmit\n face |bytes    packets\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
            eth0:1000 10 1 2 0 0 0 0 2000 20 3 4 0 0 0 0\n";
        let received = Traffic {
            bytes: 1000,
            packets: 10,
            errors: 1,
            dropped: 2,
        };
        let sent = Traffic {
            bytes: 2000,
            packets: 20,
            errors: 3,
            dropped: 4,
        };
        assert_eq!(
            interfaces(table),
            [Interface {
                name: "eth0".to_owned(),
                received,
                sent
            }]
        );
    }
}
