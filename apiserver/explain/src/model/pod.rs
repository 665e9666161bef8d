//! Pods, and what their containers take from elsewhere.

use serde::de::IgnoredAny;

use super::{Conditions, Meta, Object, PortRef, Reference, Stored, Texts, Time, non_empty};
use crate::objects::{CONFIG_MAPS, Ref, Resource, SECRETS};

objects! {
    Pod in PODS { spec: PodSpec, status: PodStatus }
}

parts! {
    PodSpec {
        init_containers: Vec<Container>, containers: Vec<Container>, volumes: Vec<Volume>, restart_policy: String,
        node_name: String, node_selector: Texts, affinity: Option<IgnoredAny>, tolerations: Vec<Taint>,
        priority_class_name: String, runtime_class_name: String,
        scheduler_name: String, scheduling_gates: Vec<Reference>, security_context: Security,
        service_account_name: String, automount_service_account_token: Option<bool>, image_pull_secrets: Vec<Reference>,
        host_network: bool, hostname: String, subdomain: String, host_aliases: Vec<HostAlias>,
        dns_policy: String, dns_config: DnsConfig, enable_service_links: Option<bool>,
    }
    /// A taint or a toleration.
    Taint { key: String, effect: String }
    HostAlias { ip: String }
    DnsConfig { nameservers: Vec<String> }
    /// The security context of a pod or a container.
    Security {
        run_as_user: i64, run_as_non_root: bool, read_only_root_filesystem: bool, capabilities: Capabilities, sysctls: Vec<Variable>,
    }
    Capabilities { drop: Vec<String> }

    Container {
        name: String, image: String, image_pull_policy: String, command: Vec<String>, args: Vec<String>, restart_policy: String,
        env: Vec<Variable>, env_from: Vec<Sources>, volume_mounts: Vec<Mount>, volume_devices: Vec<Mount>,
        ports: Vec<ContainerPort>, resources: Resources, security_context: Security, lifecycle: Lifecycle,
        startup_probe: Option<Box<Probe>>, liveness_probe: Option<Box<Probe>>, readiness_probe: Option<Box<Probe>>,
    }
    Variable { name: String, value: String, value_from: Option<Box<Sources>> }
    Mount { name: String, mount_path: String, sub_path: String, read_only: bool }
    ContainerPort { name: String, protocol: String, container_port: i64 }
    Resources { limits: Amounts, requests: Amounts }
    Amounts { cpu: String, memory: String, storage: String, #[serde(rename = "ephemeral-storage")] disk: String }
    Lifecycle { post_start: Option<Box<Probe>>, pre_stop: Option<Box<Probe>> }
    /// A probe or a lifecycle hook.
    Probe {
        exec: Exec, http_get: Option<Target>, tcp_socket: Option<Target>, grpc: Option<Target>,
        initial_delay_seconds: i64, period_seconds: i64, failure_threshold: i64, timeout_seconds: i64,
    }
    Exec { command: Vec<String> }
    Target { port: PortRef, path: String, scheme: String }

    Volume {
        name: String, config_map: Option<Box<Source>>, secret: Option<Box<Source>>, projected: Projected,
        persistent_volume_claim: ClaimSource, ephemeral: Option<IgnoredAny>, empty_dir: Option<EmptyDir>, host_path: Option<IgnoredAny>,
    }
    Projected { sources: Vec<Sources>, default_mode: i64 }
    ClaimSource { claim_name: String, read_only: bool }
    EmptyDir { medium: String }
    /// An entry of `envFrom`, a `valueFrom`, or a part of a projected volume.
    Sources {
        #[serde(alias = "configMapRef", alias = "configMapKeyRef")] config_map: Option<Box<Source>>,
        #[serde(alias = "secretRef", alias = "secretKeyRef")] secret: Option<Box<Source>>,
        prefix: String, service_account_token: Token,
    }
    Source { #[serde(alias = "secretName")] name: String, key: String, optional: bool, items: Vec<Item>, default_mode: i64 }
    Item { key: String, path: String }
    Token { audience: String }

    PodStatus {
        phase: String, reason: String, message: String, conditions: Conditions, start_time: Time, nominated_node_name: String,
        #[serde(rename = "podIP")] pod_ip: String, #[serde(rename = "hostIP")] host_ip: String,
        #[serde(rename = "podIPs")] pod_ips: Vec<PodIp>,
        init_container_statuses: Vec<ContainerStatus>, container_statuses: Vec<ContainerStatus>,
    }
    PodIp { ip: String }
    ContainerStatus { name: String, ready: bool, started: Option<bool>, restart_count: i64, state: States, last_state: States }
    States { waiting: Option<State>, running: Option<State>, terminated: Option<State> }
    State { reason: String, message: String, exit_code: i64, started_at: Time, finished_at: Time }
}

impl Pod {
    pub fn is_ready(&self) -> bool {
        self.status.conditions.if_true("Ready").is_some()
    }

    /// Returns when the pod last became ready, or ceased to be.
    pub fn ready_since(&self) -> Time {
        self.status
            .conditions
            .get("Ready")
            .map(|ready| ready.since)
            .unwrap_or_default()
    }

    pub fn has_failed(&self) -> bool {
        self.status.phase == "Failed"
    }

    pub fn has_ended(&self) -> bool {
        self.has_failed() || self.status.phase == "Succeeded"
    }

    pub fn node(&self) -> Ref {
        Ref::new("Node", "", &self.spec.node_name)
    }

    /// The init containers come first.
    pub fn containers(&self) -> impl Iterator<Item = &Container> {
        self.spec
            .init_containers
            .iter()
            .chain(&self.spec.containers)
    }

    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers().find(|container| container.name == name)
    }

    /// Returns true if the container has to end before the next one starts.
    pub fn is_init(&self, container: &Container) -> bool {
        container.restart_policy != "Always"
            && self
                .spec
                .init_containers
                .iter()
                .any(|it| it.name == container.name)
    }

    pub fn statuses(&self) -> impl Iterator<Item = &ContainerStatus> {
        self.status
            .init_container_statuses
            .iter()
            .chain(&self.status.container_statuses)
    }

    pub fn running_since(&self, container: &Container) -> Option<Time> {
        Some(
            self.statuses()
                .find(|status| status.name == container.name)?
                .state
                .running
                .as_ref()?
                .started_at,
        )
    }

    pub fn is_probed(&self) -> bool {
        self.containers()
            .any(|it| it.readiness_probe.is_some() || it.startup_probe.is_some())
    }

    pub fn ports(&self, protocol: &str) -> impl Iterator<Item = &ContainerPort> {
        self.containers()
            .flat_map(|container| &container.ports)
            .filter(move |port| port.protocol == protocol)
    }

    pub fn port_number(&self, protocol: &str, port: &PortRef) -> Option<i64> {
        match port {
            PortRef::Number(number) => Some(*number),
            PortRef::Name(name) => self
                .ports(protocol)
                .find(|it| it.name == *name)
                .map(|it| it.container_port),
            PortRef::Absent => None,
        }
    }

    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.spec.volumes.iter().find(|volume| volume.name == name)
    }

    /// Returns the names of the PersistentVolumeClaims behind the pod's volumes.
    pub fn claims(&self) -> Vec<String> {
        let name = |volume: &Volume| match volume.ephemeral {
            Some(_) => Some(format!("{}-{}", self.name, volume.name)),
            None => volume.claim().map(str::to_owned),
        };
        self.spec.volumes.iter().filter_map(name).collect()
    }

    /// Returns the ConfigMaps and Secrets that a container reads. Those of `envFrom` come first, in
    /// their order.
    pub fn uses<'a>(&'a self, container: &'a Container) -> Vec<Use<'a>> {
        let single = container
            .env
            .iter()
            .filter_map(|variable| variable.value_from.as_deref());
        let variables = container.env_from.iter().chain(single);
        let mut uses: Vec<Use> = variables
            .filter_map(|it| self.used(&it.config_map, &it.secret))
            .collect();
        for mount in &container.volume_mounts {
            for used in self
                .volume(&mount.name)
                .into_iter()
                .flat_map(|volume| self.sources(volume))
            {
                let item = used
                    .source
                    .items
                    .iter()
                    .find(|item| item.path == mount.sub_path);
                let key = non_empty(item.map_or(&mount.sub_path, |item| &item.key));
                let way = if key.is_some() {
                    Way::SubPath
                } else {
                    Way::Volume
                };
                uses.push(Use {
                    key,
                    way,
                    mount: Some(mount),
                    ..used
                });
            }
        }
        uses
    }

    /// Returns what all volumes, mounted or not, and all variables are made of.
    pub fn all_uses(&self) -> impl Iterator<Item = Use<'_>> {
        let variables = self
            .containers()
            .flat_map(|it| self.uses(it))
            .filter(|used| used.mount.is_none());
        self.spec
            .volumes
            .iter()
            .flat_map(|volume| self.sources(volume))
            .chain(variables)
    }

    fn sources<'a>(&self, volume: &'a Volume) -> impl Iterator<Item = Use<'a>> {
        let projected = volume
            .projected
            .sources
            .iter()
            .filter_map(|it| self.used(&it.config_map, &it.secret));
        projected.chain(self.used(&volume.config_map, &volume.secret))
    }

    /// Every namespace gets the CA's ConfigMap, so that one is left out.
    fn used<'a>(
        &self,
        config_map: &'a Option<Box<Source>>,
        secret: &'a Option<Box<Source>>,
    ) -> Option<Use<'a>> {
        let source = config_map
            .as_deref()
            .or(secret.as_deref())
            .filter(|it| it.name != "kube-root-ca.crt")?;
        let (resource, kind) = if config_map.is_some() {
            (CONFIG_MAPS, "ConfigMap")
        } else {
            (SECRETS, "Secret")
        };
        let object = Ref::new(kind, &self.namespace, &source.name);
        Some(Use {
            resource,
            object,
            source,
            key: non_empty(&source.key),
            way: Way::Variable,
            mount: None,
        })
    }
}

