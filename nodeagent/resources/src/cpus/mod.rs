//! The CPU manager's static policy (KEP-3570): a container of a Guaranteed pod that requests whole
//! CPUs gets them for itself, and all other containers share the rest.
//!
//! A pod gets its CPUs before each sandbox, and gives them back when that has stopped. The
//! assignments are in the runtime directory, so they outlive the agent but not the machine's boot,
//! after which the CPUs may be others. They also outlive a change of the policy. The cgroups are
//! written directly, so a shim that hangs cannot keep its container on another's CPU.

pub mod list;
mod policy;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use keelson_files::Volatile;
use list::CpuSet;
use nodeagent_runtime::{Container, Runtime};
use parking_lot::Mutex;
use policy::Assignment;
pub use topology::Topology;

use crate::spec;

/// The name has the version of the format.
const FILE: &str = "cpus.v1.json";

/// The keys are the UIDs of pods.
type Assignments = BTreeMap<String, Assignment>;

/// The default manager does nothing, which is the policy `none`.
#[derive(Default)]
pub struct Manager {
    is_static: bool,
    topology: Topology,
    /// These are never assigned, so the shared pool is never empty.
    reserved: CpuSet,
    file: PathBuf,
    /// The lock is held while cgroups are written, so that the last write has the newest shared
    /// pool.
    assignments: Mutex<Assignments>,
}

impl Manager {
    /// Takes over the assignments of an earlier agent. `reserved` is `None` for the policy `none`.
    /// Blocks.
    pub fn start(
        directory: &Path,
        reserved: Option<CpuSet>,
        runtime: &Runtime,
    ) -> Result<Manager, String> {
        let (file, is_static) = (directory.join(FILE), reserved.is_some());
        if !is_static && !file.exists() {
            return Ok(Manager::default());
        }
        if is_static && !runtime.has_cpusets() {
            return Err(
                "--cpu-manager-policy=static needs the cpuset cgroup controller".to_owned(),
            );
        }
        let mut found = load(&file);
        found.retain(|uid, _| !runtime.sandboxes_of_pod(uid).is_empty());
        let (topology, reserved) = (Topology::read()?, reserved.unwrap_or_default());
        let manager = Manager {
            is_static,
            topology,
            reserved,
            file,
            assignments: Mutex::default(),
        };
        // The earlier agent may have died before it had moved all containers.
        manager.pin_all(&found, runtime);
        if found.is_empty() {
            Volatile
                .remove(&manager.file)
                .map_err(|error| format!("cannot remove {FILE}: {error}"))?;
        }
        *manager.assignments.lock() = found;
        Ok(manager)
    }

    pub fn is_static(&self) -> bool {
        self.is_static
    }

    /// Returns the CPUs that pods can get for themselves.
    pub fn assignable(&self) -> CpuSet {
        if self.is_static {
            &self.topology.cpus - &self.reserved
        } else {
            CpuSet::new()
        }
    }

    pub fn has_any(&self, pod_uid: &str) -> bool {
        self.assignments.lock().contains_key(pod_uid)
    }

    pub fn exclusive(&self, pod_uid: &str, container: &str) -> Option<CpuSet> {
        self.assignments
            .lock()
            .get(pod_uid)?
            .get(container)
            .cloned()
    }

    /// Returns true if a Guaranteed pod cannot be resized like this, because its containers would
    /// need other CPUs.
    pub fn forbids_resize(&self, present: &Pod, wanted: &Pod) -> bool {
        let limits = |pod| spec::all_containers(pod).map(|(container, _)| policy::limit(container));
        (self.is_static || self.has_any(spec::uid(present))) && limits(present).ne(limits(wanted))
    }

    /// Gives a Guaranteed pod its CPUs unless it has them, and moves all other containers off
    /// these. Blocks.
    pub fn allocate(&self, pod: &Pod, runtime: &Runtime) -> Result<(), String> {
        let mut assignments = self.assignments.lock();
        if assignments.contains_key(spec::uid(pod)) {
            return Ok(());
        }
        let assignment = policy::assign(
            pod,
            &self.topology,
            &self.shared(&assignments) - &self.reserved,
        )?;
        if assignment.is_empty() {
            return Ok(());
        }
        assignments.insert(spec::uid(pod).to_owned(), assignment);
        self.save(&assignments)
            .inspect_err(|_| drop(assignments.remove(spec::uid(pod))))?;
        self.pin_all(&assignments, runtime);
        Ok(())
    }

    /// Returns the CPUs of a pod without processes to the shared pool. Blocks.
    pub fn release(&self, pod_uid: &str, runtime: &Runtime) {
        let mut assignments = self.assignments.lock();
        assignments.remove(pod_uid);
        // A stale entry does no harm: these CPUs go to no other pod before the file has been
        // written.
        if let Err(error) = self.save(&assignments) {
            tracing::warn!(pod_uid, error, "cannot record that a pod's CPUs are free");
        }
        self.pin_all(&assignments, runtime);
    }

    /// Confines a new container to its CPUs. Call it when the container has its cgroup but has not
    /// run yet.
    pub fn pin(&self, container: &Container, runtime: &Runtime) -> Result<(), String> {
        let assignments = self.assignments.lock();
        if assignments.is_empty() {
            Ok(())
        } else {
            self.pin_by(&assignments, container, runtime)
        }
    }

    /// A container that cannot be moved does not keep another tenant's pod from starting.
    fn pin_all(&self, assignments: &Assignments, runtime: &Runtime) {
        for container in runtime.unfinished_containers() {
            if let Err(error) = self.pin_by(assignments, &container, runtime) {
                tracing::warn!(
                    pod = container.pod.name,
                    container = container.name,
                    error,
                    "cannot change a container's CPUs"
                );
            }
        }
    }

    fn pin_by(
        &self,
        assignments: &Assignments,
        container: &Container,
        runtime: &Runtime,
    ) -> Result<(), String> {
        let own = assignments
            .get(&container.pod.uid)
            .and_then(|assignment| assignment.get(&container.name));
        let cpus = own.cloned().unwrap_or_else(|| self.shared(assignments));
        runtime
            .set_in_cgroup(&container.id, "cpuset.cpus", &list::text(&cpus))
            .map_err(|error| error.to_string())
    }

    fn shared(&self, assignments: &Assignments) -> CpuSet {
        let assigned: CpuSet = assignments
            .values()
            .flat_map(Assignment::values)
            .flatten()
            .copied()
            .collect();
        &(&self.topology.cpus - &assigned) | &self.reserved
    }

    fn save(&self, assignments: &Assignments) -> Result<(), String> {
        let written = Volatile.write(
            &self.file,
            serde_json::json!(assignments).to_string().as_bytes(),
            0o600,
        );
        written.map_err(|error| format!("cannot write {}: {error}", self.file.display()))
    }
}

fn load(file: &Path) -> Assignments {
    nodeagent_host::damage::read_json(file).map(Option::unwrap_or_default).unwrap_or_else(|_| {
        tracing::warn!(file = %file.display(), "cannot read the assigned CPUs; running pods share all CPUs until they are replaced");
        Assignments::new()
    })
}
