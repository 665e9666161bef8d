//! Sandboxes: described from the pod's spec, made and let go.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use keelson_process::BoxError;
use nodeagent_host::fairness::throttled;
use nodeagent_resources::spec::{self, Role};
use nodeagent_resources::volumes::kernel;
use nodeagent_runtime::{
    self as runtime, PodDetails, PodIdentity, PortMapping, Protocol, Resources, SandboxSpec,
};

use super::Job;
use crate::autonomy::published_addresses;
use crate::message::{Done, Failure};
use crate::{cgroups, dns, host_ports, security};

impl Job {
    /// Stops any previous sandbox, allocates the pod's devices, and creates a new sandbox.
    pub(super) async fn create_sandbox(&self, attempt: u32) -> Result<Done, Failure> {
        if spec::spec(&self.pod).host_users == Some(false) && !kernel::has_user_namespaces() {
            // Without a user namespace, root in this pod would be root on the node.
            let error =
                "can't set `spec.hostUsers: false`, runtime does not support user namespaces";
            return Err(self.report_sandbox_failure(error));
        }
        if let Some(old) = &self.sandbox {
            self.events.pod_normal(
                "SandboxChanged",
                "Pod sandbox changed, it will be killed and re-created.",
            );
            match self.context.runtime.stop_sandbox(&old.id).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        self.context
            .lease_gate
            .pass(&self.pod)
            .await
            .map_err(|error| self.report_sandbox_failure(error))?;
        // containerd may have forgotten containers that still run.
        self.context
            .runtime
            .empty_cgroup(&self.cgroup())
            .await
            .map_err(|error| self.report_sandbox_failure(error))?;
        self.provide_devices().await?;
        self.provide_cpus().await?;
        let handler = self
            .runtime_handler()
            .await
            .map_err(|error| self.report_sandbox_failure(error))?;
        let spec = SandboxSpec {
            handler,
            ..self.sandbox_spec(attempt)
        };
        self.check_host_ports(&spec)
            .await
            .map_err(|error| self.report_sandbox_failure(error))?;
        // The tunnel needs the API server, which a static pod on the host's network may provide the
        // way to.
        if let Some(wireguard) = self
            .context
            .wireguard
            .as_ref()
            .filter(|_| !(spec.host_network && spec::is_static(&self.pod)))
        {
            wireguard
                .wait_until_in_force()
                .await
                .map_err(|error| self.report_sandbox_failure(error))?;
        }
        let annotations = self.pod.metadata.annotations.clone().unwrap_or_default();
        let published = self
            .context
            .offline()
            .map(|_| published_addresses(&self.pod))
            .transpose();
        let details = PodDetails {
            may_omit_pause: !self.context.pause_containers,
            annotations,
            addresses: published
                .map_err(|error| self.report_sandbox_failure(error))?
                .unwrap_or_default(),
            containers: cgroups::of_containers(&self.pod),
        };
        let made = throttled(
            &self.context.starts,
            self.context.runtime.create_sandbox(&spec, details),
        )
        .await;
        let sandbox = made.map_err(|error| self.report_sandbox_failure(error))?;
        Ok(Done::Sandbox(sandbox))
    }

    /// Fails if a hostPort of the pod conflicts with a listener on the node, a Service or the
    /// cluster DNS. A hostNetwork pod is not checked: it binds its ports itself, and the kernel
    /// reports conflicts.
    async fn check_host_ports(&self, spec: &SandboxSpec) -> Result<(), String> {
        if spec.host_network || spec.port_mappings.is_empty() {
            return Ok(());
        }
        if !spec::is_static(&self.pod) {
            self.context.services.synced().await;
        }
        let listeners = self
            .context
            .runtime
            .listeners(self.context.node_annotations().as_ref())
            .await;
        let listeners = listeners
            .map_err(|error| format!("cannot read which ports of the node are in use: {error}"))?;
        let services = self.context.services.store();
        let owners = host_ports::Owners {
            listeners: &listeners,
            services: services.values().map(|service| service.as_ref()).collect(),
            node_ips: &self.context.node.ips,
            cluster_dns: &self.context.node.dns.servers,
        };
        let conflict = spec
            .port_mappings
            .iter()
            .find_map(|mapping| host_ports::conflict(&self.pod, mapping, &owners));
        conflict.map_or(Ok(()), Err)
    }

    /// Fetches the handler name of the pod's RuntimeClass. Returns the node's default if the pod
    /// names no class.
    async fn runtime_handler(&self) -> Result<String, BoxError> {
        let Some(class) = &spec::spec(&self.pod).runtime_class_name else {
            return Ok(self.context.default_runtime.clone());
        };
        match self.context.offline() {
            Some(autonomy) => Ok(autonomy.runtime_handler(class)?),
            None => Ok(self
                .context
                .client
                .all::<RuntimeClass>()
                .get(class)
                .await?
                .handler),
        }
    }

    /// Emits a FailedCreatePodSandBox event, and returns the error as a failure.
    fn report_sandbox_failure(&self, error: impl Display) -> Failure {
        let message = format!("Failed to create pod sandbox: {error}");
        self.events.pod_warning("FailedCreatePodSandBox", &message);
        Failure::new(message)
    }

    /// Emits a FailedKillPod event, and returns the error as a failure.
    pub(super) fn report_kill_failure(&self, error: runtime::Error) -> Failure {
        self.events
            .pod_warning("FailedKillPod", &format!("error killing pod: {error}"));
        error.into()
    }

    /// Returns the path of the pod's cgroup. The sandbox's record is preferred, because it is right
    /// even if the pod's spec is lost.
    pub(super) fn cgroup(&self) -> String {
        let of_sandbox = self
            .sandbox
            .as_ref()
            .map(|sandbox| sandbox.cgroup_parent.clone());
        of_sandbox.unwrap_or_else(|| cgroups::parent(&self.context.node.cgroup_root, &self.pod))
    }

    /// Stops the sandbox, if any, and releases the pod's resources. Also frees the disk space of a
    /// pod that is not being deleted.
    pub(super) async fn stop_sandbox(&self, id: Option<String>) -> Result<Done, Failure> {
        if let Some(id) = &id {
            match self.context.runtime.stop_sandbox(id).await {
                Err(error) if !error.is_not_found() => return Err(self.report_kill_failure(error)),
                _ => {}
            }
        }
        // A terminated pod may stay in the API for long, while other pods need its volumes and disk
        // space.
        self.release_resources().await?;
        if !spec::is_deleted(&self.pod) {
            self.free_disk_space().await?;
        }
        Ok(Done::SandboxGone(id))
    }

    pub(super) async fn remove_sandbox(&self, id: String) -> Result<Done, Failure> {
        match self.context.runtime.remove_sandbox(&id).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(Done::SandboxGone(Some(id))),
        }
    }

