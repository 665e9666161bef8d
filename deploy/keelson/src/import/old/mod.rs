//! The old cluster on this machine: where its files are, and how it is stopped and started.

mod network;

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::host::{containers, mounts};
use keelson_machine::pki::Certificate;
use keelson_terminal::{Error, Result, retry};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::object::text;

/// The cgroups of a kubelet's pods, with the drivers cgroupfs and systemd.
const POD_GROUPS: [&str; 2] = ["kubepods", "kubepods.slice"];
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Old {
    /// The directory below which the standard paths lie.
    root: PathBuf,
    /// The data directory of k3s. It is `None` for kubeadm.
    pub k3s: Option<PathBuf>,
    unit: String,
}

impl Old {
    pub fn find(layout: &Layout, k3s_data: Option<&Path>) -> Result<Self> {
        let root = layout.root().to_owned();
        let configured = files::yaml(&root.join("etc/rancher/k3s/config.yaml")).unwrap_or_default();
        let named = k3s_data.or(configured["data-dir"].as_str().map(Path::new));
        let data = named.map_or_else(|| root.join("var/lib/rancher/k3s"), Path::to_owned);
        let is_agent = !data.join("server/tls").exists();
        let unit = if is_agent && root.join("etc/systemd/system/k3s-agent.service").exists() {
            "k3s-agent"
        } else {
            "k3s"
        };
        let candidates = [
            Self {
                root: root.clone(),
                k3s: Some(data),
                unit: format!("{unit}.service"),
            },
            Self {
                root,
                k3s: None,
                unit: "kubelet.service".to_owned(),
            },
        ];
        candidates.into_iter().find(Self::is_installed).ok_or_else(|| {
            Error::new("this machine has neither k3s nor kubeadm's cluster").hint(
                "name k3s's directory with --k3s-data-dir; or to bring a cluster to this machine, give its --kubeconfig",
            )
        })
    }

    pub fn name(&self) -> &'static str {
        if self.k3s.is_some() { "k3s" } else { "kubeadm" }
    }

    pub fn is_installed(&self) -> bool {
        self.kubelet_kubeconfig().exists()
    }

    pub fn path(&self, standard: &str) -> PathBuf {
        self.root.join(standard.trim_start_matches('/'))
    }

    pub fn admin_kubeconfig(&self) -> PathBuf {
        match &self.k3s {
            // The user's copy may have been moved by --write-kubeconfig.
            Some(data) if !self.path("/etc/rancher/k3s/k3s.yaml").exists() => {
                data.join("server/cred/admin.kubeconfig")
            }
            Some(_) => self.path("/etc/rancher/k3s/k3s.yaml"),
            None => self.path("/etc/kubernetes/admin.conf"),
        }
    }

    pub fn kubelet_kubeconfig(&self) -> PathBuf {
        self.k3s
            .as_ref()
            .map_or(self.path("/etc/kubernetes/kubelet.conf"), |data| {
                data.join("agent/kubelet.kubeconfig")
            })
    }

    pub fn containerd_socket(&self) -> PathBuf {
        self.path(if self.k3s.is_some() {
            "/run/k3s/containerd/containerd.sock"
        } else {
            "/run/containerd/containerd.sock"
        })
    }

    /// Returns the file with the unit's environment variables, as k3s's installer writes it.
    pub fn environment_file(&self) -> PathBuf {
        self.path("/etc/systemd/system")
            .join(format!("{}.env", self.unit))
    }

    /// Returns the name of the machine's Node, which is in the kubelet's certificate.
    pub fn node(&self) -> Result<String> {
        let file = self.kubelet_kubeconfig();
        let kubeconfig: Value = files::yaml(&file)?;
        let pem = match text(&kubeconfig, "/users/0/user/client-certificate") {
            "" => STANDARD
                .decode(text(&kubeconfig, "/users/0/user/client-certificate-data"))
                .unwrap_or_default(),
            path => files::read(Path::new(path))?,
        };
        let certificates = Certificate::all(&String::from_utf8_lossy(&pem));
        let name = certificates
            .iter()
            .find_map(|certificate| certificate.name.strip_prefix("system:node:"));
        let name = name
            .ok_or_else(|| Error::new(format!("{} has no node's certificate", file.display())))?;
        keelson_machine::cluster::node_name(name)
            .map_err(|why| Error::new(format!("no node can be called {name}: {why}")))
    }

    fn drop_in(&self) -> PathBuf {
        self.path("/etc/systemd/system")
            .join(format!("{}.d/keelson.conf", self.unit))
    }

    /// Keeps the unit from starting for as long as `guard` exists: after a reboot, an upgrade of
    /// its package, or by hand.
    pub fn block(&self, guard: &Path) -> Result<()> {
        let unit = format!(
            "# Written by keelson import.\n[Unit]\nConditionPathExists=!{}\n",
            guard.display()
        );
        files::write(&self.drop_in(), unit.as_bytes(), 0o644)?;
        systemctl(&["daemon-reload"])
    }

    /// Ends the unit and its containers, and removes their mounts and their network, as a reboot
    /// would. `grace` is in seconds.
    pub async fn stop(&self, grace: u32) -> Result<()> {
        systemctl(&["stop", &self.unit])?;
        for group in POD_GROUPS {
            let left = end_containers(group, grace).await;
            if !left.is_empty() {
                return Err(Error::new(format!(
                    "the processes {left:?} of the old pods do not end"
                ))
                .hint("reboot the machine, and type the command again"));
            }
        }
        let mut mounted = vec![
            self.path("/var/lib/kubelet/pods"),
            self.path("/var/lib/kubelet/plugins"),
        ];
        if self.k3s.is_some() {
            containers::end_shims(&self.containerd_socket());
            mounted.push(self.path("/run/k3s"));
        }
        // An uninstaller would delete a volume's files through a mount that is left.
        mounts::unmount(|table| {
            mounted
                .iter()
                .flat_map(|directory| table.within(directory))
                .collect()
        })?;
        network::remove(self.k3s.as_deref()).await
    }

    pub fn start(&self) -> Result<()> {
        files::remove_with_parents(&self.drop_in(), &self.path("/etc/systemd/system"))?;
        systemctl(&["daemon-reload"])?;
        // A server of k3s is not ready before it has a quorum.
        systemctl(&["start", "--no-block", &self.unit])
    }

    pub fn disable(&self) -> Result<()> {
        systemctl(&["disable", &self.unit])
    }

    pub fn uninstaller(&self) -> String {
        if self.k3s.is_some() {
            self.unit.replace(".service", "-uninstall.sh")
        } else {
            "kubeadm reset".to_owned()
        }
    }
}

