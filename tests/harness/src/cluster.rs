//! A cluster under test: made by the `keelson` command in a directory of its own, purged at the
//! end.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::{Kubectl, Output, Result, eventually, eventually_within, kept_logs, program, run};

/// For every node of a test: a machine whose disk is rather full is no reason to keep pods away, or
/// to remove images that a test has brought.
pub const MINDS_NO_FULL_DISK: [&str; 2] = [
    "nodeagent=--eviction-hard=memory.available<100Mi,nodefs.available<1Mi",
    "nodeagent=--image-gc-high-threshold=100",
];

/// How the nodes of a cluster under test stand in the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// The machine is the node: only for a [machine of the test's
    /// own](super::on_a_machine_of_its_own).
    Host,
    /// Each node has a namespace, so that nothing of the machine's own network is touched.
    Namespaces,
}

/// What kind of cluster a test wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    pub nodes: u8,
    pub members: u8,
    pub network: Network,
}

pub struct Cluster {
    root: PathBuf,
    keelson: PathBuf,
    purged: bool,
    /// For `keelson` and all that it starts, as NAME=VALUE.
    pub environment: Vec<String>,
}

impl Cluster {
    /// A directory for a cluster; nothing runs yet.
    pub fn at(root: &Path) -> Result<Self> {
        Ok(Self {
            root: root.to_owned(),
            keelson: program("keelson")?,
            purged: false,
            environment: Vec::new(),
        })
    }

    /// `keelson up`.
    pub fn up(&self, shape: Shape, flags: &[String]) -> Result<Output> {
        let mut arguments = vec![
            format!("--nodes={}", shape.nodes),
            format!("--members={}", shape.members),
            match shape.network {
                Network::Host => "--network=host".to_owned(),
                Network::Namespaces => "--network=namespaces".to_owned(),
            },
        ];
        arguments.extend(flags.iter().map(|flag| format!("--flag={flag}")));
        let resolver = self.resolver().display().to_string();
        arguments.extend(
            ["nodeagent", "nodeproxy"]
                .map(|part| format!("--flag={part}=--resolv-conf={resolver}")),
        );
        let output = self.keelson("up", &arguments)?;
        if shape.network == Network::Namespaces {
            (1..=shape.nodes).try_for_each(|node| self.fence(node))?;
        }
        Ok(output)
    }

    /// Drops what a node would send to others than this machine and the cluster: a mistake of a
    /// test reaches nobody.
    fn fence(&self, node: u8) -> Result<()> {
        const RULES: &str = "table ip fence\ndelete table ip fence\ntable ip fence {\n  chain leaving {\n    \
            type filter hook postrouting priority 300;\n    \
            oifname != \"lo\" ip daddr != { 10.244.0.0/16, 172.29.0.0/16 } drop\n  }\n}\n";
        let output = run(
            "nsenter",
            &[
                &format!("--net={}", self.network(node)?),
                "nft",
                "--file",
                "-",
            ],
            Some(RULES),
        )?;
        if output.succeeded() {
            Ok(())
        } else {
            Err(format!("fence node {node}: {}", output.stderr).into())
        }
    }

    /// The network namespace of a node that is not the machine.
    pub fn network(&self, node: u8) -> Result<String> {
        Ok(format!("/run/netns/keelson{}-node-{node}", self.slot()?))
    }

    /// Runs a keelson subcommand and demands success.
    pub fn keelson(&self, action: &str, arguments: &[String]) -> Result<Output> {
        let mut words = self.environment.clone();
        words.extend([
            self.keelson.display().to_string(),
            action.to_owned(),
            "--root".to_owned(),
            self.root.display().to_string(),
        ]);
        words.extend_from_slice(arguments);
        let output = run("env", &words, None)?;
        if output.succeeded() {
            return Ok(output);
        }
        Err(format!(
            "keelson {action} {arguments:?} failed:\n{}{}",
            output.stdout, output.stderr
        )
        .into())
    }

