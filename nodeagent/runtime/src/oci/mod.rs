//! The OCI runtime specification of a sandbox and of a container.
//!
//! Everything here is a function of what was asked, of the image, and of what this host allows
//! ([`HostLimits`]); reading the root file system's users is the one I/O.

pub mod annotations;
pub mod apparmor;
mod capabilities;
mod devices;
mod limits;
mod mounts;
mod process;
mod resources;
mod root_fs;
mod seccomp;
mod users;

use std::collections::HashMap;
use std::path::{Path, PathBuf};

pub use limits::HostLimits;
use nodeagent_images::Unpacked;
use oci_spec::runtime::{
    Linux, LinuxBuilder, LinuxIdMappingBuilder, LinuxNamespace, LinuxNamespaceBuilder,
    LinuxNamespaceType, RootBuilder, Spec, SpecBuilder,
};
pub use resources::{MemoryRules, update as updated_resources};
pub use root_fs::RootFs;

use super::{ContainerSpec, Error, Sandbox, SandboxSpec};

/// Containers with the same value share one shim process.
const SHIM_GROUP_ANNOTATION: &str = "io.containerd.runc.v2.group";
/// Tells VM-based runtimes whether a spec is for a sandbox or for a container.
const CONTAINER_TYPE_ANNOTATION: &str = "io.kubernetes.cri.container-type";
/// Tells VM-based runtimes which sandbox a container belongs to.
const SANDBOX_ID_ANNOTATION: &str = "io.kubernetes.cri.sandbox-id";

/// The inputs for the OCI spec of a sandbox.
pub struct SandboxInput<'a> {
    pub sandbox: &'a Sandbox,
    pub spec: &'a SandboxSpec,
    /// The image of the pause container, if there is one.
    pub image: Option<&'a Unpacked>,
    pub limits: &'a HostLimits,
}

/// Builds the OCI spec of a pod's pause container. A sandbox without one has it too, because tools
/// find the pod's namespaces in it.
pub fn sandbox(input: &SandboxInput<'_>) -> Result<Spec, Error> {
    let (spec, sandbox) = (input.spec, input.sandbox);
    let pin = |name: &str| sandbox.pins.as_ref().map(|pins| pins.join(name));
    let mut namespaces = vec![namespace(LinuxNamespaceType::Mount, None)?];
    if !spec.host_pid {
        namespaces.push(namespace(LinuxNamespaceType::Pid, None)?);
    }
    if !spec.host_ipc {
        namespaces.push(namespace(LinuxNamespaceType::Ipc, pin("ipc").as_deref())?);
    }
    if !spec.host_network {
        // A pod on the node's network bears the node's name.
        namespaces.push(namespace(LinuxNamespaceType::Uts, pin("uts").as_deref())?);
        // The network namespace must belong to the pod's user namespace, if it has one, so the
        // runtime creates both together.
        let made = sandbox
            .netns
            .as_deref()
            .filter(|_| sandbox.first_user.is_none());
        namespaces.push(namespace(LinuxNamespaceType::Network, made)?);
    }
    let linux = linux_with_namespaces(namespaces, sandbox.first_user, None)?
        .cgroups_path(cgroup_of(&spec.cgroup_parent, &sandbox.id))
        .resources(resources::sandbox()?)
        .sysctl(spec.sysctls.clone().into_iter().collect::<HashMap<_, _>>())
        .masked_paths(mounts::masked_paths())
        .readonly_paths(mounts::readonly_paths())
        .build()
        .map_err(invalid)?;
    let process = process::sandbox(input.image, input.limits)?;
    let mut built = assemble_spec(
        linux,
        process,
        mounts::sandbox()?,
        true,
        (sandbox, &sandbox.id),
    )?;
    if !spec.host_network {
        built.set_hostname(Some(spec.hostname.clone()));
    }
    Ok(built)
}

/// The inputs for the OCI spec of a container.
pub struct ContainerInput<'a> {
    pub id: &'a str,
    pub spec: &'a ContainerSpec,
    pub sandbox: &'a Sandbox,
    pub image: &'a Unpacked,
    pub root: &'a RootFs,
    pub limits: &'a HostLimits,
    /// The sandbox's shared memory on the host.
    pub shared_memory: &'a Path,
    /// The PID of a process whose PID namespace this container joins.
    pub neighbour: Option<u32>,
    /// The termination message file's path in the container, and its path on the host.
    pub termination_message: Option<(&'a str, &'a Path)>,
    pub unified_cgroups: bool,
    pub memory: MemoryRules,
}

/// Builds the OCI spec of a container, which joins the namespaces of its sandbox.
pub fn container(input: &ContainerInput<'_>) -> Result<Spec, Error> {
    let (spec, sandbox) = (input.spec, input.sandbox);
    let mut namespaces = container_namespaces(sandbox, input.neighbour)?;
    if input.unified_cgroups && !spec.security.privileged {
        namespaces.push(namespace(LinuxNamespaceType::Cgroup, None)?);
    }

    let devices = devices::of_container(spec)?;
    let mut linux = linux_with_namespaces(
        namespaces,
        sandbox.first_user,
        Some(&of_process(sandbox.pid, "user")),
    )?
    .cgroups_path(cgroup_of(&sandbox.cgroup_parent, input.id))
    .resources(resources::container(
        &spec.resources,
        &devices,
        spec.security.privileged,
        input.memory,
    )?)
    .devices(
        devices
            .iter()
            .map(|device| device.node.clone())
            .collect::<Vec<_>>(),
    );
    if spec.security.privileged || spec.security.unmasked_proc {
        linux = linux.masked_paths(Vec::new()).readonly_paths(Vec::new());
    } else {
        linux = linux
            .masked_paths(mounts::masked_paths())
            .readonly_paths(mounts::readonly_paths());
    }
    if spec
        .mounts
        .iter()
        .any(|mount| mount.propagation != super::MountPropagation::Private)
    {
        // Mounts propagate to or from the host only if the propagation of the root allows it.
        let shared = spec
            .mounts
            .iter()
            .any(|mount| mount.propagation == super::MountPropagation::Bidirectional);
        linux = linux.rootfs_propagation(if shared { "rshared" } else { "rslave" }.to_string());
    }
    let process = process::container(input)?;
    let bounding = process
        .capabilities()
        .as_ref()
        .and_then(|all| all.bounding().clone())
        .unwrap_or_default();
    if let Some(filter) = seccomp::of_container(&spec.security, |one| bounding.contains(&one))? {
        linux = linux.seccomp(filter);
    }
    let linux = linux.build().map_err(invalid)?;
    let mounts = mounts::container(input)?;
    assemble_spec(
        linux,
        process,
        mounts,
        spec.security.read_only_root_filesystem,
        (sandbox, input.id),
    )
}

