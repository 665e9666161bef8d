//! How `deploy/up` fits its build to the machine, and what CI's cache compiles again.

use keelson_harness::{Result, run};

use crate::top;

/// Runs a script in an empty directory, with the functions that the scripts in `deploy` share.
/// Returns what it prints.
fn printed_by(script: &str) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let script = format!(
        r#"set -euo pipefail; source "$1/deploy/lib/common.sh"; cd "$2"
        put() {{ mkdir -p "$(dirname "$1")"; printf '%b\n' "$2" >"$1"; }}
        {script}"#
    );
    let (top, directory) = (top().to_string_lossy(), directory.path().to_string_lossy());
    let output = run("bash", &["-c", &script, "test", &top, &directory], None)?;
    assert!(output.succeeded(), "{}", output.stderr);
    Ok(Vec::from_iter(output.stdout.split_whitespace()).join(" "))
}

#[test]
fn free_memory_is_the_least_of_the_machine_and_of_each_cgroup_above() -> Result<()> {
    let script = r"put proc/meminfo 'MemTotal: 9000000 kB\nMemAvailable: 8388608 kB'
        put proc/self/cgroup 0::/user/shell; put sys/fs/cgroup/user/shell/memory.max max; free_memory_mib .
        put sys/fs/cgroup/user/memory.max 2147483648; free_memory_mib .
        put proc/self/cgroup '3:cpu:/user\n2:memory:/box\n0::/'
        put sys/fs/cgroup/memory/memory.limit_in_bytes 9223372036854771712; free_memory_mib .
        put sys/fs/cgroup/memory/box/memory.limit_in_bytes 1073741824; free_memory_mib .";
    assert_eq!(printed_by(script)?, "8192 2048 8192 1024");
    Ok(())
}

#[test]
fn compilers_are_limited_by_memory_and_by_cpus() -> Result<()> {
    assert_eq!(
        printed_by("jobs_for 500 4; jobs_for 2048 4; jobs_for 3800 4; jobs_for 64000 4")?,
        "1 1 2 4"
    );
    Ok(())
}

#[test]
fn a_mirror_is_compiled_again_for_other_content_whatever_its_times() -> Result<()> {
    let script = r#"put a/Cargo.toml '[package]\nname = "a"\nedition = "2024"'; put a/src/lib.rs '// one'
        cargo generate-lockfile --quiet --offline --manifest-path a/Cargo.toml
        compile() {
            mirror a b
            cargo check --offline --manifest-path b/Cargo.toml --target-dir built --message-format=json |
                show_progress 1 1 | wc -l
        }
        compile
        touch a/src/lib.rs; compile
        put a/src/lib.rs '// two'; touch --date=2001-01-01 a/src/lib.rs; compile
        put b/src/stale.rs ''; compile; ls b/src"#;
    assert_eq!(printed_by(script)?, "1 0 1 0 lib.rs");
    Ok(())
}

#[test]
fn the_build_has_one_estimate() -> Result<()> {
    let script = r#"cd "$here"; grep -ohE 'about [0-9]+ minutes on two cores' \
        README.md docs/getting-started/install.md deploy/lib/compile.sh | uniq --count"#;
    let estimates = printed_by(script)?;
    assert!(estimates.starts_with("3 about"), "{estimates}");
    Ok(())
}
