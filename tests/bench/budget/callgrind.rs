//! Counts what a process executes, with Valgrind's Callgrind. Virtual machines seldom have the
//! CPU's own counters.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use keelson_harness::{Result, run};

/// The entry points of jemalloc and of the C library's allocator.
const ALLOCATING: [&str; 8] = [
    "_rjem_malloc",
    "_rjem_mallocx",
    "_rjem_calloc",
    "_rjem_realloc",
    "_rjem_rallocx",
    "malloc",
    "calloc",
    "realloc",
];

pub struct Counts {
    /// Outside the kernel.
    pub instructions: u64,
    pub allocations: u64,
    pub system_calls: u64,
}

/// Writes a script into `directory` that stands in for `binary`. Nothing is counted until
/// [`command`] says so.
pub fn wrap(binary: &Path, directory: &Path) -> Result<()> {
    let script = directory.join(binary.file_name().ok_or("a binary has a name")?);
    let text = format!(
        "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --instr-atstart=no --collect-systime=yes --separate-recs=1 \
         --compress-strings=no --fair-sched=yes --vgdb-prefix=\"${{0%/*}}/vgdb\" --callgrind-out-file=\"$0.counts\" '{}' \"$@\"\n",
        binary.display()
    );
    fs::write(&script, text)?;
    Ok(fs::set_permissions(
        script,
        fs::Permissions::from_mode(0o755),
    )?)
}

/// Sends one of Callgrind's monitor commands to a process that a script in `directory` has started.
pub fn command(directory: &Path, pid: i32, words: &str) -> Result<()> {
    let options = [
        format!("--vgdb-prefix={}/vgdb", directory.display()),
        format!("--pid={pid}"),
        words.to_owned(),
    ];
    let output = run("vgdb", &options, None)?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(format!("vgdb {words}: {}", output.stderr).into())
    }
}

/// Reads a dump (<https://valgrind.org/docs/manual/cl-format.html>).
pub fn read(dump: &str) -> Result<Counts> {
    let totals = dump
        .lines()
        .find_map(|line| line.strip_prefix("totals:"))
        .ok_or("a dump has no totals")?;
    let mut counts = Counts {
        instructions: number(totals, 0)?,
        system_calls: number(totals, 1)?,
        allocations: 0,
    };
    let (mut lines, mut function, mut called) = (dump.lines(), "", "");
    while let Some(line) = lines.next() {
        function = line.strip_prefix("fn=").unwrap_or(function);
        called = line.strip_prefix("cfn=").unwrap_or(called);
        if let Some(calls) = line.strip_prefix("calls=") {
            counts.allocations += if ALLOCATING.contains(&called) {
                number(calls, 0)?
            } else {
                0
            };
            // What the calls have cost.
            lines.next();
        } else if function.starts_with("clock_gettime") && !line.contains(['=', ':']) {
            // Valgrind hides the vDSO, without which the clock is a system call. The line has a
            // position, and then the costs.
            counts.system_calls -= number(line, 2)?;
        }
    }
    Ok(counts)
}

/// Zeros at the end of a line are left out.
fn number(line: &str, index: usize) -> Result<u64> {
    Ok(line.split_whitespace().nth(index).unwrap_or("0").parse()?)
}