pub struct Use<'a> {
    pub resource: Resource<'static>,
    pub object: Ref,
    pub source: &'a Source,
    /// Without a key, all are used.
    pub key: Option<&'a str>,
    pub way: Way,
    pub mount: Option<&'a Mount>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Variable,
    SubPath,
    /// Only a whole volume follows changes.
    Volume,
}

impl Volume {
    pub fn claim(&self) -> Option<&str> {
        non_empty(&self.persistent_volume_claim.claim_name)
    }
}

impl Probe {
    /// Returns the seconds after a container's start within which the probe expects it to pass.
    pub fn allowance(&self) -> i64 {
        self.initial_delay_seconds + self.period_seconds * self.failure_threshold
    }

    /// Returns the name of the handler and where it connects. An `exec` probe has none.
    pub fn target(&self) -> Option<(&'static str, &Target)> {
        let handlers = [
            ("httpGet", &self.http_get),
            ("tcpSocket", &self.tcp_socket),
            ("grpc", &self.grpc),
        ];
        handlers
            .into_iter()
            .find_map(|(name, target)| Some((name, target.as_ref()?)))
    }
}

impl Container {
    pub fn words(&self) -> impl Iterator<Item = &str> {
        self.command.iter().chain(&self.args).map(String::as_str)
    }

