//! Turns the old cluster's settings into a `config.yaml`, and reports those that do not carry over.

mod components;
mod flags;
mod machine;
mod network;
mod registries;
mod table;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use flags::{Flags, K3S, Sources};
use keelson_machine::cluster::Layout;
use keelson_machine::{files, host};
use keelson_objects::meta;
use keelson_terminal::Result;
pub use machine::users_manifests;
use serde_json::{Value, json};

use super::directories::Reserve;
use super::object::{self, Object, text};
use super::old::Old;
use super::record;
use super::report::{Report, some_of};

pub struct Settings<'a> {
    layout: &'a Layout,
    config: Value,
    /// Files that the configuration names, with their content. The originals go with the old
    /// cluster.
    files: Vec<(PathBuf, Vec<u8>)>,
    flags: Flags,
    /// The address that kube-vip has given to the API.
    virtual_ip: Option<String>,
    /// The arguments of `keelson up` or `join` for the flags that a component gets more than once.
    pub repeated: Vec<String>,
}

impl<'a> Settings<'a> {
    /// Returns the settings of one machine. `objects` have at least its Node.
    pub fn of_machine(
        layout: &'a Layout,
        binaries: &Path,
        old: Option<&Old>,
        node: &Value,
        objects: &[Object],
        report: &mut Report,
    ) -> Result<Self> {
        let sources = old.map_or_else(|| Ok(sources_in(objects)), machine::sources)?;
        let mut flags = Flags::of(node, &sources)?;
        // k3s uses these files if they exist.
        let providers = layout.root().join("var/lib/rancher/credentialprovider");
        if old.is_some() && flags.is_k3s && providers.join("config.yaml").exists() {
            for (flag, name) in [("config", "config.yaml"), ("bin-dir", "bin")] {
                let path = providers.join(name);
                flags.add_default(
                    K3S,
                    &format!("image-credential-provider-{flag}={}", path.display()),
                );
            }
        }
        // The old pods may have requested all of the node's memory.
        let config = json!({ "node-name": meta::name(node), "nodeagent": { "default-reserved-memory": "0" } });
        let mut settings = Self {
            layout,
            config,
            files: Vec::new(),
            flags,
            virtual_ip: None,
            repeated: Vec::new(),
        };
        components::carry_over(&mut settings, binaries, old.is_some(), report);
        settings.add_runtimes(objects, report);
        network::carry_node_ports(&mut settings);
        if let Some(old) = old {
            settings.add_addresses(node, report);
            machine::carry_over(&mut settings, old, report)?;
            registries::carry_over(&mut settings, old, meta::name(node), report)?;
        }
        Ok(settings)
    }

    /// Adds what only the first server is told. `api_names` are those of the old certificates.
    pub fn add_cluster(
        &mut self,
        node: &Value,
        objects: &[Object],
        api_names: Vec<String>,
        report: &mut Report,
    ) -> Result<()> {
        self.config["network"] = "host".into();
        let mut names = api_names;
        names.extend(
            self.flags
                .list("tls-san")
                .into_iter()
                .map(str::to_lowercase),
        );
        // A node cannot join under a name that the API server has.
        let others = object::all(objects, "nodes").map(meta::name);
        let others = Vec::from_iter(others.filter(|name| *name != meta::name(node)));
        names.retain(|name| !others.contains(&name.as_str()));
        names.sort();
        names.dedup();
        self.set("tls-san", Some(names).filter(|names| !names.is_empty()));
        self.set("virtual-ip", self.virtual_ip.clone());
        network::carry_over(self, node, objects, report)
    }

    /// Returns true if the user runs the cluster's DNS server, which then stays.
    pub fn has_own_dns(&self) -> bool {
        self.flags.list("disable").contains(&"coredns")
    }

    pub fn domain(&self) -> &str {
        self.config["cluster-domain"]
            .as_str()
            .unwrap_or("cluster.local")
    }

    /// Returns the room on the disk below which the node evicts pods.
    pub fn reserve(&self) -> Reserve {
        Reserve::of(self.flags.get("nodeagent", "eviction-hard"))
    }

