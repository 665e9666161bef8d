//! Sandboxes: a pod's cgroup, namespaces and network, made and taken down as one.
//!
//! Either [bind mounts](super::pinning) or a [pause container](super::pause_container) hold the
//! namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use containerd_client::services::v1::{CreateContainerRequest, DeleteContainerRequest};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nodeagent_containerd::{failed, missing_is_fine};
use nodeagent_host::network;
use nodeagent_host::untrusted::if_found;
use nodeagent_images::Unpacked;
use serde_json::json;

use super::handlers::{Handler, Handlers};
use super::record::{Record, SandboxRecord};
use super::{
    ContainerFilter, Error, Image, Protocol, Resources, Runtime, Sandbox, SandboxSpec, files,
    gvisor, oci, pinning, random_id, user_namespace,
};

/// Mount options for a pod's `/dev/shm`, the same as upstream's.
const SHM_MOUNT_OPTIONS: &str = "size=67108864,mode=1777";

/// What network plugins and runtimes are told of a pod beside its [`SandboxSpec`].
#[derive(Default)]
pub struct PodDetails {
    /// The pod gets a pause container only if it needs one.
    pub may_omit_pause: bool,
    pub annotations: BTreeMap<String, String>,
    /// The resources of all containers together, without the pod's overhead.
    pub containers: Resources,
    /// If there are any, the pod needs exactly these addresses.
    pub addresses: Vec<IpAddr>,
}

impl Runtime {
    /// Creates the pod's cgroup, namespaces and network. Cleans up on failure. Dropping this future
    /// does not cancel the work: the sandbox then appears in [`Runtime::sandboxes`].
    #[keelson_process::boxed]
    pub async fn create_sandbox(
        &self,
        spec: &SandboxSpec,
        details: PodDetails,
    ) -> Result<Sandbox, Error> {
        let (runtime, spec) = (self.clone(), spec.clone());
        super::to_the_end(async move {
            let id = random_id(32);
            match runtime.build_sandbox(&id, &spec, &details).await {
                Ok(sandbox) => Ok(sandbox),
                Err(error) => {
                    if error.is_inconclusive() {
                        runtime.inner.shims.distrust(&id);
                    }
                    if let Err(left) = runtime.tear_down_sandbox(&id, spec.host_network).await {
                        tracing::warn!(sandbox = id, pod = spec.pod.name, error = %left, "cannot clean up a failed sandbox");
                    }
                    runtime.kill_shim_if_distrusted(&id).await;
                    runtime.inner.table.remove_sandbox(&id);
                    Err(error)
                }
            }
        })
        .await
    }

    /// Looks up the runtime handler that the spec names. For gVisor without its own shim,
    /// substitutes a wrapper for the binary.
    fn handler(&self, spec: &SandboxSpec) -> Result<Handler, Error> {
        let options = &self.inner.options;
        let handler = Handlers::new(&options.handlers).get(&spec.handler);
        let mut handler = handler
            .map_err(|why| Error::InvalidSpec(format!("failed to get sandbox runtime: {why}")))?;
        if handler.is_runsc_without_its_shim() {
            handler.binary = handler
                .binary
                .map(|binary| gvisor::wrapper(&binary, &handler.runsc_flags, &options.data_dir))
                .transpose()?;
        }
        Ok(handler)
    }