    pub fn probes(&self) -> impl Iterator<Item = &Probe> {
        let all = [
            &self.startup_probe,
            &self.liveness_probe,
            &self.readiness_probe,
        ];
        all.into_iter().filter_map(Option::as_deref)
    }

    /// Returns the command, the arguments and the values of the variables.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.words()
            .chain(self.env.iter().map(|variable| variable.value.as_str()))
    }

    pub fn hosts(&self) -> impl Iterator<Item = (&str, Option<i64>)> {
        const MAX_HOSTS: usize = 100;
        let named = self
            .env
            .iter()
            .filter(|it| it.name.ends_with("HOST"))
            .map(|it| (it.value.as_str(), None));
        self.texts().flat_map(hosts_in).chain(named).take(MAX_HOSTS)
    }
}

/// Returns the hosts in a text, with their ports: what stands after `://` or before a port, and
/// names with a dot.
pub fn hosts_in(text: &str) -> impl Iterator<Item = (&str, Option<i64>)> {
    text.split(|sign: char| !sign.is_ascii_alphanumeric() && !".-:/_@".contains(sign))
        .filter_map(|word| {
            let (is_url, rest) = word
                .split_once("://")
                .map_or((false, word), |(_, rest)| (true, rest));
            let authority = rest.split('/').next()?.rsplit('@').next()?;
            let (host, port) = authority
                .split_once(':')
                .map_or((authority, None), |(host, port)| (host, port.parse().ok()));
            (is_url || port.is_some() || host.contains('.')).then_some((host, port))
        })
}

#[cfg(test)]
mod tests {
    #[test]
    fn hosts_are_told_from_other_words() {
        let found = super::hosts_in(
            "nginx --db=postgres://ann:pw@db/shop; wget 'cache:6379' api.other /etc/a.conf",
        );
        assert_eq!(
            Vec::from_iter(found),
            [("db", None), ("cache", Some(6379)), ("api.other", None)]
        );
    }
}
