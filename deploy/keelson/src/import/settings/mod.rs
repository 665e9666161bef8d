//! Turns the old cluster's settings into a `config.yaml`, and reports those that do not carry over.

mod components;
mod flags;
mod network;
mod registries;

use std::path::{Path, PathBuf};

use flags::{Flags, K3S};
use keelson_machine::cluster::Layout;
use keelson_machine::{files, host};
use keelson_objects::meta;
use keelson_terminal::Result;
use serde_json::{Value, json};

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
        let kubeadm = old.filter(|old| old.k3s.is_none());
        let manifests = kubeadm
            .iter()
            .flat_map(|old| files::entries(&old.path("/etc/kubernetes/manifests")));
        let manifests = Vec::from_iter(manifests.filter_map(|file| files::yaml(&file).ok()));
        let mirrors = Vec::from_iter(
            object::all(objects, "pods").filter(|pod| meta::namespace(pod) == "kube-system"),
        );
        let kubelet = match kubeadm {
            Some(old) => files::yaml(&old.path("/var/lib/kubelet/config.yaml"))?,
            None => kubelet_configuration(objects),
        };
        let flags = Flags::of(node, manifests.iter().chain(mirrors), &kubelet);
        // The old pods may have requested all of the node's memory.
        let config = json!({ "node-name": meta::name(node), "nodeagent": { "default-reserved-memory": "0" } });
        let mut settings = Self {
            layout,
            config,
            files: Vec::new(),
            flags,
            repeated: Vec::new(),
        };
        components::carry_over(&mut settings, binaries, old.is_some(), report);
        settings.add_runtimes(objects, report);
        if let Some(old) = old {
            settings.add_addresses(node);
            settings.add_proxy(old);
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
        names.sort();
        names.dedup();
        self.set("tls-san", Some(names).filter(|names| !names.is_empty()));
        network::carry_over(self, node, objects, report)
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
    fn add_addresses(&mut self, node: &Value) {
        let addresses = object::addresses(node);
        let is_usual = addresses
            .first()
            .is_none_or(|first| *first == host::facts().host_address.to_string());
        self.set("node-ip", (!is_usual).then(|| addresses.join(",")));
        for key in ["node-external-ip", "advertise-address"] {
            self.set(key, self.flags.get(K3S, key).map(str::to_owned));
        }
    }

    fn add_proxy(&mut self, old: &Old) {
        let environment = files::text(&old.environment_file()).unwrap_or_default();
        for (name, value) in environment.lines().filter_map(|line| line.split_once('=')) {
            let key = match name.to_uppercase().trim_start_matches("CONTAINERD_") {
                "HTTP_PROXY" => "http",
                "HTTPS_PROXY" => "https",
                "NO_PROXY" => "no-proxy",
                _ => continue,
            };
            self.config["proxy"][key] = value.trim_matches(['\'', '"']).into();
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
                report.problems.insert(format!(
                    "These pods wait until `runtimes` in config.yaml has {handler}: {users}."
                ));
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

/// Returns what kubeadm gives to the kubelets of all nodes, or null.
fn kubelet_configuration(objects: &[Object]) -> Value {
    let source = object::find(objects, "configmaps", "kube-system/kubelet-config")
        .map(|it| text(it, "/data/kubelet"));
    source
        .and_then(|source| {
            keelson_formats::yaml::from_slice(source.as_bytes(), &Default::default()).ok()
        })
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the configuration and the problems. Programs that succeed or fail stand in for the
    /// components' check of their flags.
    fn carried(node: &Value, objects: &[Object], registries: &str) -> Result<(Value, String)> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        for (path, text) in [
            ("var/lib/rancher/k3s/agent/kubelet.kubeconfig", ""),
            ("etc/rancher/k3s/registries.yaml", registries),
            (
                "etc/systemd/system/k3s.service.env",
                "K3S_TOKEN='x'\nHTTPS_PROXY='http://proxy:3128'\n",
            ),
            ("raftstore", ""),
        ] {
            files::write(&root.path().join(path), text.as_bytes(), 0o600)?;
        }
        for (component, program) in [
            ("nodeagent", "/bin/true"),
            ("apiserver", "/bin/true"),
            ("scheduler", "/bin/false"),
        ] {
            std::os::unix::fs::symlink(program, root.path().join(component)).expect("a link");
        }
        let (old, mut report) = (
            Old::find(&layout, None)
                .ok()
                .filter(|_| !registries.is_empty()),
            Report::default(),
        );
        let mut settings = Settings::of_machine(
            &layout,
            root.path(),
            old.as_ref(),
            node,
            objects,
            &mut report,
        )?;
        settings.add_cluster(node, objects, Vec::new(), &mut report)?;
        settings.write()?;
        let mut config = files::yaml(&layout.config_file())?;
        config["credentials"] =
            files::json(&layout.node_state("a").join("agent/config.json")).unwrap_or_default();
        config["repeated"] = settings.repeated.into();
        Ok((config, String::from_iter(report.problems)))
    }

    #[test]
    fn the_settings_of_k3s_carry_over_or_are_named() -> Result<()> {
        let words = "server --disable traefik,servicelb --flannel-backend wireguard-native --kubelet-arg max-pods=7 \
            --kube-scheduler-arg odd=1 --etcd-s3 --cluster-cidr 10.1.0.0/16 --token ******** \
            --kube-apiserver-arg claim=a=1 --kube-apiserver-arg claim=b=2";
        let arguments = json!(Vec::from_iter(words.split(' '))).to_string();
        let node = json!({ "metadata": { "name": "a", "annotations": { "k3s.io/node-args": arguments } } });
        let registries = "\u{feff}mirrors:\r\n  docker.io: {endpoint: [m.test]}\r\n  quay.io: {endpoint: [m.test], rewrite: {a: b}}\r\n\
            configs:\r\n  m.test: {auth: {username: me, password: 1234}}\r\n";
        let (config, problems) = carried(&node, &[], registries)?;
        for (pointer, expected) in [
            ("/cluster-cidr", json!("10.1.0.0/16")),
            ("/service-cidr", json!("10.43.0.0/16")),
            ("/disable", json!(["load-balancer"])),
            ("/encrypt-network", json!(true)),
            (
                "/repeated",
                json!([
                    "--flag=apiserver=--claim=a=1",
                    "--flag=apiserver=--claim=b=2"
                ]),
            ),
            ("/nodeagent/max-pods", json!("7")),
            ("/proxy", json!({ "https": "http://proxy:3128" })),
            (
                "/registry-mirrors",
                json!({ "docker.io": ["https://m.test"] }),
            ),
            ("/credentials/auths/m.test/auth", json!("bWU6MTIzNA==")),
        ] {
            assert_eq!(config.pointer(pointer), Some(&expected), "{pointer}");
        }
        assert!(
            ["--odd of scheduler", "schedule backups", "quay.io"]
                .iter()
                .all(|it| problems.contains(it)),
            "{problems}"
        );
        assert!(!problems.contains("token"), "{problems}");
        Ok(())
    }

    #[test]
    fn kubeadm_keeps_its_own_flags_and_its_cni_plugin() -> Result<()> {
        let command = "kube-apiserver --service-cluster-ip-range=10.96.0.0/12 --authorization-mode=Node,RBAC --anonymous-auth=false \
            --service-account-issuer=https://new --service-account-issuer=https://former --audit-policy-file=/etc/hosts";
        let metadata = json!({ "namespace": "kube-system", "name": "cilium", "labels": { "component": "kube-apiserver" } });
        let spec = json!({ "containers": [{ "command": Vec::from_iter(command.split(' ')) }] });
        let objects =
            [("pods", "v1"), ("daemonsets", "apps/v1")].map(|(resource, version)| Object {
                resource: resource.to_owned(),
                value: json!({ "apiVersion": version, "metadata": metadata, "spec": spec }),
            });
        let (config, problems) = carried(&json!({ "metadata": { "name": "a" } }), &objects, "")?;
        assert_eq!(
            config["apiserver"],
            json!({ "anonymous-auth": false, "service-account-issuer": "https://new" })
        );
        assert_eq!(
            config["disable"],
            json!(["cni", "network-policy", "services", "load-balancer"])
        );
        assert!(
            problems.contains("one issuer") && problems.contains("--audit-policy-file"),
            "{problems}"
        );
        Ok(())
    }
}