    fn set(&mut self, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.config[key] = value.into();
        }
    }

    /// Keeps a file among Keelson's configuration, and returns its new path.
    fn keep_file(&mut self, name: &str, content: Vec<u8>) -> PathBuf {
        let path = record::directory(self.layout).join(name);
        self.files.push((path.clone(), content));
        path
    }

    /// A node that has the machine's usual address is given none, so that it can follow a change of
    /// that.
    fn add_addresses(&mut self, node: &Value, report: &mut Report) {
        let addresses = object::addresses(node);
        let is_usual = addresses
            .first()
            .is_none_or(|first| *first == host::facts().host_address.to_string());
        self.set("node-ip", (!is_usual).then(|| addresses.join(",")));
        for key in ["node-external-ip", "advertise-address"] {
            self.set(key, self.flags.get(K3S, key).map(str::to_owned));
        }
        let advertised = self.flags.get("apiserver", "advertise-address");
        let advertised = advertised.filter(|address| !addresses.contains(address));
        self.set("advertise-address", advertised.map(str::to_owned));
        let of_flannel = meta::annotation(node, "flannel.alpha.coreos.com/public-ip");
        if let Some(address) = of_flannel.filter(|address| !addresses.contains(address)) {
            let advice = "from now on it goes by the node's own address. To keep that network, set node-ip first";
            report.lose(
                "flannel-iface",
                format!("Pods' traffic goes by {address}; {advice}."),
            );
        }
    }

    /// k3s finds these runtimes by their binaries, and has a RuntimeClass for each that it knows.
    fn add_runtimes(&mut self, objects: &[Object], report: &mut Report) {
        let mut found = vec!["runc"];
        for (handler, binary) in [("crun", "crun"), ("nvidia", "nvidia-container-runtime")] {
            if let Some(path) = host::find(binary).filter(|_| self.flags.is_k3s) {
                self.config["runtimes"][handler] = json!(path);
                found.push(handler);
            }
        }
        let classes = object::all(objects, "runtimeclasses.node.k8s.io");
        for class in classes.filter(|class| !found.contains(&text(class, "/handler"))) {
            let users = object::all(objects, "pods")
                .filter(|pod| pod["spec"]["runtimeClassName"] == meta::name(class));
            let (users, handler) = (
                some_of(&Vec::from_iter(users.map(meta::key))),
                text(class, "/handler"),
            );
            if !users.is_empty() {
                report.lose(
                    "runtimes",
                    format!(
                        "These pods wait until `runtimes` in config.yaml has {handler}: {users}."
                    ),
                );
            }
        }
    }

    /// Returns the line of the report that names what carries over.
    pub fn summary(&self) -> String {
        let keys = Vec::from_iter(
            self.config
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| key.as_str()),
        );
        format!(
            "Settings, in {}: {}",
            self.layout.config_file().display(),
            keys.join(", ")
        )
    }

    pub fn write(&self) -> Result<()> {
        self.files
            .iter()
            .try_for_each(|(path, content)| files::write(path, content, 0o600))?;
        let config = serde_yaml_ng::to_string(&self.config).expect("JSON is always YAML");
        let text =
            format!("# keelson import has taken these settings from the old cluster.\n{config}");
        files::write(&self.layout.config_file(), text.as_bytes(), 0o600)
    }
}

/// Returns the settings that the old API shows, for a new machine.
fn sources_in(objects: &[Object]) -> Sources {
    let configuration = |key, pointer| {
        let source = object::find(objects, "configmaps", key).map_or("", |it| text(it, pointer));
        keelson_formats::yaml::from_slice(source.as_bytes(), &Default::default())
            .unwrap_or_default()
    };
    let mirrors = object::all(objects, "pods").filter(|pod| meta::namespace(pod) == "kube-system");
    Sources {
        pods: mirrors.cloned().collect(),
        kubelet: configuration("kube-system/kubelet-config", "/data/kubelet"),
        kubelet_arguments: Vec::new(),
        proxy: configuration("kube-system/kube-proxy", "/data/config.conf"),
    }
}