    /// Sets up a sandbox's cgroup, shared memory, namespaces, network and files in `/etc`. The
    /// caller cleans up on failure.
    async fn build_sandbox(
        &self,
        id: &str,
        spec: &SandboxSpec,
        details: &PodDetails,
    ) -> Result<Sandbox, Error> {
        let inner = &self.inner;
        let handler = self.handler(spec)?;
        fs::create_dir_all(&spec.directory).map_err(Error::io("creating", &spec.directory))?;
        let directory = spec.directory.clone();
        let reserve = move || {
            user_namespace::reserve(&directory)
                .map_err(Error::io("reserving user ids in", &directory))
        };
        let first_user = if spec.own_users {
            Some(super::blocking(reserve).await?)
        } else {
            None
        };
        let record = new_record(spec, details, &handler, first_user);
        let sandbox = self.sandbox_of_record(id, &record);

        nodeagent_host::metrics::of_cgroup("create", || {
            inner.cgroups.ensure(&spec.cgroup_parent, &spec.resources)
        })?;
        if !spec.host_ipc {
            self.mount_shared_memory(id)?;
        }
        inner.table.put_sandbox(sandbox.clone());
        if !spec.host_network && !spec.own_users {
            inner.namespaces.create(id).await?;
        }
        let (addresses, pid) = if record.pinned {
            self.register_sandbox(&sandbox, spec, details, record, None)
                .await?;
            (self.attach_network(id, spec, details).await?, 0)
        } else {
            self.start_with_pause(&sandbox, spec, details, record)
                .await?
        };
        files::write_pod_files(spec, &addresses)?;
        if let Some(pins) = &sandbox.pins {
            pinning::pin(pins, spec, sandbox.netns.clone()).await?;
        }
        let ready = inner.table.change_sandbox(id, |sandbox| {
            sandbox.ips = addresses;
            sandbox.pid = pid;
            sandbox.ready = true;
        });
        ready.ok_or_else(|| Error::NotFound {
            kind: "sandbox",
            id: id.to_string(),
        })?;
        // The subnet may have changed while the network was being made.
        self.retire_misplaced();
        inner.table.require_sandbox(id)
    }

    /// Runs CNI ADD and returns the pod's addresses, the primary one first. Does nothing for a
    /// hostNetwork pod.
    pub(super) async fn attach_network(
        &self,
        id: &str,
        spec: &SandboxSpec,
        details: &PodDetails,
    ) -> Result<Vec<IpAddr>, Error> {
        if spec.host_network {
            return Ok(Vec::new());
        }
        let pod = network::Pod {
            sandbox_id: id,
            netns: &self.inner.namespaces.publish(id)?,
            namespace: &spec.pod.namespace,
            name: &spec.pod.name,
            uid: &spec.pod.uid,
            port_mappings: port_mappings(spec),
        };
        let subnets = self.inner.pod_cidrs.lock().clone();
        let capabilities = network::Capabilities {
            annotations: &details.annotations,
            dns: [&spec.dns.servers, &spec.dns.searches, &spec.dns.options],
            cgroup: &spec.cgroup_parent,
            subnets: &subnets,
            addresses: &details.addresses,
        };
        self.inner
            .network
            .add(&pod, Some(&capabilities))
            .await
            .map(|ips| self.primary_first(ips))
            .map_err(Error::Network)
    }

    /// Stores the sandbox's record and OCI spec in containerd, as a container. `pause` is its
    /// image, if it is going to run.
    pub(super) async fn register_sandbox(
        &self,
        sandbox: &Sandbox,
        spec: &SandboxSpec,
        details: &PodDetails,
        record: SandboxRecord,
        pause: Option<(&Image, &Unpacked)>,
    ) -> Result<(), Error> {
        let (inner, (image, unpacked)) = (&self.inner, pause.unzip());
        let mut oci = oci::sandbox(&oci::SandboxInput {
            sandbox,
            spec,
            image: unpacked,
            limits: &inner.limits,
        })?;
        let handler = Handler::of_record(&record.runtime);
        if handler.is_runsc_without_its_shim() {
            gvisor::allow_low_ports(&mut oci);
        }
        oci::annotations::of_pod(&mut oci, &spec.pod, &handler.passed(&record.annotations));
        oci::annotations::of_sandbox(&mut oci, &details.containers);
        let create = CreateContainerRequest {
            container: Some(Record::Sandbox(record).stored(
                &sandbox.id,
                image,
                &oci,
                &inner.options,
            )?),
        };
        inner
            .containerd
            .containers()
            .create(create)
            .await
            .map(drop)
            .map_err(failed("creating container"))
    }

