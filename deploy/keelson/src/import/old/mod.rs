//! The old cluster on this machine: where its files are, and how it is stopped and started.

mod cri;
mod network;
mod pods;
mod unit;

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machine::cluster::Layout;
use keelson_machine::host::{containers, mounts};
use keelson_machine::pki::Certificate;
use keelson_machine::{files, host};
use keelson_terminal::{Error, Result};
use nix::sys::signal::Signal;
pub use pods::USUAL_GRACE;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::object::text;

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
        let unit = unit::of_k3s(&root).unwrap_or("k3s.service".to_owned());
        let candidates = [
            Self {
                root: root.clone(),
                k3s: Some(data),
                unit,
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

    /// Returns true if the machine has the keys of the cluster's CA.
    pub fn is_server(&self) -> bool {
        let of_k3s = |data: &PathBuf| data.join("server/tls/server-ca.key");
        self.k3s
            .as_ref()
            .map_or(self.path("/etc/kubernetes/pki/ca.key"), of_k3s)
            .exists()
    }

    /// Returns the files with the environment variables of the unit that pulls images.
    pub fn environment_files(&self) -> Vec<PathBuf> {
        let units = self.path("/etc/systemd/system");
        let unit = if self.k3s.is_some() {
            &self.unit
        } else {
            "containerd.service"
        };
        let name = unit.trim_end_matches(".service");
        let mut all = files::entries(&units.join(format!("{unit}.d")));
        all.extend(["/etc/default", "/etc/sysconfig"].map(|it| self.path(it).join(name)));
        all.push(units.join(format!("{unit}.env")));
        all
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

    /// Fails unless stopping the unit would stop the old cluster.
    pub fn require_stoppable(&self) -> Result<()> {
        if host::find("systemctl").is_none() {
            return Err(
                Error::new("the old cluster can be stopped only through systemd")
                    .hint("bring it to a new machine with `keelson import --kubeconfig FILE`"),
            );
        }
        if unit::kubelets().is_empty() || unit::is_running(&self.unit) {
            return Ok(());
        }
        let what = format!("{} runs, but not as {}", self.name(), self.unit);
        Err(Error::new(what).hint("start it by a systemd unit whose ExecStart names its binary"))
    }

    /// Ends the unit and its containers, and removes their mounts and their network, as a reboot
    /// would. `grace` is in seconds, and replaces the pods' own grace periods.
    pub async fn stop(&self, grace: Option<u32>) -> Result<()> {
        // A kubelet would start each container again, and k3s takes its containerd along when it
        // ends. So it is suspended while the containers end, and does not wake again.
        if unit::is_running(&self.unit) {
            unit::signal_kubelets(Signal::SIGSTOP);
            pods::stop_in_order(&self.containerd_socket(), grace).await;
            unit::signal_kubelets(Signal::SIGKILL);
        }
        systemctl(&["stop", &self.unit])?;
        unit::require_gone().await?;
        pods::end_the_rest(grace).await?;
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
        // An import that was cut short may have left it suspended.
        unit::signal_kubelets(Signal::SIGCONT);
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