    /// Translates the pod's spec into the runtime's sandbox spec, and emits warnings about its DNS
    /// settings. The caller sets `handler`.
    fn sandbox_spec(&self, attempt: u32) -> SandboxSpec {
        let pod = spec::spec(&self.pod);
        let node = &self.context.node;
        let (dns, warnings) =
            dns::config(&self.pod, &node.dns, &dns::host_config(&node.resolv_conf));
        for (reason, message) in warnings {
            self.events.pod_warning(reason, &message);
        }
        let (hostname, fqdn) = dns::hostname(&self.pod, &node.name, &node.dns.domain);
        let aliases = pod.host_aliases.iter().flatten();
        let lasting = spec::all_containers(&self.pod).filter(|(_, role)| *role != Role::Init);
        let ports = lasting.flat_map(|(container, _)| container.ports.iter().flatten());
        SandboxSpec {
            pod: identity(&self.pod),
            attempt,
            cgroup_parent: cgroups::parent(&node.cgroup_root, &self.pod),
            handler: String::new(),
            resources: Resources {
                pids_limit: node.pod_max_pids,
                ..self.pod_limits()
            },
            hostname,
            short_hostname: dns::short_hostname(&self.pod),
            dns,
            fqdn,
            host_aliases: aliases
                .map(|alias| {
                    (
                        alias.ip.clone(),
                        alias.hostnames.clone().unwrap_or_default(),
                    )
                })
                .collect(),
            directory: self.directory.clone(),
            host_network: pod.host_network.unwrap_or(false),
            own_users: pod.host_users == Some(false),
            host_pid: pod.host_pid.unwrap_or(false),
            host_ipc: pod.host_ipc.unwrap_or(false),
            share_process_namespace: pod.share_process_namespace.unwrap_or(false),
            sysctls: security::sysctls(&self.pod, kernel::has_all_groups()),
            port_mappings: ports.filter_map(port_mapping).collect(),
            annotations: BTreeMap::new(),
        }
    }
}

/// Returns the namespace, name and UID by which the runtime identifies the pod.
pub fn identity(pod: &Pod) -> PodIdentity {
    PodIdentity {
        namespace: spec::namespace(pod).to_owned(),
        name: spec::name(pod).to_owned(),
        uid: spec::uid(pod).to_owned(),
    }
}

/// Returns the hostPort mapping of a container port, or `None` if it has no valid hostPort.
fn port_mapping(port: &ContainerPort) -> Option<PortMapping> {
    let host_port = port
        .host_port
        .and_then(|port| u16::try_from(port).ok())
        .filter(|port| *port > 0)?;
    let protocol = match port.protocol.as_deref() {
        Some("UDP") => Protocol::Udp,
        Some("SCTP") => Protocol::Sctp,
        _ => Protocol::Tcp,
    };
    Some(PortMapping {
        host_port,
        container_port: u16::try_from(port.container_port).ok()?,
        protocol,
        host_ip: port
            .host_ip
            .as_deref()
            .and_then(|ip| ip.parse::<IpAddr>().ok()),
    })
}
