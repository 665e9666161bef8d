//! The binaries once more, in other files: what a new package is to a machine.

use std::path::Path;

use super::{Machine, Result, program, run, scratch_directory};

pub const PROGRAMS: [&str; 9] = [
    "keelson",
    "raftstore",
    "apiserver",
    "controllers",
    "scheduler",
    "nodeagent",
    "nodeproxy",
    "gateway",
    "cni-bridge",
];

pub struct Installed(tempfile::TempDir);

impl Installed {
    /// With a new containerd.
    pub fn new() -> Result<Self> {
        let installed = Self(scratch_directory()?);
        PROGRAMS
            .iter()
            .try_for_each(|name| installed.install(name))?;
        installed.install_as(
            "containerd",
            run("sh", &["-c", "command -v containerd"], None)?
                .stdout
                .trim()
                .as_ref(),
        )?;
        Ok(installed)
    }

    pub fn install(&self, name: &str) -> Result<()> {
        self.install_as(name, &program(name)?)
    }

    /// Installs a file under `name`, using a separate process: a file that this process has open
    /// for writing while another thread forks cannot be executed.
    pub fn install_as(&self, name: &str, file: &Path) -> Result<()> {
        let output = run("install", &[file, &self.0.path().join(name)], None)?;
        if output.succeeded() {
            Ok(())
        } else {
            Err(output.stderr.into())
        }
    }

    /// Runs this `keelson` with words that are separated by blanks, and demands success.
    pub fn keelson(&self, machine: &Machine, words: &str) -> Result<String> {
        let path = format!(
            "PATH={}:{}",
            self.0.path().display(),
            std::env::var("PATH")?
        );
        let root = format!("KEELSON_ROOT={}", machine.cluster.root().display());
        let words: Vec<&str> = [&path, &root, "keelson"]
            .into_iter()
            .chain(words.split_whitespace())
            .collect();
        let output = machine.within(|| run("env", &words, None))?;
        if output.succeeded() {
            Ok(output.stdout)
        } else {
            Err(format!("{}{}", output.stdout, output.stderr).into())
        }
    }
}
