//! The cgroups that cAdvisor reports on: the root, which is the whole node, those of all pods and
//! of each QoS class, each pod's, and each container's. Only a container has a `container` and an
//! `image`, and queries tell them apart by that.

use std::io;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use nodeagent_host::machine::readings::{meminfo, pids};
use nodeagent_pods::cgroups;
use nodeagent_pods::context::Context;
use nodeagent_resources::spec;
use nodeagent_runtime::{Counts, Resources, Usage};

use super::sample::{Running, Sample};

pub struct Group {
    pub labels: Labels,
    pub started_at: Option<Timestamp>,
    pub usage: Usage,
    pub counts: Counts,
    pub given: Resources,
}

#[derive(Default)]
pub struct Labels {
    container: String,
    /// The cgroup's path.
    id: String,
    image: String,
    /// The id of the container or sandbox.
    name: String,
    namespace: String,
    pod: String,
}

impl Labels {
    pub fn of_cgroup(path: &str) -> Labels {
        Labels {
            id: path.to_owned(),
            ..Labels::default()
        }
    }

    pub fn of_sandbox(running: &Running) -> Labels {
        Labels::in_pod(running, &running.sandbox.id, "", "pause")
    }

    fn of_pod(running: &Running) -> Labels {
        let (namespace, pod) = (running.pod.namespace.clone(), running.pod.name.clone());
        Labels {
            namespace,
            pod,
            ..Labels::of_cgroup(&running.sandbox.cgroup_parent)
        }
    }

    fn in_pod(running: &Running, id: &str, container: &str, image: &str) -> Labels {
        Labels {
            container: container.to_owned(),
            id: format!("{}/{id}", running.sandbox.cgroup_parent),
            image: image.to_owned(),
            name: id.to_owned(),
            ..Labels::of_pod(running)
        }
    }

    /// Returns the labels, plus `further` if given, sorted by name.
    pub fn with<'a>(&'a self, further: Option<(&'a str, &'a str)>) -> Vec<(&'a str, &'a str)> {
        let own = [
            ("container", &self.container),
            ("id", &self.id),
            ("image", &self.image),
            ("name", &self.name),
            ("namespace", &self.namespace),
            ("pod", &self.pod),
        ];
        let mut all: Vec<_> = own
            .into_iter()
            .map(|(name, value)| (name, value.as_str()))
            .chain(further)
            .collect();
        all.sort_unstable();
        all
    }
}

/// Blocks.
pub fn read(context: &Context, sample: &Sample, pods: &[Arc<Pod>]) -> io::Result<Vec<Group>> {
    let runtime = &context.runtime;
    let of_cgroup = |labels: Labels, started_at, given| {
        let (usage, counts) = (
            runtime.usage(&labels.id)?,
            runtime.counts_of_cgroup(&labels.id),
        );
        Some(Group {
            labels,
            started_at,
            usage,
            counts,
            given,
        })
    };
    let mut groups = vec![node(sample, runtime.counts_of_cgroup("/"))?];
    for class in ["", "/burstable", "/besteffort"] {
        let path = format!(
            "{}/kubepods{class}",
            context.node.cgroup_root.trim_end_matches('/')
        );
        groups.extend(of_cgroup(
            Labels::of_cgroup(&path),
            None,
            Resources::default(),
        ));
    }
    for running in &sample.pods {
        let given = pods
            .iter()
            .find(|pod| spec::uid(pod) == running.pod.uid)
            .map(|pod| cgroups::of_pod(pod));
        let started_at = Timestamp::try_from(running.sandbox.created_at).ok();
        groups.extend(of_cgroup(
            Labels::of_pod(running),
            started_at,
            given.unwrap_or_default(),
        ));
        groups.extend(running.containers.iter().map(|one| Group {
            labels: Labels::in_pod(
                running,
                &one.container.id,
                &one.container.name,
                &one.container.image,
            ),
            started_at: Some(one.started_at),
            usage: one.usage,
            counts: one.counts.clone(),
            given: one.given.clone(),
        }));
    }
    Ok(groups)
}

/// The root of cgroup v2 has no usage of its own. These are the figures of `kubectl top node`.
fn node(sample: &Sample, counts: Counts) -> io::Result<Group> {
    let usage = Usage {
        cpu_nanoseconds: u64::try_from(sample.node_busy.as_nanos()).unwrap_or(u64::MAX),
        memory_bytes: sample
            .machine
            .memory_bytes
            .saturating_sub(meminfo("MemFree")?)
            .max(sample.node_memory),
        memory_working_set_bytes: sample.node_memory,
        pids: pids()?.0,
    };
    let given = Resources {
        memory_limit: i64::try_from(sample.machine.memory_bytes).ok(),
        ..Resources::default()
    };
    Ok(Group {
        labels: Labels::of_cgroup("/"),
        started_at: sample.booted,
        usage,
        counts,
        given,
    })
}
