//! `process_*`, as every Prometheus client library has them, and `kubernetes_build_info`.

use std::fmt::Write as _;
use std::fs;

/// Appends the `process_*` metrics and `kubernetes_build_info` to `text`. A value that `/proc`
/// lacks is left out.
pub(super) fn write(text: &mut String) {
    let stat = Stat::read();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let limit = |name| {
        limits.lines().find_map(|line| {
            line.strip_prefix(name)?
                .split_whitespace()
                .next()?
                .parse()
                .ok()
        })
    };
    let open = fs::read_dir("/proc/self/fd")
        .ok()
        .map(|files| files.count() as f64);
    let rows = [
        (
            "process_cpu_seconds_total",
            "User and system CPU time, in seconds",
            stat.as_ref().map(|stat| stat.cpu),
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory",
            stat.as_ref().map(|stat| stat.resident),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory",
            stat.as_ref().map(|stat| stat.virtual_bytes),
        ),
        (
            "process_threads",
            "Threads",
            stat.as_ref().map(|stat| stat.threads),
        ),
        ("process_open_fds", "Open file descriptors", open),
        (
            "process_max_fds",
            "The limit of open file descriptors",
            limit("Max open files"),
        ),
    ];
    rows.into_iter()
        .for_each(|(name, help, value)| write_sample(text, name, help, value));
    write_start_time(text);
    let platform = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let _ = writeln!(
        text,
        "# HELP kubernetes_build_info The version of Kubernetes that this build implements\n\
         # TYPE kubernetes_build_info gauge\n\
         kubernetes_build_info{{compiler=\"rustc\",git_version=\"{}\",major=\"1\",minor=\"36\",\
         platform=\"linux/{platform}\"}} 1",
        crate::version::of_kubernetes()
    );
}

/// Appends the metric `process_start_time_seconds` to `text`.
pub(crate) fn write_start_time(text: &mut String) {
    let machine = fs::read_to_string("/proc/stat").unwrap_or_default();
    let booted = machine
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.parse::<f64>().ok());
    let started = booted
        .zip(Stat::read())
        .map(|(booted, stat)| booted + stat.started_after_boot);
    write_sample(
        text,
        "process_start_time_seconds",
        "When the process started, in seconds since the epoch",
        started,
    );
}

/// Appends one metric with its `HELP` and `TYPE` lines, unless it has no value.
fn write_sample(text: &mut String, name: &str, help: &str, value: Option<f64>) {
    let Some(value) = value else { return };
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    let _ = writeln!(
        text,
        "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}"
    );
}

/// This process's resource usage from `/proc/self/stat`, in seconds and bytes.
struct Stat {
    cpu: f64,
    threads: f64,
    started_after_boot: f64,
    virtual_bytes: f64,
    resident: f64,
}

impl Stat {
    fn read() -> Option<Stat> {
        let text = fs::read_to_string("/proc/self/stat").ok()?;
        // The second field is the name, which may hold anything. The numbers are those of
        // proc_pid_stat(5).
        let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
        // SAFETY: the calls take and return plain numbers.
        let (ticks, page) = unsafe {
            (
                libc::sysconf(libc::_SC_CLK_TCK),
                libc::sysconf(libc::_SC_PAGESIZE),
            )
        };
        Some(Stat {
            cpu: (field(14)? + field(15)?) / ticks as f64,
            threads: field(20)?,
            started_after_boot: field(22)? / ticks as f64,
            virtual_bytes: field(23)?,
            resident: field(24)? * page as f64,
        })
    }
}
