//! The world that all scenarios of a run share.

use keelson_harness::{
    Background, Cluster, Collector, Image, Kubectl, Network, REGISTRY_PASSWORD, REGISTRY_USER,
    Registry, Result, Shape, busybox, eventually, nginx, peer, program, redis, scratch_directory,
};
use serde_json::json;

/// What most scenarios run on.
const THREE_NODES: Shape = Shape {
    nodes: 3,
    members: 3,
    network: Network::Namespaces,
};
const REGISTRY_PORT: u16 = 5000;
/// A name that is not the cluster's, and its address (of a block for documentation).
pub const OUTSIDE: (&str, &str) = ("ship.outside.test", "198.51.100.7");

pub struct World {
    // Fields are dropped in this order: both servers stand on the cluster's bridge.
    registry: Option<Registry>,
    names: Option<Background>,
    pub cluster: Cluster,
    pub shape: Shape,
    /// Flags beyond those that every cluster under test has.
    pub own_flags: Vec<String>,
    /// Where the registry listens, if not at the cluster's gateway.
    pub registry_host: Option<&'static str>,
    /// Gets the spans of all processes, where the scenario wants one.
    pub collector: Option<Collector>,
    _directory: tempfile::TempDir,
}

impl World {
    /// A directory for a cluster; the scenario `up` makes it.
    pub fn prepare() -> Result<Self> {
        Self::of(THREE_NODES)
    }

    pub fn of(shape: Shape) -> Result<Self> {
        let directory = scratch_directory()?;
        let cluster = Cluster::at(directory.path())?;
        Ok(Self {
            registry: None,
            names: None,
            cluster,
            shape,
            own_flags: Vec::new(),
            registry_host: None,
            collector: None,
            _directory: directory,
        })
    }

    /// The flags of the cluster's processes.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = test_flags();
        flags.extend(self.own_flags.iter().cloned());
        if let Some(collector) = &self.collector {
            let processes = [
                "raftstore",
                "apiserver",
                "controllers",
                "scheduler",
                "nodeagent",
            ];
            flags.extend(
                processes.map(|process| format!("{process}=--otlp-endpoint={}", collector.url())),
            );
        }
        flags
    }

    pub fn kubectl(&self) -> Result<Kubectl> {
        self.cluster.kubectl()
    }

    /// A namespace of the scenario's own, whose default service account may pull from the registry.
    pub fn namespace(&self, name: &str) -> Result<Kubectl> {
        let kubectl = self.kubectl()?;
        let registry = self.registry()?.address();
        let api = &kubectl.api;
        let object = |kind: &str, name: &str| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name } });
        api.call(
            "POST",
            "/api/v1/namespaces",
            Some(&object("Namespace", name)),
        )?;
        let user = json!({ "username": REGISTRY_USER, "password": REGISTRY_PASSWORD });
        let mut secret = object("Secret", "pull");
        secret["type"] = "kubernetes.io/dockerconfigjson".into();
        secret["stringData"] =
            json!({ ".dockerconfigjson": json!({ "auths": { registry: user } }).to_string() });
        api.call(
            "POST",
            &format!("/api/v1/namespaces/{name}/secrets"),
            Some(&secret),
        )?;
        let account = format!("/api/v1/namespaces/{name}/serviceaccounts/default");
        let pulls = json!({ "imagePullSecrets": [{ "name": "pull" }] });
        eventually("the default service account", || {
            api.call("PATCH", &account, Some(&pulls))
        })?;
        Ok(kubectl.within(name))
    }

    pub fn registry(&self) -> Result<&Registry> {
        self.registry
            .as_ref()
            .ok_or_else(|| "the registry does not run: the scenario `up` starts it".into())
    }

    /// Starts what the nodes ask outside of the cluster: a name server, and a registry with images.
    pub fn start_servers(&mut self) -> Result<()> {
        let gateway = self.cluster.gateway()?;
        let known = format!("{}={}", OUTSIDE.0, OUTSIDE.1);
        self.names = Some(Background::start(
            program("peer")?,
            &["names", &format!("{gateway}:53"), &known],
        )?);
        std::fs::write(
            self.cluster.resolver(),
            format!("nameserver {gateway}\nsearch outside.test\n"),
        )?;

        let host = self.registry_host.unwrap_or(&gateway);
        let registry = Registry::start(host, REGISTRY_PORT, &self.cluster.root().join("registry"))?;
        registry.push(&busybox()?, "busybox", "1")?;
        registry.push(&peer()?, "peer", "1")?;
        registry.push(&redis()?, "redis", "1")?;
        for version in ["1", "2"] {
            registry.push(&web(version)?, "nginx", version)?;
        }
        self.registry = Some(registry);
        Ok(())
    }

    pub fn stop_servers(&mut self) {
        self.registry = None;
        self.names = None;
    }

    /// The reference of an image in the registry.
    pub fn image(&self, name: &str) -> Result<String> {
        Ok(format!("{}/{name}", self.registry()?.address()))
    }

    /// What a failure's report shows beside the failure.
    pub fn report(&self) -> String {
        let mut text = self.cluster.log_tails();
        if let Ok(kubectl) = self.kubectl() {
            for words in [
                "get pods --all-namespaces --output=wide",
                "get events --all-namespaces",
            ] {
                if let Ok(output) = kubectl.attempt(words, None) {
                    text.push_str(&format!(
                        "--- kubectl {words}\n{}{}\n",
                        output.stdout, output.stderr
                    ));
                }
            }
        }
        text
    }
}

fn web(version: &str) -> Result<Image> {
    nginx(&format!("hello from version {version}"))
}

/// Flags of the clusters under test. The test's registry speaks plain HTTP, as every registry on a
/// private network may that the nodes are told of.
pub fn test_flags() -> Vec<String> {
    let registries: Vec<_> = (0..64)
        .map(|slot| format!("172.29.{slot}.1:5000,172.29.{slot}.1:5001"))
        .collect();
    let insecure = format!("nodeagent=--insecure-registry={}", registries.join(","));
    [insecure]
        .into_iter()
        .chain(keelson_harness::MINDS_NO_FULL_DISK.map(str::to_owned))
        .collect()
}