    /// Builds a sandbox from its stored record: not ready, and without addresses or a PID.
    pub(super) fn sandbox_of_record(&self, id: &str, record: &SandboxRecord) -> Sandbox {
        Sandbox {
            id: id.to_string(),
            pod: record.pod.clone(),
            attempt: record.attempt,
            ready: false,
            created_at: record.created_at,
            ips: Vec::new(),
            netns: (!record.host_network).then(|| self.inner.namespaces.path(id)),
            pins: record.pinned.then(|| self.pins_root().join(id)),
            pid: 0,
            cgroup_parent: record.cgroup_parent.clone(),
            annotations: record.annotations.clone(),
            runtime: record.runtime.clone(),
            directory: record.directory.clone(),
            host_network: record.host_network,
            host_pid: record.host_pid,
            host_ipc: record.host_ipc,
            first_user: record.first_user,
            share_process_namespace: record.share_process_namespace,
            hostname: record.hostname.clone(),
        }
    }

    pub async fn sandbox(&self, id: &str) -> Result<Option<Sandbox>, Error> {
        Ok(self.inner.table.sandbox(id))
    }

    pub async fn sandboxes(&self) -> Result<Vec<Sandbox>, Error> {
        Ok(self.inner.table.sandboxes())
    }

    pub fn sandboxes_of_pod(&self, uid: &str) -> Vec<Sandbox> {
        self.inner
            .table
            .sandboxes_where(|sandbox| sandbox.pod.uid == uid)
    }

    /// Kills the sandbox's containers, releases its namespaces, takes its network down (CNI DEL),
    /// and frees its shared memory.
    #[keelson_process::boxed]
    pub async fn stop_sandbox(&self, id: &str) -> Result<(), Error> {
        let Some(sandbox) = self.inner.table.sandbox(id) else {
            return Ok(());
        };
        self.end_containers(id).await?;
        self.inner.table.change_sandbox(id, ended);
        if let Some(pins) = &sandbox.pins {
            pinning::unpin(pins)?;
            self.detach_network(id, sandbox.host_network).await?;
        } else {
            tokio::try_join!(
                self.stop_pause(id),
                self.detach_network(id, sandbox.host_network)
            )?;
        }
        self.unmount_shared_memory(id)
    }

    /// Stops a sandbox and removes it with its containers, and the pod's cgroup unless another
    /// sandbox uses that. Logs and the pod's directory stay.
    #[keelson_process::boxed]
    pub async fn remove_sandbox(&self, id: &str) -> Result<(), Error> {
        let Some(sandbox) = self.inner.table.sandbox(id) else {
            return Ok(());
        };
        self.end_containers(id).await?;
        self.inner.table.change_sandbox(id, ended);
        let containers = self.inner.table.containers(&sandbox_filter(id));
        futures::future::try_join_all(
            containers
                .iter()
                .map(|container| self.remove_container(&container.id)),
        )
        .await?;
        self.tear_down_sandbox(id, sandbox.host_network).await?;
        // The cgroup is the pod's: another sandbox of the pod may live in it.
        let shares_cgroup =
            |other: &Sandbox| other.id != id && other.cgroup_parent == sandbox.cgroup_parent;
        if self.inner.table.sandboxes_where(shares_cgroup).is_empty() {
            nodeagent_host::metrics::of_cgroup("destroy", || {
                self.inner.cgroups.remove(&sandbox.cgroup_parent)
            })?;
        }
        self.inner.table.remove_sandbox(id);
        Ok(())
    }

    /// Stops all containers of a sandbox without a grace period.
    async fn end_containers(&self, sandbox_id: &str) -> Result<(), Error> {
        let containers = self.inner.table.containers(&sandbox_filter(sandbox_id));
        let ends = containers
            .iter()
            .map(|container| self.end_container(&container.id));
        futures::future::try_join_all(ends).await.map(|_| ())
    }

