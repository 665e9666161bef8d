//! All kinds but the pod.

use std::collections::BTreeSet;

use apiserver_validation::fields::Fields;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::network_policy::Rules;
use keelson_objects::selector::label::Selector;
use serde::Deserialize as _;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::pod::{Amounts, Pod, PodSpec, Resources, Source, Taint};
use super::{
    Condition, Conditions, LabelSelector, Meta, Object, PortRef, Reference, Stored, Texts, Time,
    non_empty,
};

objects! {
    /// A Deployment, or any kind that keeps up a number of pods itself.
    Workload { spec: WorkloadSpec, status: WorkloadStatus }
    Job in JOBS { spec: JobSpec, status: JobStatus }
    CronJob { spec: CronJobSpec, status: CronJobStatus }
    Autoscaler { spec: AutoscalerSpec, status: AutoscalerStatus }
    Budget { spec: BudgetSpec, status: BudgetStatus }

    Service in SERVICES { spec: ServiceSpec, status: ServiceStatus }
    EndpointSlice { ports: Vec<ServicePort>, endpoints: Vec<IgnoredAny> }
    /// An Ingress, or an object of Gateway API.
    Route { spec: RouteSpec, status: ServiceStatus }
    NetworkPolicy in POLICIES { spec: Value }

    Node in NODES { spec: NodeSpec, status: Status }
    Claim in CLAIMS { spec: StorageSpec, status: Status }
    PersistentVolume in VOLUMES { spec: StorageSpec, status: Status }
    Snapshot { spec: SnapshotSpec, status: SnapshotStatus }

    Namespace in NAMESPACES { spec: NamespaceSpec, status: Status }
    /// A ConfigMap or a Secret.
    Config { r#type: String, data: Texts, binary_data: Texts }
    Quota in QUOTAS { spec: QuotaSpec }
    ServiceAccount in ACCOUNTS { image_pull_secrets: Vec<Reference> }
    Binding { role_ref: Reference, subjects: Vec<Reference> }
    WebhookConfiguration { webhooks: Vec<Webhook> }
    Event {
        r#type: String, reason: String, message: String, involved_object: Reference, source: EventSource,
        #[serde(rename = "firstTimestamp")] first: Time, #[serde(rename = "lastTimestamp")] last: Time,
    }
    /// An object whose status may have any form.
    Custom { status: Value }
}

parts! {
    Status { phase: String, message: String, conditions: Conditions, capacity: Amounts, allocatable: Amounts }

    SnapshotSpec { source: SnapshotSource }
    SnapshotSource { persistent_volume_claim_name: String }
    SnapshotStatus { ready_to_use: bool, error: SnapshotError }
    SnapshotError { message: String }

    WorkloadSpec {
        replicas: Option<i64>, selector: LabelSelector, template: Template,
        paused: bool, update_strategy: Strategy, pod_management_policy: String,
    }
    Template { metadata: Meta, spec: PodSpec }
    Strategy { r#type: String, rolling_update: RollingUpdate }
    RollingUpdate { partition: i64 }
    WorkloadStatus {
        #[serde(alias = "currentNumberScheduled")] replicas: i64,
        #[serde(alias = "numberReady")] ready_replicas: i64,
        #[serde(alias = "updatedNumberScheduled")] updated_replicas: i64,
        desired_number_scheduled: i64, observed_generation: i64, update_revision: String, conditions: Conditions,
    }
    JobSpec { selector: LabelSelector, suspend: bool, parallelism: Option<i64>, completions: Option<i64>, active_deadline_seconds: i64 }
    JobStatus { active: i64, succeeded: i64, failed: i64, conditions: Conditions }
    CronJobSpec { schedule: String, time_zone: String, suspend: bool }
    CronJobStatus { last_schedule_time: String, active: Vec<Reference> }
    AutoscalerSpec { scale_target_ref: Reference, min_replicas: Option<i64>, max_replicas: i64, metrics: Vec<Metric> }
    AutoscalerStatus { current_replicas: i64, desired_replicas: i64, current_metrics: Vec<Metric>, conditions: Conditions }
    Metric { resource: ResourceMetric }
    ResourceMetric { name: String, #[serde(alias = "target", alias = "current")] value: MetricValue }
    MetricValue { average_utilization: Option<i64> }
    BudgetSpec { selector: Option<LabelSelector> }
    BudgetStatus { disruptions_allowed: i64, current_healthy: i64, desired_healthy: i64, expected_pods: i64 }

    ServiceSpec {
        r#type: String, selector: Texts, ports: Vec<ServicePort>, #[serde(rename = "clusterIP")] cluster_ip: String,
        #[serde(rename = "clusterIPs")] cluster_ips: Vec<String>, #[serde(rename = "externalIPs")] external_ips: Vec<String>,
        external_name: String, publish_not_ready_addresses: bool, session_affinity: String,
        internal_traffic_policy: String, external_traffic_policy: String, load_balancer_class: String,
    }
    ServicePort { name: String, protocol: String, port: i64, target_port: PortRef }
    ServiceStatus { load_balancer: LoadBalancer, conditions: Conditions }
    LoadBalancer { ingress: Vec<Address> }
    Address { ip: String, ports: Vec<PortStatus> }
    PortStatus { error: String }
    RouteSpec {
        rules: Vec<Rule>, default_backend: Backend, ingress_class_name: String,
        hostnames: Vec<String>, parent_refs: Vec<Reference>, gateway_class_name: String,
        /// An Ingress has a list here, and a Gateway an object.
        tls: Value,
    }
    Tls { hosts: Vec<String>, secret_name: String }
    Rule { host: String, http: Paths, matches: Vec<Match>, filters: Vec<Filter>, backend_refs: Vec<BackendRef> }
    Paths { paths: Vec<Path> }
    Path { #[serde(alias = "value")] path: String, path_type: String, backend: Backend }
    Backend { service: Option<BackendService> }
    BackendService { name: String, port: BackendPort }
    BackendPort { name: String, number: Option<i64> }
    Match { path: Path }
    Filter { r#type: String }
    BackendRef { kind: String, namespace: String, name: String, port: PortRef, weight: Option<i64> }

    NodeSpec { unschedulable: bool, taints: Vec<Taint> }
    StorageSpec {
        storage_class_name: String, access_modes: Vec<String>, volume_mode: String,
        volume_name: String, resources: Resources, selector: LabelSelector,
        capacity: Amounts, claim_ref: Reference, persistent_volume_reclaim_policy: String,
    }

    NamespaceSpec { finalizers: Vec<String> }
    QuotaSpec { hard: Texts }
    Webhook { name: String, failure_policy: String, client_config: ClientConfig, object_selector: LabelSelector }
    ClientConfig { service: Option<Reference> }
    EventSource { component: String, host: String }
}

impl Workload {
    pub fn wanted(&self) -> i64 {
        self.spec
            .replicas
            .unwrap_or(self.status.desired_number_scheduled)
    }

    pub fn has_outdated_pods(&self) -> bool {
        matches!(&*self.kind, "Deployment" | "StatefulSet" | "DaemonSet")
            && self.status.updated_replicas < self.status.replicas
    }
}

impl Node {
    pub fn is_ready(&self) -> bool {
        self.status.conditions.if_true("Ready").is_some()
    }
}

impl Service {
    pub fn selector(&self) -> Selector {
        if self.spec.selector.is_empty() {
            Selector::nothing()
        } else {
            Selector::from_labels(&self.spec.selector)
        }
    }

    pub fn selects(&self, pod: &Pod) -> bool {
        self.namespace == pod.namespace && self.selector().matches(&pod.labels)
    }

    /// Returns true if the Service sends connections to a pod that it selects.
    pub fn serves(&self, pod: &Pod) -> bool {
        let counts_as_ready = pod.is_ready() || self.spec.publish_not_ready_addresses;
        counts_as_ready && !pod.is_leaving() && !pod.has_ended() && !pod.status.pod_ip.is_empty()
    }

    pub fn is_headless(&self) -> bool {
        self.spec.cluster_ip == "None"
    }

    pub fn lacks_port(&self, port: &str) -> bool {
        self.port(port).is_none() && self.spec.r#type != "ExternalName"
    }

    /// Finds a port by its number or its name. The only port needs neither.
    pub fn port(&self, wanted: &str) -> Option<&ServicePort> {
        let is_only = wanted.is_empty() && self.spec.ports.len() == 1;
        self.spec
            .ports
            .iter()
            .find(|it| is_only || it.name == wanted || Ok(it.port) == wanted.parse())
    }
}

impl ServicePort {
    pub fn target_in(&self, pod: &Pod) -> Option<i64> {
        pod.port_number(&self.protocol, &self.target_port)
    }
}

impl Route {
    pub fn tls(&self) -> Vec<Tls> {
        Vec::deserialize(&self.spec.tls).unwrap_or_default()
    }

    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.spec.rules.iter().flat_map(|rule| {
            rule.http
                .paths
                .iter()
                .chain(rule.matches.iter().map(|it| &it.path))
        })
    }

    /// Returns the namespace, the name and the port of each Service that gets requests.
    pub fn backends(&self) -> BTreeSet<(&str, &str, String)> {
        let of_paths = self.paths().map(|path| &path.backend);
        let services = of_paths
            .chain([&self.spec.default_backend])
            .flat_map(|it| &it.service);
        let of_ingress = services.map(|BackendService { name, port }| {
            let number = port.number.map(|number| number.to_string());
            (
                &*self.namespace,
                &**name,
                number.unwrap_or(port.name.clone()),
            )
        });
        let references = self.spec.rules.iter().flat_map(|rule| &rule.backend_refs);
        let of_route = references
            .filter(|it| matches!(&*it.kind, "" | "Service") && it.weight != Some(0))
            .map(|it| {
                let namespace = non_empty(&it.namespace).unwrap_or(&self.namespace);
                (namespace, &*it.name, it.port.to_string())
            });
        of_ingress.chain(of_route).collect()
    }

    pub fn hosts(&self) -> impl Iterator<Item = &String> {
        self.spec
            .rules
            .iter()
            .map(|rule| &rule.host)
            .chain(&self.spec.hostnames)
    }

    pub fn port_errors(&self) -> impl Iterator<Item = &str> {
        self.status
            .load_balancer
            .ingress
            .iter()
            .flat_map(|it| &it.ports)
            .filter_map(|it| super::non_empty(&it.error))
    }
}

impl NetworkPolicy {
    pub fn rules(&self) -> Rules {
        Rules::new(&self.namespace, &self.spec)
    }
}

impl Config {
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.data
            .keys()
            .chain(self.binary_data.keys())
            .map(String::as_str)
    }

    /// Returns the first key that a pod requires and that is not there. A controller fills in a
    /// token's keys.
    pub fn lacks<'a>(&self, source: &'a Source) -> Option<&'a String> {
        let is_required = !source.optional && self.r#type != "kubernetes.io/service-account-token";
        let mut named = source
            .items
            .iter()
            .map(|item| &item.key)
            .chain([&source.key]);
        named.find(|key| is_required && !key.is_empty() && self.keys().all(|own| own != *key))
    }

    /// Returns the value of a key as a container gets it, if that is text.
    pub fn text(&self, key: &str) -> Option<String> {
        let stored = self.data.get(key)?;
        if self.kind == "Secret" {
            String::from_utf8(STANDARD.decode(stored).ok()?).ok()
        } else {
            Some(stored.clone())
        }
    }
}

impl Custom {
    /// Gateway API also has conditions for each parent and listener.
    pub fn conditions(&self) -> Vec<Condition> {
        let nested = ["parents", "ancestors", "listeners"]
            .into_iter()
            .flat_map(|list| self.status.items(list));
        let all = nested
            .chain([&self.status])
            .flat_map(|status| status.items("conditions"));
        all.filter_map(|condition| Condition::deserialize(condition).ok())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_way_to_name_a_key_is_seen() {
        let items =
            |key: &str| json!([{ "key": "there", "path": "a" }, { "key": key, "path": "b" }]);
        let variable = |key: &str, optional: bool| json!({ "valueFrom": { "secretKeyRef": { "name": "x", "key": key, "optional": optional } } });
        let pod = json!({ "spec": {
            "volumes": [
                { "secret": { "secretName": "x", "items": items("mounted") } },
                { "projected": { "sources": [{ "configMap": { "name": "x", "items": items("projected") } }] } },
            ],
            "initContainers": [{ "env": [variable("variable", false), variable("optional", true), variable("binary", false)] }],
            "containers": [{ "envFrom": [{ "configMapRef": { "name": "x" } }] }],
        } });
        let config =
            Config::from_value(&json!({ "data": { "there": "" }, "binaryData": { "binary": "" } }));
        let missing = Vec::from_iter(
            Pod::from_value(&pod)
                .all_uses()
                .filter_map(|it| config.lacks(it.source).cloned()),
        );
        assert_eq!(missing, ["mounted", "projected", "variable"]);
    }
}
