//! Limits of a container, in the terms of the OCI specification (which are those of cgroup v1; runc converts).

use std::collections::HashMap;

use oci_spec::runtime::{
    LinuxCpuBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType, LinuxMemoryBuilder,
    LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
};

use super::devices::ContainerDevice;
use super::invalid;
use crate::runtime::{Error, Resources};

const DEFAULT_PERIOD: u64 = 100_000;
/// The least that the kernel takes: the sandbox only waits.
const SANDBOX_SHARES: u64 = 2;

pub fn sandbox() -> Result<LinuxResources, Error> {
    let cpu = LinuxCpuBuilder::default().shares(SANDBOX_SHARES).build().map_err(invalid)?;
    LinuxResourcesBuilder::default().devices(vec![rule(false, None, "rwm")?]).cpu(cpu).build().map_err(invalid)
}

pub fn container(
    resources: &Resources,
    devices: &[ContainerDevice],
    privileged: bool,
    memory: MemoryRules,
) -> Result<LinuxResources, Error> {
    // runc allows the devices that every container has on top of these.
    let mut rules = vec![rule(privileged, None, "rwm")?];
    if !privileged {
        for device in devices {
            rules.push(rule(true, Some(device), &device.permissions)?);
        }
    }
    let mut built = limits(resources, memory.no_swap)?.devices(rules);
    if let Some(limit) = resources.pids_limit {
        built = built.pids(LinuxPidsBuilder::default().limit(limit).build().map_err(invalid)?);
    }
    let files =
        [("memory.oom.group", "1", memory.oom_group), ("memory.swap.max", "0", memory.unified && memory.no_swap)];
    let files: HashMap<String, String> = files
        .into_iter()
        .filter(|(_, _, wanted)| *wanted)
        .map(|(name, value, _)| (name.to_owned(), value.to_owned()))
        .collect();
    if !files.is_empty() {
        built = built.unified(files);
    }
    built.build().map_err(invalid)
}

/// What the kernel does with the memory of every container, whatever its limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryRules {
    /// Where it runs out, all processes of the container are killed (cgroup v2).
    pub oom_group: bool,
    /// Nothing of it goes to swap, as upstream's default has it.
    pub no_swap: bool,
    /// The rules are those of cgroup v2.
    pub unified: bool,
}

/// Of a container that runs: what it may do with devices stays as it is.
pub fn update(resources: &Resources, no_swap: bool) -> Result<LinuxResources, Error> {
    let mut built = limits(resources, no_swap)?.build().map_err(invalid)?;
    built.set_devices(None);
    Ok(built)
}

fn limits(resources: &Resources, no_swap: bool) -> Result<LinuxResourcesBuilder, Error> {
    let mut cpu = LinuxCpuBuilder::default();
    if let Some(shares) = resources.cpu_shares {
        cpu = cpu.shares(shares);
    }
    if let Some(quota) = resources.cpu_quota {
        cpu = cpu.quota(quota).period(resources.cpu_period.unwrap_or(DEFAULT_PERIOD));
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
            // Memory and swap together.
            memory = memory.swap(limit);
        }
        built = built.memory(memory.build().map_err(invalid)?);
    }
    Ok(built)
}

fn rule(allow: bool, device: Option<&ContainerDevice>, access: &str) -> Result<LinuxDeviceCgroup, Error> {
    let mut rule = LinuxDeviceCgroupBuilder::default().allow(allow).access(access.to_string());
    rule = match device {
        Some(device) => rule.typ(device.node.typ()).major(device.node.major()).minor(device.node.minor()),
        None => rule.typ(LinuxDeviceType::A),
    };
    rule.build().map_err(invalid)
}
