//! A container's log goes on whatever happens to its files or its logger, and those of earlier runs
//! go.

use std::fs;
use std::path::{Path, PathBuf};

use keelson_harness::{Fleet, Result, eventually, side_by_side};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::{run, shows, until};
use crate::scenarios::World;
use crate::scenarios::operations::{IMAGE, load_image};
use crate::scenarios::pods::{create, idle, phase, shell};

/// Repeats what is in `/word`, also after a write has failed.
const TALK: &str = "trap '' PIPE; echo first >/word; while sleep 0.2; do cat /word || true; done";

pub fn outlive_their_files_and_their_logger(world: &World) -> Result<()> {
    let kubectl = world.namespace("bounds")?;
    // The output of each takes another way to its logger.
    let pods = [
        ("plain", false, false),
        ("stdin", true, false),
        ("terminal", true, true),
    ];
    let stories = side_by_side(pods.len(), &pods, |&(name, stdin, tty)| -> Result<()> {
        let mut spec = idle(world)?;
        let container = &mut spec["containers"][0];
        (container["command"], container["stdin"], container["tty"]) =
            (json!(["sh", "-c", TALK]), stdin.into(), tty.into());
        create(&kubectl, name, spec)?;
        phase(&kubectl, name, "Running")?;
        let read = || kubectl.run(&format!("logs {name} --tail=1"));
        let says = |word: &str| {
            shell(&kubectl, name, &format!("echo {word} >/word")).and_then(|_| shows(word, read))
        };
        shows("first", read)?;
        let directory = logs_of(world.cluster.root(), &format!("bounds_{name}_"))?;
        kill(logger_of(&directory)?, Signal::SIGSTOP)?;
        fs::remove_dir_all(&directory)?;
        says("continued")?;
        for signal in [Signal::SIGKILL, Signal::SIGTERM] {
            kill(logger_of(&directory)?, signal)?;
            says(signal.as_str())?;
        }
        assert_eq!(
            kubectl.get(&format!("pod {name}"))?["status"]["containerStatuses"][0]["restartCount"],
            0
        );
        kubectl.run(&format!("delete pod {name}"))?;
        until("the logger and the logs are gone", || {
            Ok(logger_of(&directory).is_err() && !directory.exists())
        })
    });
    stories.into_iter().collect()
}

pub fn after_the_agent_was_down() -> Result<()> {
    let fleet = Fleet::new()?;
    let machine = fleet.machine("alpha")?;
    machine.up()?;
    load_image(&machine)?;
    run(&machine, "talker", IMAGE, TALK)?;
    machine.kubectl(&format!(
        "run crasher --image={IMAGE} --command -- echo crashed"
    ))?;
    shows("first", || machine.kubectl("logs talker"))?;
    let crashes = eventually("its logs", || {
        logs_of(machine.cluster.root(), "default_crasher_")
    })?
    .join("crasher");
    until("the third run has replaced the first log", || {
        Ok(crashes.join("2.log").exists() && !crashes.join("0.log").exists())
    })?;
    shows("crashed", || machine.kubectl("logs crasher --previous"))?;

    // The next agent finds what an earlier release has left, and a container without a logger.
    machine.signal("nodeagent", Signal::SIGSTOP)?;
    fs::write(crashes.join("0.log.1"), "")?;
    kill(
        logger_of(&logs_of(machine.cluster.root(), "default_talker_")?)?,
        Signal::SIGKILL,
    )?;
    machine.signal("nodeagent", Signal::SIGKILL)?;
    eventually("the agent is back", || {
        machine.kubectl("exec talker -- cp /etc/hostname /word")
    })?;
    shows("talker", || machine.kubectl("logs talker --tail=1"))?;
    until("the old log is gone", || {
        Ok(!crashes.join("0.log.1").exists())
    })
}

fn logs_of(root: &Path, prefix: &str) -> Result<PathBuf> {
    let mut pods = fs::read_dir(root.join("var/log/pods"))?.flatten();
    Ok(pods
        .find(|pod| pod.file_name().to_string_lossy().starts_with(prefix))
        .ok_or("the pod has no logs")?
        .path())
}

/// The one process that writes to this directory.
fn logger_of(directory: &Path) -> Result<Pid> {
    let found = keelson_harness::run(
        "pgrep",
        &["-f", &format!("/logger-.* {}/", directory.display())],
        None,
    )?;
    Ok(Pid::from_raw(found.stdout.trim().parse()?))
}