    pub fn kubectl(&self) -> Result<Kubectl> {
        Kubectl::find(&self.configuration().join("admin.kubeconfig"))
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The resolver configuration of the nodes. There is none until a test writes one, so that
    /// nobody outside is asked for names.
    pub fn resolver(&self) -> PathBuf {
        self.root.join("resolv.conf")
    }

    pub fn configuration(&self) -> PathBuf {
        self.root.join("etc/keelson")
    }

    /// The number that tells this cluster's links, namespaces and addresses from others'.
    pub fn slot(&self) -> Result<u64> {
        self.description()?["slot"]
            .as_u64()
            .ok_or_else(|| "cluster.json names no slot".into())
    }

    /// Where the nodes reach this machine: on their bridge, or on loopback if it is the node
    /// itself.
    pub fn gateway(&self) -> Result<String> {
        Ok(if self.description()?["network"] == "host" {
            "127.0.0.1".to_owned()
        } else {
            format!("172.29.{}.1", self.slot()?)
        })
    }

    fn description(&self) -> Result<Value> {
        Ok(serde_json::from_slice(&std::fs::read(
            self.configuration().join("cluster.json"),
        )?)?)
    }

    /// The pid of a supervised process as it runs now.
    pub fn pid_of(&self, process: &str) -> Result<i32> {
        let record = self
            .root
            .join("run/keelson/processes")
            .join(format!("{process}.json"));
        let record: Value = serde_json::from_slice(&std::fs::read(record)?)?;
        let pid = record["pid"].as_i64().ok_or("a process record has a pid")?;
        Ok(i32::try_from(pid)?)
    }

    /// Returns when each actor of the process has panicked and been restarted.
    pub fn panic_every_actor(&self, process: &str) -> Result<()> {
        // A loop may be dropped by its panicking owner before it meets the signal, and then needs
        // another one.
        eventually(&format!("every actor of {process} has panicked"), || {
            kill(Pid::from_raw(self.pid_of(process)?), Signal::SIGUSR2)?;
            eventually_within(Duration::from_secs(8), "after one signal", || {
                let file = self
                    .root
                    .join(format!("run/keelson/processes/{process}.actors"));
                let actors: BTreeMap<String, Value> =
                    serde_json::from_slice(&std::fs::read(file)?)?;
                let spared: Vec<_> = actors
                    .iter()
                    .filter(|(_, actor)| actor["restarts"] == 0)
                    .collect();
                if spared.is_empty() {
                    Ok(())
                } else {
                    Err(format!("not {spared:?}").into())
                }
            })
        })
    }

    /// The names of all supervised processes.
    pub fn processes(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(self.root.join("run/keelson/processes"))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if let Some(name) = name.strip_suffix(".json") {
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    pub fn pids(&self) -> Result<BTreeMap<String, i32>> {
        self.processes()?
            .into_iter()
            .map(|name| Ok((name.clone(), self.pid_of(&name)?)))
            .collect()
    }

    /// The last lines of every log, for a failure's report.
    pub fn log_tails(&self) -> String {
        let mut text = String::new();
        for entry in std::fs::read_dir(self.root.join("var/log/keelson"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let log = std::fs::read_to_string(entry.path()).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            text.push_str(&format!("--- {}\n{tail}\n", entry.path().display()));
        }
        text
    }

    /// Whether the test fails is known only when the cluster is gone.
    fn save_logs(&self) {
        let Some(kept) = kept_logs() else { return };
        let kept = kept.join(self.root.file_name().unwrap_or_default());
        for log in std::fs::read_dir(self.root.join("var/log/keelson"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let _ = std::fs::create_dir_all(&kept)
                .and_then(|()| std::fs::copy(log.path(), kept.join(log.file_name())));
        }
    }

    /// Leaves the cluster as it is at the end.
    pub fn keep(&mut self) {
        self.save_logs();
        self.purged = true;
    }

    /// The same from the network in which this process of the cluster runs.
    pub fn purge_beside(&mut self, process: &str) -> Result<()> {
        let network = format!("--net=/proc/{}/ns/net", self.pid_of(process)?);
        let (keelson, root) = (
            self.keelson.display().to_string(),
            self.root.display().to_string(),
        );
        let output = run(
            "nsenter",
            &[
                &network, &keelson, "down", "--purge", "--yes", "--root", &root,
            ],
            None,
        )?;
        self.purged = output.succeeded();
        if self.purged {
            Ok(())
        } else {
            Err(output.stderr.into())
        }
    }

    /// `keelson down --purge`.
    pub fn purge(&mut self) -> Result<Output> {
        self.save_logs();
        self.purged = true;
        self.keelson("down", &["--purge".to_owned(), "--yes".to_owned()])
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.purged
            && let Err(error) = self.purge()
        {
            eprintln!("{error}");
        }
    }
}