/// Asks the containers of a cgroup to end, and kills them after `grace` seconds. Returns the
/// processes that stay.
async fn end_containers(group: &str, grace: u32) -> Vec<i32> {
    let all = containers::processes_in(group);
    let parent_of = |pid: &i32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status
            .lines()
            .find_map(|line| line.strip_prefix("PPid:")?.trim().parse::<i32>().ok())
    };
    // As with a kubelet, only a container's first process gets the signal. A script would take its
    // child's end for a finished step.
    for pid in all.iter().filter(|pid| {
        **pid > 0 && parent_of(pid).is_some_and(|parent| all.binary_search(&parent).is_err())
    }) {
        // An API server has nothing to save, and would wait for its etcd, which ends beside it.
        let is_api_server = std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim() == "kube-apiserver");
        let _ = kill(
            Pid::from_raw(*pid),
            if is_api_server {
                Signal::SIGKILL
            } else {
                Signal::SIGTERM
            },
        );
    }
    let is_empty = async || {
        containers::processes_in(group)
            .is_empty()
            .then_some(())
            .ok_or(())
    };
    let _ = retry(Duration::from_secs(grace.into()), POLL, is_empty).await;
    containers::kill_all(group).await
}

fn systemctl(arguments: &[&str]) -> Result<()> {
    run("systemctl", arguments, None).map(drop)
}

/// Runs a program to its end, and returns what it has printed. The program must read all of `input`
/// before it prints much.
pub fn run(
    program: impl AsRef<OsStr>,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    input: Option<&[u8]>,
) -> Result<String> {
    let failed = |error| Error::file("run", Path::new(&program), error);
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let fed = child
        .stdin
        .take()
        .expect("it is piped")
        .write_all(input.unwrap_or_default());
    let output = child.wait_with_output().map_err(failed)?;
    if !output.status.success() {
        let error = Error::new(format!("{} has failed", program.as_ref().display()));
        return Err(error.quoting(&String::from_utf8_lossy(&output.stderr)));
    }
    fed.map_err(failed)
        .map(|()| String::from_utf8_lossy(&output.stdout).into_owned())
}
