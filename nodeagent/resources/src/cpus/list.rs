//! Sets of CPUs in the kernel's list format, such as `0-3,8`.

pub use nodeagent_host::machine::cpus::{CpuSet, parse};

pub fn text(cpus: &CpuSet) -> String {
    cpus.iter()
        .map(u16::to_string)
        .collect::<Vec<_>>()
        .join(",")
}
