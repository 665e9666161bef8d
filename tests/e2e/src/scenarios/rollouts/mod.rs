//! Upgrades and settings that reach all machines from one command.

mod from_release;
mod interruptions;
mod settings;
mod upgrades;

use std::path::PathBuf;

use keelson_harness::{Machine, PROGRAMS, Result, Scenario, program, run, scratch_directory};

use super::World;
use super::machines::on_machines;
use super::operations::path;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::apart("fleet-settings", || {
        on_machines(["alpha", "beta", "worker"], settings::story)
    })
    .slow(),
    Scenario::apart("fleet-upgrades", || {
        on_machines(["alpha", "witness", "worker"], upgrades::story)
    })
    .slow(),
];

pub const LONG: [Scenario<World>; 3] = [
    Scenario::apart("fleet-interruptions", || {
        on_machines(
            ["node-1", "node-2", "node-3", "worker-1", "worker-2"],
            interruptions::story,
        )
    }),
    Scenario::apart("upgrade-from-the-last-release", || {
        on_machines(["node-1", "second", "worker"], from_release::story)
    }),
    Scenario::apart("join-the-last-release", || {
        on_machines(["old", "late", "new", "early"], from_release::joins)
    }),
];

fn shell(line: &str) -> Result<()> {
    let output = run("sh", &["-ec", line], None)?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(output.stderr.into())
    }
}

fn write(machine: &Machine, below: &str, text: &str) -> Result<()> {
    let file = machine.cluster.root().join(below);
    std::fs::create_dir_all(file.with_file_name(""))?;
    Ok(std::fs::write(file, text)?)
}

/// Gives the machine binaries of its own, because an upgrade replaces them.
fn install(machine: &Machine) -> Result<()> {
    let (built, own) = (program("keelson")?.with_file_name(""), path(machine, "bin"));
    shell(&format!(
        "cd '{}'; mkdir {own}; ln -t {own} {1} || cp -t {own} {1}",
        built.display(),
        PROGRAMS.join(" ")
    ))
}

/// Returns the line of shell for a command of the machine's own `keelson`.
fn own_keelson(machine: &Machine, words: &str) -> String {
    format!(
        "{} {words} --root={}",
        path(machine, "bin/keelson"),
        machine.cluster.root().display()
    )
}

/// Installs Keelson, and runs `up` or `join` with it.
pub fn set_up(machine: &Machine, words: &str) -> Result<String> {
    install(machine)?;
    run_own(machine, words)
}

/// Runs `up` or `join` with the machine's own `keelson`.
fn run_own(machine: &Machine, words: &str) -> Result<String> {
    let built = program("keelson")?.display().to_string();
    machine.shell(
        &machine
            .starting(words)?
            .replacen(&built, &path(machine, "bin/keelson"), 1),
    )
}

/// A release whose binaries are the built ones without their symbols, so that their sizes tell the
/// two apart.
pub struct Release(tempfile::TempDir);

impl Release {
    const TOP: &str = concat!("keelson-", keelson_process::version::number!(), "+packed");

    pub fn new() -> Result<Release> {
        let release = Release(scratch_directory()?);
        std::fs::create_dir_all(release.binary(""))?;
        for name in PROGRAMS {
            shell(&format!(
                "strip -o {} '{}'",
                release.binary(name).display(),
                program(name)?.display()
            ))?;
        }
        Ok(release)
    }

    fn binary(&self, name: &str) -> PathBuf {
        self.0
            .path()
            .join(Self::TOP)
            .join("usr/lib/keelson")
            .join(name)
    }

    /// Returns the path of its archive. A `broken` component prints its version, and otherwise ends
    /// at once.
    pub fn pack(&self, broken: Option<&str>) -> Result<String> {
        let (directory, top) = (self.0.path().display(), Self::TOP);
        let file = format!("{directory}/package.tar");
        shell(&format!("tar -cf {file} -C {directory} {top}"))?;
        if let Some(name) = broken {
            shell(&format!(
                "tar -rhf {file} -C /bin --transform=s,true,{top}/usr/lib/keelson/{name}, true"
            ))?;
        }
        Ok(file)
    }

    /// Whether the machine runs this release. It is an error if only some of its processes do.
    fn runs_on(&self, machine: &Machine) -> Result<bool> {
        let mut seen = Vec::new();
        for process in machine
            .cluster
            .processes()?
            .into_iter()
            .filter(|name| !name.starts_with("containerd"))
        {
            let name = process
                .split('-')
                .next()
                .unwrap_or_default()
                .replace("supervisor", "keelson")
                .replace("tunnel", "nodeagent");
            let running =
                std::fs::metadata(format!("/proc/{}/exe", machine.cluster.pid_of(&process)?))?;
            seen.push((
                running.len() == self.binary(&name).metadata()?.len(),
                process,
            ));
        }
        match seen.first() {
            Some((first, _)) if seen.iter().all(|(is_new, _)| is_new == first) => Ok(*first),
            _ => Err(format!("{} runs a mix: {seen:?}", machine.name).into()),
        }
    }
}

/// Returns the names of the nodes, each with the number of pods that it takes, as in `alpha=110`.
fn pod_limits(server: &Machine) -> Result<String> {
    let table = server.kubectl(
        "get nodes --no-headers --output=custom-columns=A:metadata.name,B:status.capacity.pods",
    )?;
    Ok(Vec::from_iter(
        table
            .lines()
            .map(|row| Vec::from_iter(row.split_whitespace()).join("=")),
    )
    .join(" "))
}
