//! What containers and pods have used until now. Clients make rates of two responses.

use std::time::SystemTime;

use nodeagent_pods::context::Context;
use nodeagent_runtime::{Container, Count, Counts, Runtime, Sandbox};

use super::messages::{self as cri, nanoseconds};
use super::view::View;

pub async fn of_containers(
    context: &Context,
    view: &View,
    containers: Vec<&Container>,
) -> Vec<cri::ContainerStats> {
    let mut all = Vec::new();
    for container in containers {
        let cri::Container {
            id,
            metadata,
            labels,
            annotations,
            ..
        } = view.container(container);
        // One that goes away meanwhile has no figures.
        let writable_layer = context
            .runtime
            .written(container)
            .await
            .ok()
            .map(|written| cri::FilesystemUsage {
                timestamp: nanoseconds(SystemTime::now()),
                mount_point: Some(context.node.root_dir.display().to_string()),
                used_bytes: Some(written.bytes),
                inodes_used: Some(written.inodes),
            });
        let (cpu, memory) = usage(context, &id, Runtime::counts).await.unzip();
        let attributes = Some(cri::ContainerAttributes {
            id,
            metadata,
            labels,
            annotations,
        });
        all.push(cri::ContainerStats {
            attributes,
            cpu,
            memory,
            writable_layer,
        });
    }
    all
}

pub async fn of_sandboxes(
    context: &Context,
    view: &View,
    sandboxes: Vec<&Sandbox>,
) -> Vec<cri::SandboxStats> {
    let mut all = Vec::new();
    for sandbox in sandboxes {
        let cri::Sandbox {
            id,
            metadata,
            labels,
            annotations,
            ..
        } = view.sandbox(sandbox);
        let running = view
            .containers
            .iter()
            .filter(|one| one.sandbox_id == id && one.is_running())
            .collect();
        let containers = of_containers(context, view, running).await;
        let (cpu, memory) = usage(context, &sandbox.cgroup_parent, Runtime::counts_of_cgroup)
            .await
            .unzip();
        all.push(cri::SandboxStats {
            attributes: Some(cri::SandboxAttributes {
                id,
                metadata,
                labels,
                annotations,
            }),
            linux: Some(cri::LinuxSandboxStats {
                cpu,
                memory,
                containers,
            }),
        });
    }
    all
}

/// `owner` is a container's id or a pod's cgroup.
async fn usage(
    context: &Context,
    owner: &str,
    count: fn(&Runtime, &str) -> Counts,
) -> Option<(cri::CpuUsage, cri::MemoryUsage)> {
    let (runtime, owner) = (context.runtime.clone(), owner.to_owned());
    let read = move || {
        let (usage, timestamp) = (runtime.usage(&owner)?, nanoseconds(SystemTime::now()));
        let counts = count(&runtime, &owner);
        let memory = cri::MemoryUsage {
            timestamp,
            working_set_bytes: Some(usage.memory_working_set_bytes),
            usage_bytes: Some(usage.memory_bytes),
            rss_bytes: counts.get(Count::Resident),
            page_faults: counts.get(Count::PageFaults),
            major_page_faults: counts.get(Count::MajorPageFaults),
        };
        Some((
            cri::CpuUsage {
                timestamp,
                core_nanoseconds: Some(usage.cpu_nanoseconds),
            },
            memory,
        ))
    };
    keelson_process::spawn_blocking(read).await.ok()?
}
