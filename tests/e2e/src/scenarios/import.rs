//! `keelson import` takes over upstream's control plane and kubelet. The scenarios are the scripts
//! in `tests/import/scenarios`.

use keelson_harness::{Result, Scenario, program, require, run};

use super::World;

const RIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../import/run");

const SCENARIOS: [Scenario<World>; 5] = [
    Scenario::apart("import-from-kubeadm", || run_script("import-from-kubeadm")).slow(),
    Scenario::apart("import-from-k3s", || run_script("import-from-k3s")).slow(),
    Scenario::apart("import-with-a-second-machine", || {
        run_script("import-with-a-second-machine")
    })
    .slow(),
    Scenario::apart("import-three-servers", || {
        run_script("import-three-servers")
    })
    .slow(),
    Scenario::apart("import-to-a-new-machine", || {
        run_script("import-to-a-new-machine")
    })
    .slow(),
];

/// Returns none if `deploy/test` could not install upstream's binaries. It then reports them as not
/// run.
pub fn scenarios() -> Vec<Scenario<World>> {
    let is_omitted =
        std::env::var_os("UPSTREAM_BINARIES").is_some_and(|directory| directory.is_empty());
    if is_omitted {
        Vec::new()
    } else {
        Vec::from(SCENARIOS)
    }
}

fn run_script(name: &str) -> Result<()> {
    let keelson = program("keelson")?;
    let binaries = format!(
        "KEELSON_BINARIES={}",
        keelson
            .parent()
            .ok_or("a binary is in a directory")?
            .display()
    );
    let output = run("env", &[binaries.as_str(), RIG, name], None)?;
    print!("{}", output.stdout);
    // The script's last line names the cause.
    let cause = output
        .stderr
        .lines()
        .last()
        .unwrap_or("the script gave no reason");
    require(output.succeeded(), format!("{cause}\n{}", output.stderr))
}
