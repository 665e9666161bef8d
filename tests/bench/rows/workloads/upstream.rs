//! A cluster of one node from upstream's binaries, with their defaults but for what a sandbox
//! forbids.
//!
//! It takes etcd, kube-apiserver, kube-controller-manager, kube-scheduler, kubelet, kube-proxy,
//! containerd and ctr from the PATH, and the CNI plugins from there or from their usual
//! directories.

use std::path::{Path, PathBuf};

use keelson_harness::{Background, Image, Result, busybox, eventually, run};
use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};

use super::MAX_PODS;
use crate::authority::Authority;
use crate::connection::Server;

const PORT: u16 = 6443;
const PODS: &str = "10.244.0.0/24";
const PAUSE: &str = "docker.io/library/pause:1";
/// The kubelet sets these for the whole machine unless they have its values already. It is shown
/// files that have them.
const SYSCTLS: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

/// Its processes end when it is dropped, and its pods with the sandbox.
pub struct Node {
    pub server: Server,
    root: String,
    authority: Authority,
    processes: Vec<(&'static str, Background)>,
}

impl Node {
    pub async fn start(root: &Path, image: &Path) -> Result<Node> {
        hide_the_machine(root)?;
        let authority = Authority::create(root)?;
        let server = Server::with_identity(&authority.issue("admin", "system:masters")?, PORT)?;
        let mut node = Node {
            server,
            root: root.display().to_string(),
            authority,
            processes: Vec::new(),
        };
        let started = async {
            node.start_containerd(image)?;
            node.start_control_plane().await?;
            node.start_kubelet_and_proxy()
        };
        started
            .await
            .map_err(|error| format!("{error}\n{}", node.log_tails()))?;
        Ok(node)
    }

    pub fn log_tails(&self) -> String {
        let tail = |(name, process): &(&str, Background)| {
            let printed = process.printed();
            let lines: Vec<&str> = printed.lines().collect();
            format!(
                "--- {name}\n{}\n",
                lines[lines.len().saturating_sub(10)..].join("\n")
            )
        };
        self.processes.iter().map(tail).collect()
    }

    fn spawn(&mut self, program: &'static str, flags: &str) -> Result<()> {
        self.processes.push((
            program,
            Background::start(program, &flags.split_whitespace().collect::<Vec<_>>())?,
        ));
        Ok(())
    }

    /// Returns the file's path.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
        let path = format!("{}/{name}", self.root);
        std::fs::write(&path, content)?;
        Ok(path)
    }

