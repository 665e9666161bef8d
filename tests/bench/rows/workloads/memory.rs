//! The memory of all processes of the sandbox, by what they are for.
//!
//! It is the proportional set size (PSS), so the binary that a hundred shims share counts once. The
//! kernel's own memory is not in it.

use std::fs::read_to_string;
use std::path::Path;

use keelson_harness::Result;

use super::cpu::{PARTS, other_processes};

/// The processes that each pod has, by how their names begin. `sleep` stands in for upstream's
/// pause binary.
const POD_PARTS: [(&str, &[&str]); 4] = [
    ("shims", &["containerd-shim"]),
    ("loggers", &["logger"]),
    ("pause containers", &["pause", "sleep"]),
    ("containers", &["peer"]),
];
const REST: &str = "others";

/// Returns each part with its MB of 2^20 bytes.
pub fn by_part() -> Result<impl Iterator<Item = (&'static str, f64)>> {
    let mut megabytes = [0.0; PARTS.len() + POD_PARTS.len() + 1];
    for (name, kilobytes) in other_processes()?.filter_map(|process| name_and_pss(&process)) {
        let of_node = PARTS
            .iter()
            .map(|(_, names)| names.contains(&name.trim_end()));
        let of_pods = POD_PARTS
            .iter()
            .map(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        let part = of_node
            .chain(of_pods)
            .position(|matches| matches)
            .unwrap_or(megabytes.len() - 1);
        megabytes[part] += kilobytes / 1024.0;
    }
    Ok(PARTS
        .into_iter()
        .chain(POD_PARTS)
        .map(|(name, _)| name)
        .chain([REST])
        .zip(megabytes))
}

/// Returns None if the process has ended meanwhile.
fn name_and_pss(process: &Path) -> Option<(String, f64)> {
    let rollup = read_to_string(process.join("smaps_rollup")).ok()?;
    let kilobytes = rollup
        .lines()
        .find_map(|line| line.strip_prefix("Pss:"))?
        .split_whitespace()
        .next()?;
    Some((
        read_to_string(process.join("comm")).ok()?,
        kilobytes.parse().ok()?,
    ))
}
