//! Where a cluster's files lie on this machine. With `--root DIR` all of it lies below DIR, so that
//! several clusters live side by side.

use std::path::{Path, PathBuf};

use keelson_process::identity::TlsFiles;

/// The binaries that lie beside `keelson`.
pub const COMPONENTS: [&str; 8] = [
    "raftstore",
    "apiserver",
    "controllers",
    "scheduler",
    "nodeagent",
    "nodeproxy",
    "gateway",
    "cni-bridge",
];

/// Where `ip netns` has its namespaces, whatever the root.
pub const NAMESPACES: &str = "/run/netns";

pub fn namespace_file(name: &str) -> PathBuf {
    Path::new(NAMESPACES).join(name)
}

/// A component in a directory of binaries. `cargo install` puts them among everybody else's, under
/// longer names.
pub fn binary(binaries: &Path, component: &str) -> PathBuf {
    let is_shared =
        !binaries.join("raftstore").exists() && binaries.join("keelson-raftstore").exists();
    binaries.join(if is_shared {
        format!("keelson-{component}")
    } else {
        component.to_owned()
    })
}

/// The directories of one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Configuration, keys and kubeconfigs.
    pub fn configuration(&self) -> PathBuf {
        self.root.join("etc/keelson")
    }

    pub fn cluster_file(&self) -> PathBuf {
        self.configuration().join("cluster.json")
    }

    /// The user's configuration. Further files are in the directory of this name with `.d` added.
    pub fn config_file(&self) -> PathBuf {
        self.configuration().join("config.yaml")
    }

    /// The same under the other usual name.
    pub fn config_file_as_yml(&self) -> PathBuf {
        self.config_file().with_extension("yml")
    }

    /// The one of the two that is read.
    pub fn main_config_file(&self) -> PathBuf {
        let other = self.config_file_as_yml();
        if !self.config_file().exists() && other.exists() {
            other
        } else {
            self.config_file()
        }
    }

    /// This machine's copy of the settings that the cluster shares.
    pub fn shared_settings(&self) -> PathBuf {
        self.configuration().join("cluster-settings")
    }

    /// Where the files that flags name are kept under their digests, for the way back from an edit
    /// that does not work.
    pub fn last_good(&self) -> PathBuf {
        self.configuration().join("last-good")
    }

    pub fn pki(&self) -> PathBuf {
        self.configuration().join("pki")
    }

    /// A file of an identity's: its certificate (`crt`) or its key (`key`).
    pub fn pki_file(&self, name: &str, extension: &str) -> PathBuf {
        self.pki().join(format!("{name}.{extension}"))
    }

    /// An identity's certificate and key, with the cluster's CA.
    pub fn identity(&self, name: &str) -> TlsFiles {
        TlsFiles::new(
            self.pki_file("ca", "crt"),
            self.pki_file(name, "crt"),
            self.pki_file(name, "key"),
        )
    }

    /// The EncryptionConfiguration that `keelson keys` keeps for the API server.
    pub fn encryption_config(&self) -> PathBuf {
        self.pki().join("encryption.json")
    }

    pub fn kubeconfig(&self, name: &str) -> PathBuf {
        self.configuration().join(format!("{name}.kubeconfig"))
    }

    /// State that outlives a restart of the machine.
    pub fn state(&self) -> PathBuf {
        self.root.join("var/lib/keelson")
    }

    pub fn store(&self, member: &str) -> PathBuf {
        self.state().join("store").join(member)
    }

    /// With the configuration, so that a member knows of its data when the store's disk is missing.
    pub fn member_records(&self) -> PathBuf {
        self.configuration().join("members")
    }

    pub fn member_record(&self, member: &str) -> PathBuf {
        self.member_records().join(format!("{member}.json"))
    }

    pub fn node_state(&self, node: &str) -> PathBuf {
        self.state().join("nodes").join(node)
    }

    /// An autonomous node has a directory in it for each of its processes.
    pub fn offline_cache(&self, node: &str) -> PathBuf {
        self.node_state(node).join("offline")
    }

    /// Archives that every node loads when it starts.
    pub fn images(&self) -> PathBuf {
        self.state().join("images")
    }

    /// Objects that a server keeps applied.
    pub fn manifests(&self) -> PathBuf {
        self.state().join("manifests")
    }

    pub fn backup_schedule(&self) -> PathBuf {
        self.configuration().join("backups.json")
    }

    pub fn traces(&self) -> PathBuf {
        self.state().join("traces")
    }

    pub fn logs(&self) -> PathBuf {
        self.root.join("var/log/keelson")
    }

    pub fn log(&self, process: &str) -> PathBuf {
        self.logs().join(format!("{process}.log"))
    }

    /// The pods' logs, where log collectors expect them. Nodes share it: no two pods have one name
    /// there.
    pub fn pod_logs(&self) -> PathBuf {
        self.root.join("var/log/pods")
    }

    /// Links to the containers' logs.
    pub fn container_logs(&self) -> PathBuf {
        self.root.join("var/log/containers")
    }

    /// Sockets, process records, network namespaces: gone after a restart of the machine.
    pub fn runtime(&self) -> PathBuf {
        self.root.join("run/keelson")
    }

    pub fn node_runtime(&self, node: &str) -> PathBuf {
        self.runtime().join(node)
    }

    pub fn containerd_socket(&self, node: &str) -> PathBuf {
        self.node_runtime(node).join("containerd.sock")
    }

    /// Where processes of this machine reach a member of the store.
    pub fn store_socket(&self, member: &str) -> PathBuf {
        self.runtime().join(format!("{member}.sock"))
    }

    pub fn process_record(&self, process: &str) -> PathBuf {
        self.runtime()
            .join("processes")
            .join(format!("{process}.json"))
    }

    /// Where a process counts the restarts of its actors.
    pub fn actors(&self, process: &str) -> PathBuf {
        self.runtime()
            .join("processes")
            .join(format!("{process}.actors"))
    }

    /// Where the supervisor notes that a process has crashed or was killed.
    pub fn ends(&self, process: &str) -> PathBuf {
        self.hangs(process).with_extension("ends")
    }

    /// Where the supervisor notes that a process hangs or has hung.
    pub fn hangs(&self, process: &str) -> PathBuf {
        self.runtime()
            .join("processes")
            .join(format!("{process}.hangs"))
    }

    /// Where a process tells whether it makes progress. It is not beside the record, because a
    /// socket's path must be short.
    pub fn liveness_socket(&self, process: &str) -> PathBuf {
        self.runtime().join(format!("{process}.live"))
    }

    /// Where the API server passes on queries about machines. It finds this socket beside that of
    /// its liveness.
    pub fn query_socket(&self) -> PathBuf {
        self.runtime().join("supervisor.query")
    }

    /// The `PIDFile=` of the systemd unit.
    pub fn supervisor_pid(&self) -> PathBuf {
        self.runtime().join("supervisor.pid")
    }

    pub fn supervisor_lock(&self) -> PathBuf {
        self.runtime().join("supervisor.lock")
    }
}