    /// Stops a container without a grace period. A missing container is no error.
    async fn end_container(&self, id: &str) -> Result<(), Error> {
        match self.stop_container(id, std::time::Duration::ZERO).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Removes a sandbox's namespaces, network, record and shared memory. Parts that are already
    /// gone cause no error.
    async fn tear_down_sandbox(&self, id: &str, host_network: bool) -> Result<(), Error> {
        let removal = async {
            if let Some(pins) = self
                .inner
                .table
                .sandbox(id)
                .and_then(|sandbox| sandbox.pins)
            {
                pinning::unpin(&pins)?;
            } else {
                self.stop_pause(id).await?;
                self.remove_snapshot(id).await?;
            }
            let delete = DeleteContainerRequest { id: id.to_string() };
            missing_is_fine(
                self.inner.containerd.containers().delete(delete).await,
                "removing container",
            )
        };
        let (removed, detached) = tokio::join!(removal, self.detach_network(id, host_network));
        detached?;
        removed?;
        self.unmount_shared_memory(id)
    }

    /// Runs CNI DEL and removes the sandbox's network namespace. Does nothing for a hostNetwork
    /// pod.
    async fn detach_network(&self, id: &str, host_network: bool) -> Result<(), Error> {
        if host_network {
            return Ok(());
        }
        self.inner.network.del(id).await?;
        self.inner.namespaces.remove(id)?;
        Ok(())
    }

    pub fn state_dir(&self) -> &std::path::Path {
        &self.inner.options.state_dir
    }

    /// Returns the host path of the tmpfs that is the sandbox's `/dev/shm`.
    pub fn shared_memory(&self, id: &str) -> PathBuf {
        self.inner.options.state_dir.join("shm").join(id)
    }

    fn mount_shared_memory(&self, id: &str) -> Result<(), Error> {
        let path = self.shared_memory(id);
        fs::create_dir_all(&path).map_err(Error::io("creating", &path))?;
        let flags = MsFlags::MS_NOEXEC | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(
            Some("shm"),
            &path,
            Some("tmpfs"),
            flags,
            Some(SHM_MOUNT_OPTIONS),
        )
        .map_err(|errno| Error::io("mounting", &path)(errno.into()))
    }

    pub(super) fn unmount_shared_memory(&self, id: &str) -> Result<(), Error> {
        let path = self.shared_memory(id);
        while umount2(&path, MntFlags::MNT_DETACH).is_ok() {}
        if_found(fs::remove_dir(&path))
            .map(drop)
            .map_err(Error::io("removing", &path))
    }
}

/// Builds the record that is stored in containerd for a sandbox that is created now.
fn new_record(
    spec: &SandboxSpec,
    details: &PodDetails,
    handler: &Handler,
    first_user: Option<u32>,
) -> SandboxRecord {
    SandboxRecord {
        first_user,
        pod: spec.pod.clone(),
        attempt: spec.attempt,
        created_at: SystemTime::now(),
        cgroup_parent: spec.cgroup_parent.clone(),
        runtime: handler.to_string(),
        directory: spec.directory.clone(),
        hostname: spec.hostname.clone(),
        host_network: spec.host_network,
        host_pid: spec.host_pid,
        host_ipc: spec.host_ipc,
        share_process_namespace: spec.share_process_namespace,
        pinned: details.may_omit_pause && !pinning::needs_pause(spec, handler),
        annotations: handler
            .passed(&details.annotations)
            .into_iter()
            .chain(spec.annotations.clone())
            .collect(),
    }
}

/// Marks a sandbox as stopped. Call this before killing the pause container, so that its exit is
/// not announced as unexpected.
pub(super) fn ended(sandbox: &mut Sandbox) {
    sandbox.ready = false;
    sandbox.pid = 0;
}

/// Returns a filter that matches the containers of one sandbox.
fn sandbox_filter(id: &str) -> ContainerFilter {
    ContainerFilter {
        sandbox_id: Some(id.to_string()),
        ..ContainerFilter::default()
    }
}

/// Returns the pod's hostPorts as the JSON of CNI's `portMappings` capability.
fn port_mappings(spec: &SandboxSpec) -> serde_json::Value {
    let mappings = spec.port_mappings.iter().map(|mapping| {
        let protocol = match mapping.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        };
        let mut value = json!({
            "hostPort": mapping.host_port, "containerPort": mapping.container_port, "protocol": protocol,
        });
        if let Some(address) = mapping.host_ip {
            value["hostIP"] = address.to_string().into();
        }
        value
    });
    mappings.collect()
}