    fn kubeconfig(&self, user: &str, group: &str) -> Result<String> {
        let files = self.authority.issue(user, group)?;
        let cluster = json!({ "server": format!("https://localhost:{PORT}"), "certificate-authority": "ca.crt" });
        let kubeconfig = json!({ "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{ "name": "it", "cluster": cluster }],
            "users": [{ "name": "it", "user": { "client-certificate": files.certificate, "client-key": files.key } }],
            "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }] });
        self.write(&format!("{user}.kubeconfig"), kubeconfig.to_string())
    }

    fn start_containerd(&mut self, image: &Path) -> Result<()> {
        let (root, plugins) = (self.root.clone(), cni_plugins()?);
        let ipam =
            json!({ "type": "host-local", "subnet": PODS, "routes": [{ "dst": "0.0.0.0/0" }] });
        // Without `ipMasq`, for which this plugin would run iptables for each pod.
        let bridge =
            json!({ "type": "bridge", "isGateway": true, "hairpinMode": true, "ipam": ipam });
        std::fs::create_dir(format!("{root}/cni"))?;
        self.write(
            "cni/pods.conflist",
            json!({ "cniVersion": "1.0.0", "name": "pods", "plugins": [bridge] }).to_string(),
        )?;
        let configuration = format!(
            r#"version = 2
               disabled_plugins = ["io.containerd.internal.v1.opt"]
               [plugins."io.containerd.grpc.v1.cri"]
               sandbox_image = "{PAUSE}"
               restrict_oom_score_adj = true
               cni = {{ bin_dir = {plugins:?}, conf_dir = "{root}/cni" }}"#
        );
        self.spawn(
            "containerd",
            &format!("--config={}", self.write("containerd.toml", configuration)?),
        )?;
        for archive in [
            self.write("pause.tar", pause()?.as_docker_saves_it(PAUSE)?)?,
            image.display().to_string(),
        ] {
            eventually("containerd takes an image", || {
                let output = run(
                    "ctr",
                    &["--namespace=k8s.io", "images", "import", &archive],
                    None,
                )?;
                if output.succeeded() {
                    Ok(())
                } else {
                    Err(output.stderr.into())
                }
            })?;
        }
        Ok(())
    }

    async fn start_control_plane(&mut self) -> Result<()> {
        let root = self.root.clone();
        self.authority.issue("localhost", "")?;
        self.spawn("etcd", &format!("--data-dir={root}/etcd"))?;
        let flags = format!(
            "--etcd-servers=http://127.0.0.1:2379 --secure-port={PORT} --authorization-mode=Node,RBAC
             --enable-admission-plugins=NodeRestriction --service-cluster-ip-range=10.96.0.0/16 --client-ca-file={root}/ca.crt
             --tls-cert-file={root}/localhost.crt --tls-private-key-file={root}/localhost.key
             --service-account-key-file={root}/localhost.crt --service-account-signing-key-file={root}/localhost.key
             --service-account-issuer=https://kubernetes.default.svc"
        );
        self.spawn("kube-apiserver", &flags)?;
        self.server.until_ready().await?;
        // As kubeadm has it: each controller has an identity, and so a rate limit, of its own.
        let flags = format!(
            "--kubeconfig={} --use-service-account-credentials --root-ca-file={root}/ca.crt
             --service-account-private-key-file={root}/localhost.key --flex-volume-plugin-dir={root}/flex",
            self.kubeconfig("system:kube-controller-manager", "")?
        );
        self.spawn("kube-controller-manager", &flags)?;
        self.spawn(
            "kube-scheduler",
            &format!(
                "--kubeconfig={}",
                self.kubeconfig("system:kube-scheduler", "")?
            ),
        )
    }

    fn start_kubelet_and_proxy(&mut self) -> Result<()> {
        let configuration = json!({ "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "cgroupsPerQOS": false, "enforceNodeAllocatable": [], "failSwapOn": false, "failCgroupV1": false, "oomScoreAdj": 0,
            "maxPods": MAX_PODS, "resolvConf": "", "clusterDNS": ["10.96.0.10"], "imageGCHighThresholdPercent": 100,
            "evictionHard": { "memory.available": "100Mi" }, "volumePluginDir": format!("{}/flex", self.root) });
        let flags = format!(
            "--config={} --kubeconfig={} --hostname-override=node",
            self.write("kubelet.json", configuration.to_string())?,
            self.kubeconfig("system:node:node", "system:nodes")?
        );
        self.spawn("kubelet", &flags)?;
        // The size of the conntrack table is the whole machine's.
        let flags = format!(
            "--kubeconfig={} --hostname-override=node --cluster-cidr={PODS} --conntrack-max-per-core=0 --oom-score-adj=0",
            self.kubeconfig("system:kube-proxy", "")?
        );
        self.spawn("kube-proxy", &flags)
    }
}

/// Covers what upstream's programs write to at fixed paths.
fn hide_the_machine(root: &Path) -> Result<()> {
    let cover = |own: &Path, target: &str| -> Result<()> {
        let mounted = mount(
            Some(own),
            target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        );
        Ok(mounted.map_err(|error| format!("cannot cover {target}: {error}"))?)
    };
    for directory in ["/var/lib", "/var/log"] {
        let own = root.join(directory.replace('/', "-"));
        std::fs::create_dir(&own)?;
        cover(&own, directory)?;
    }
    for (name, value) in SYSCTLS {
        let own = root.join(name.replace('/', "."));
        std::fs::write(&own, value)?;
        cover(&own, &format!("/proc/sys/{name}"))?;
    }
    Ok(())
}

fn cni_plugins() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut directories =
        std::env::split_paths(&path).chain(["/opt/cni/bin", "/usr/lib/cni"].map(PathBuf::from));
    let found = directories.find(|directory| directory.join("host-local").exists());
    Ok(found.ok_or(
        "upstream's CNI plugins are neither in the PATH, nor in /opt/cni/bin or /usr/lib/cni",
    )?)
}

/// Stands in for upstream's pause image, which is also a static binary that sleeps.
fn pause() -> Result<Image> {
    let image = busybox()?;
    let mut configuration: Value = serde_json::from_slice(&image.configuration)?;
    configuration["config"]["Cmd"] = json!(["/bin/sleep", "1000000"]);
    Ok(Image {
        configuration: serde_json::to_vec(&configuration)?,
        ..image
    })
}
