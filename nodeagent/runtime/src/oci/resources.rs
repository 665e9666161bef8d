//! Limits of a container, in the terms of the OCI specification (which are those of cgroup v1; runc
//! converts).

use std::collections::HashMap;

use oci_spec::runtime::{
    LinuxCpuBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType,
    LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
};

use super::devices::ContainerDevice;
use super::invalid;
use crate::{Error, Resources};

const DEFAULT_CPU_PERIOD_MICROS: u64 = 100_000;
/// The CPU shares of the pause container. This is the kernel's minimum, since the process only
/// sleeps.
const SANDBOX_SHARES: u64 = 2;

/// Returns the pause container's cgroup settings: minimal CPU shares and no extra devices.
pub fn sandbox() -> Result<LinuxResources, Error> {
    let cpu = LinuxCpuBuilder::default()
        .shares(SANDBOX_SHARES)
        .build()
        .map_err(invalid)?;
    LinuxResourcesBuilder::default()
        .devices(vec![device_rule(false, None, "rwm")?])
        .cpu(cpu)
        .build()
        .map_err(invalid)
}

/// Returns a container's cgroup settings: CPU, memory and PID limits, and device rules.
pub fn container(
    resources: &Resources,
    devices: &[ContainerDevice],
    privileged: bool,
    memory: MemoryRules,
) -> Result<LinuxResources, Error> {
    // runc allows the devices that every container has on top of these.
    let mut rules = vec![device_rule(privileged, None, "rwm")?];
    if !privileged {
        for device in devices {
            rules.push(device_rule(true, Some(device), &device.permissions)?);
        }
    }
    let mut built = limits(resources, memory.no_swap)?.devices(rules);
    if let Some(limit) = resources.pids_limit {
        built = built.pids(
            LinuxPidsBuilder::default()
                .limit(limit)
                .build()
                .map_err(invalid)?,
        );
    }
    let mut files = HashMap::new();
    if memory.oom_group {
        files.insert("memory.oom.group".to_owned(), "1".to_owned());
    }
    if memory.unified && memory.no_swap {
        files.insert("memory.swap.max".to_owned(), "0".to_owned());
    }
    if !files.is_empty() {
        built = built.unified(files);
    }
    built.build().map_err(invalid)
}

/// The node's OOM and swap settings, which apply to every container whatever its memory limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryRules {
    /// An OOM kill ends all processes of the container (cgroup v2).
    pub oom_group: bool,
    /// The container may not use swap, which is upstream's default.
    pub no_swap: bool,
    /// The node uses cgroup v2.
    pub unified: bool,
}

/// Returns the CPU and memory settings for resizing a running container. Its device rules stay
/// unchanged.
pub fn update(resources: &Resources, no_swap: bool) -> Result<LinuxResources, Error> {
    let mut built = limits(resources, no_swap)?.build().map_err(invalid)?;
    built.set_devices(None);
    Ok(built)
}

/// Returns a builder with the CPU, cpuset and memory settings of `resources`.
fn limits(resources: &Resources, no_swap: bool) -> Result<LinuxResourcesBuilder, Error> {
    let mut cpu = LinuxCpuBuilder::default();
    if let Some(shares) = resources.cpu_shares {
        cpu = cpu.shares(shares);
    }
    if let Some(quota) = resources.cpu_quota {
        cpu = cpu
            .quota(quota)
            .period(resources.cpu_period.unwrap_or(DEFAULT_CPU_PERIOD_MICROS));
    }
    if let Some(cpus) = &resources.cpuset_cpus {
        cpu = cpu.cpus(cpus.clone());
    }
    if let Some(mems) = &resources.cpuset_mems {
        cpu = cpu.mems(mems.clone());
    }
    let mut built = LinuxResourcesBuilder::default().cpu(cpu.build().map_err(invalid)?);
    if let Some(limit) = resources.memory_limit {
        let mut memory = LinuxMemoryBuilder::default().limit(limit);
        if no_swap {
            // OCI's swap limit counts memory and swap together.
            memory = memory.swap(limit);
        }
        built = built.memory(memory.build().map_err(invalid)?);
    }
    Ok(built)
}

/// Builds a cgroup rule that allows or denies `access` to a device, or to all devices for `None`.
fn device_rule(
    allow: bool,
    device: Option<&ContainerDevice>,
    access: &str,
) -> Result<LinuxDeviceCgroup, Error> {
    let mut rule = LinuxDeviceCgroupBuilder::default()
        .allow(allow)
        .access(access.to_string());
    rule = match device {
        Some(device) => rule
            .typ(device.node.typ())
            .major(device.node.major())
            .minor(device.node.minor()),
        None => rule.typ(LinuxDeviceType::A),
    };
    rule.build().map_err(invalid)
}