/// Returns a container's namespaces, except those of users and cgroups. It inherits the node's for
/// a kind that is not listed.
fn container_namespaces(
    sandbox: &Sandbox,
    neighbour: Option<u32>,
) -> Result<Vec<LinuxNamespace>, Error> {
    use LinuxNamespaceType::{Ipc, Mount, Network, Pid, Uts};
    let [ipc, uts, net, pid] = match &sandbox.pins {
        Some(pins) => [
            Some(pins.join("ipc")),
            Some(pins.join("uts")),
            sandbox.netns.clone(),
            None,
        ],
        None => ["ipc", "uts", "net", "pid"].map(|name| Some(of_process(sandbox.pid, name))),
    };
    let mut namespaces = vec![namespace(Mount, None)?];
    let mut joined = vec![(Ipc, ipc), (Uts, uts), (Network, net)];
    match neighbour {
        Some(neighbour) => joined.push((Pid, Some(of_process(neighbour, "pid")))),
        None if sandbox.host_pid || sandbox.share_process_namespace => joined.push((Pid, pid)),
        None => namespaces.push(namespace(Pid, None)?),
    }
    for (kind, path) in joined.into_iter().filter(|(_, path)| path.is_some()) {
        namespaces.push(namespace(kind, path.as_deref())?);
    }
    Ok(namespaces)
}

fn of_process(pid: u32, namespace: &str) -> PathBuf {
    format!("/proc/{pid}/ns/{namespace}").into()
}

/// Starts the spec's `linux` section with `namespaces`. If `first_user` is set, adds ID mappings
/// from that host ID and a user namespace: the one at `users`, or a new one.
fn linux_with_namespaces(
    mut namespaces: Vec<LinuxNamespace>,
    first_user: Option<u32>,
    users: Option<&Path>,
) -> Result<LinuxBuilder, Error> {
    let Some(first) = first_user else {
        return Ok(LinuxBuilder::default().namespaces(namespaces));
    };
    namespaces.push(namespace(LinuxNamespaceType::User, users)?);
    let ids = LinuxIdMappingBuilder::default()
        .container_id(0_u32)
        .host_id(first)
        .size(super::user_namespace::IDS)
        .build()
        .map_err(invalid)?;
    Ok(LinuxBuilder::default()
        .namespaces(namespaces)
        .uid_mappings(vec![ids])
        .gid_mappings(vec![ids]))
}

/// Assembles an OCI spec from its parts, with the annotations that tie it to its sandbox.
/// `read_only` applies to the root file system.
fn assemble_spec(
    linux: Linux,
    process: oci_spec::runtime::Process,
    mounts: Vec<oci_spec::runtime::Mount>,
    read_only: bool,
    (sandbox, id): (&Sandbox, &str),
) -> Result<Spec, Error> {
    let kind = if id == sandbox.id {
        "sandbox"
    } else {
        "container"
    };
    let annotations = [
        (SHIM_GROUP_ANNOTATION, sandbox.shim_group(id)),
        (CONTAINER_TYPE_ANNOTATION, kind),
        (SANDBOX_ID_ANNOTATION, &sandbox.id),
    ];
    let root = RootBuilder::default()
        .path("rootfs")
        .readonly(read_only)
        .build()
        .map_err(invalid)?;
    SpecBuilder::default()
        .version("1.0.2")
        .root(root)
        .process(process)
        .mounts(mounts)
        .linux(linux)
        .annotations(
            annotations
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into_iter()
                .collect::<HashMap<_, _>>(),
        )
        .build()
        .map(|mut spec| {
            spec.set_hostname(None);
            spec
        })
        .map_err(invalid)
}

/// Returns the cgroup path of container `id` below `parent`, in cgroupfs form: an absolute path
/// below each hierarchy's mount.
pub fn cgroup_of(parent: &str, id: &str) -> String {
    format!("{}/{id}", parent.trim_end_matches('/'))
}

/// Returns a spec entry that joins the namespace at `path`, or creates a new one for `None`.
fn namespace(kind: LinuxNamespaceType, path: Option<&Path>) -> Result<LinuxNamespace, Error> {
    let mut builder = LinuxNamespaceBuilder::default().typ(kind);
    if let Some(path) = path {
        builder = builder.path(path);
    }
    builder.build().map_err(invalid)
}

/// Converts an error of the OCI spec builders into [`Error::InvalidSpec`].
fn invalid(error: oci_spec::OciSpecError) -> Error {
    Error::InvalidSpec(format!("OCI runtime spec: {error}"))
}

#[cfg(test)]
mod tests;
