//! The oldest data that has to stay readable is taken up; then new binaries come under a pod, good
//! ones and a broken one.

use std::fs;

use keelson_harness::{Fleet, Installed, Machine, Result, eventually, run};
use serde_json::{Value, json};

use super::{MAPS, assert_refused, call, container_after, load_image, path, pids, start_pod};

/// See tests/README.md.
const FORMAT_4: &[u8] = include_bytes!("../../../../data/format-4.tar.gz");

pub fn lay_oldest_data(machine: &Machine) -> Result<()> {
    fs::write(path(machine, "old.tar.gz"), FORMAT_4)?;
    assert!(
        run(
            "tar",
            &[
                "-xf",
                &path(machine, "old.tar.gz"),
                "-C",
                &path(machine, "")
            ],
            None
        )?
        .succeeded()
    );
    Ok(())
}

pub fn has_oldest_data(machine: &Machine) -> Result<()> {
    for name in ["settled", "in-the-log"] {
        assert_eq!(
            call(machine, "GET", &format!("{MAPS}/{name}"), None)?["data"],
            json!({ "format": "4" })
        );
    }
    assert!(
        call(machine, "GET", &format!("{MAPS}/deleted"), None)
            .is_err_and(|error| error.to_string().contains("404"))
    );
    Ok(())
}

fn program_of(machine: &Machine, process: &str) -> Result<String> {
    Ok(
        fs::read_link(format!("/proc/{}/exe", machine.cluster.pid_of(process)?))?
            .display()
            .to_string(),
    )
}

pub fn from_the_oldest_data_forth_and_back() -> Result<()> {
    let fleet = Fleet::new()?;
    let mut machine = fleet.machine("alpha")?;
    lay_oldest_data(&machine)?;
    machine.up()?;
    has_oldest_data(&machine)?;
    load_image(&machine)?;
    let container = start_pod(&machine, "node-1")?;
    assert_refused(
        machine.keelson("upgrade", &["--back"]),
        "no earlier binaries",
    );

    let before = pids(&machine)?;
    let new = Installed::new()?;
    new.keelson(&machine, "upgrade")?;
    assert!(
        pids(&machine)?.iter().all(|pid| !before.contains(pid)),
        "every process is new, containerd too"
    );
    assert!(fs::exists(path(
        &machine,
        "var/lib/keelson/programs/previous/cluster.backup"
    ))?);

    // A package takes the old files away.
    new.install("nodeagent")?;
    new.install_as("apiserver", "/bin/false".as_ref())?;
    let agent = machine.cluster.pid_of("nodeagent-node-1")?;
    for _ in 0..2 {
        assert_refused(
            new.keelson(&machine, "upgrade"),
            "the new apiserver does not come up",
        );
    }
    assert_eq!(
        machine.cluster.pid_of("nodeagent-node-1")?,
        agent,
        "what comes after the broken one is left alone"
    );
    new.keelson(&machine, "upgrade --back")?;
    eventually("the pod is reached", || {
        machine.kubectl("exec steady -- true")
    })?;
    assert_eq!(
        container_after(&machine, &Value::Null)?,
        container,
        "the pod ran on through all of it"
    );
    new.keelson(&machine, "up")?;
    assert!(
        program_of(&machine, "apiserver")?.contains("previous"),
        "it stays with the old programs"
    );

    // The power goes with the store new and the agent old.
    new.install("raftstore")?;
    assert_refused(new.keelson(&machine, "upgrade"), "does not come up");
    machine.power_cut()?;
    new.install("apiserver")?;
    fleet.boot(&mut machine)?;
    new.keelson(&machine, "up")?;
    assert!(!program_of(&machine, "nodeagent-node-1")?.contains("previous"));
    container_after(&machine, &container)?;
    has_oldest_data(&machine)
}
