//! Containers of a sandbox: created and removed.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use containerd_client::services::v1::{CreateContainerRequest, DeleteContainerRequest};
use containerd_client::types::Mount as SnapshotMount;
use nodeagent_containerd::{failed, missing_is_fine};
use nodeagent_host::untrusted;
use nodeagent_images::Unpacked;

use super::handlers::Handler;
use super::record::{ContainerRecord, Record};
use super::stop::stop_signal;
use super::table::Row;
use super::user_namespace;
use super::{
    Container, ContainerFilter, ContainerSpec, ContainerState, Emptied, Error, Extras, Image,
    Runtime, Sandbox, blocking, declared_volumes, logs, oci, random_id,
};

/// What the OCI spec of a container is made from.
#[derive(Clone)]
struct SpecInputs {
    id: String,
    spec: ContainerSpec,
    sandbox: Sandbox,
    image: Arc<Unpacked>,
    root: Vec<SnapshotMount>,
    /// The PID of a process whose PID namespace the container joins.
    neighbour: Option<u32>,
    termination_message_file: Option<PathBuf>,
    /// The host directory for the volumes that the image declares.
    volumes_home: PathBuf,
}

impl Runtime {
    /// Creates a container's root file system and its record in containerd, without starting it.
    /// Once begun, the creation finishes even if this future is dropped.
    #[keelson_process::boxed]
    pub async fn create_container(
        &self,
        sandbox: &Sandbox,
        spec: &ContainerSpec,
        extras: Extras,
    ) -> Result<Container, Error> {
        let emptied = self.empty_ended_containers(&sandbox.pod.uid).await?;
        let (runtime, sandbox, spec) = (self.clone(), sandbox.clone(), spec.clone());
        super::to_the_end(async move {
            runtime
                .make_container(&sandbox, &spec, extras, emptied)
                .await
        })
        .await
    }

    /// Prepares the container's snapshot, registers the container in containerd and adds it to the
    /// table. Removes the snapshot on failure.
    async fn make_container(
        &self,
        sandbox: &Sandbox,
        spec: &ContainerSpec,
        extras: Extras,
        _: Emptied,
    ) -> Result<Container, Error> {
        let inner = &self.inner;
        // The caller's copy of the sandbox may predate a restart of the agent.
        let sandbox = &inner.table.require_sandbox(&sandbox.id)?;
        if !sandbox.ready || (sandbox.pid == 0 && sandbox.pins.is_none()) {
            return Err(Error::NotRunning(sandbox.id.clone()));
        }
        let name = extras.image_id.as_ref().unwrap_or(&spec.image);
        let (image, unpacked) = inner
            .images
            .find(name)
            .await?
            .ok_or_else(|| Error::ImageNotPresent(spec.image.clone()))?;

        let neighbour = spec
            .processes_of
            .as_deref()
            .map(|target| self.running_pid(target))
            .transpose()?;

        let id = random_id(32);
        let termination_message_file = self.make_termination_message_file(sandbox, spec)?;
        let volumes_home = sandbox
            .directory
            .join("containers")
            .join(&spec.name)
            .join(format!("volumes.{}", spec.attempt));
        let made = async {
            let root = self.prepare_snapshot(&id, &unpacked.chain_id).await?;
            let inputs = SpecInputs {
                id: id.clone(),
                spec: spec.clone(),
                sandbox: sandbox.clone(),
                image: unpacked.clone(),
                root,
                neighbour,
                termination_message_file,
                volumes_home,
            };
            self.register_container(inputs, &image, extras).await
        }
        .await;
        match made {
            Ok(record) => {
                let container = from_record(&id, &record);
                inner.table.put(Row::new(container.clone(), record));
                Ok(container)
            }
            Err(error) => {
                self.remove_snapshot(&id).await?;
                // containerd may have the container after all, and only its mark shows that it
                // never ran.
                if !error.is_inconclusive() {
                    logs::remove_streams(&inner.options, &id)?;
                }
                Err(error)
            }
        }
    }

    /// Returns the PID of a container's first process. Fails if the container is unknown or does
    /// not run.
    fn running_pid(&self, id: &str) -> Result<u32, Error> {
        match self.inner.table.require(id)?.container.pid {
            0 => Err(Error::NotRunning(id.to_owned())),
            pid => Ok(pid),
        }
    }

    /// Builds the OCI spec and the record of a container whose snapshot is prepared, and stores
    /// both in containerd.
    async fn register_container(
        &self,
        inputs: SpecInputs,
        image: &Image,
        extras: Extras,
    ) -> Result<ContainerRecord, Error> {
        let inner = &self.inner;
        let SpecInputs {
            id,
            spec,
            sandbox,
            image: unpacked,
            root: mounts,
            termination_message_file,
            volumes_home,
            ..
        } = inputs.clone();
        let runtime = self.clone();
        let (pod_cgroup, volatile) = (sandbox.cgroup_parent.clone(), !extras.syncs_at_exit);
        let mut oci = blocking(move || {
            extras.apply(
                runtime.oci_spec(inputs)?,
                &runtime.inner.cgroups,
                &pod_cgroup,
            )
        })
        .await?;
        let handler = Handler::of_record(&sandbox.runtime);
        oci::annotations::of_pod(
            &mut oci,
            &sandbox.pod,
            &handler.passed(&sandbox.annotations),
        );
        oci::annotations::of_container(&mut oci, &spec.name, &spec.image);
        let mut shifted = Vec::new();
        if let Some(first) = sandbox.first_user {
            user_namespace::give_root(&mounts, first)
                .map_err(Error::io("giving away the root of", &id))?;
            shifted = user_namespace::redirect(&mut oci, &self.shifted_mounts().join(&id));
        }
        let record = ContainerRecord {
            shifted,
            volatile,
            user: oci
                .process()
                .as_ref()
                .map(|process| process.user().clone().into()),
            pod: sandbox.pod.clone(),
            sandbox_id: sandbox.id.clone(),
            name: spec.name.clone(),
            attempt: spec.attempt,
            created_at: SystemTime::now(),
            image: spec.image.clone(),
            image_id: image.image_id.clone(),
            spec_hash: spec.spec_hash.clone(),
            tty: spec.tty,
            stdin: spec.stdin,
            stdin_once: spec.stdin_once,
            log_path: self.log_path(&sandbox, &spec),
            cgroup: oci::cgroup_of(&sandbox.cgroup_parent, &id),
            runtime: sandbox.runtime.clone(),
            stop_signal: stop_signal(&spec, &unpacked.execution.stop_signal),
            termination_message_file,
            termination_message_policy: spec.termination_message_policy,
            volumes: Some(volumes_home),
            annotations: spec.annotations.clone(),
        };
        let stored =
            Record::Container(record.clone()).stored(&id, Some(image), &oci, &inner.options)?;
        logs::mark_unstarted(&inner.options, &id)
            .map_err(Error::io("marking as not started", &id))?;
        let create = CreateContainerRequest {
            container: Some(stored),
        };
        inner
            .containerd
            .containers()
            .create(create)
            .await
            .map_err(failed("creating container"))?;
        Ok(record)
    }

    /// Builds a container's OCI runtime spec. Reads the image's users, and fills the volumes that
    /// it declares. Blocks.
    fn oci_spec(&self, inputs: SpecInputs) -> Result<oci_spec::runtime::Spec, Error> {
        let inner = &self.inner;
        let mut spec = inputs.spec;
        let declared = &inputs.image.execution.volumes;
        let volumes =
            declared_volumes::make(declared, &spec.mounts, &inputs.root, &inputs.volumes_home)?;
        spec.mounts.splice(..0, volumes);
        oci::container(&oci::ContainerInput {
            id: &inputs.id,
            spec: &spec,
            sandbox: &inputs.sandbox,
            image: &inputs.image,
            root: &oci::RootFs::of_mounts(&inputs.root),
            limits: &inner.limits,
            shared_memory: &self.shared_memory(&inputs.sandbox.id),
            neighbour: inputs.neighbour,
            termination_message: spec
                .termination_message_path
                .as_deref()
                .zip(inputs.termination_message_file.as_deref()),
            unified_cgroups: inner.cgroups.is_unified(),
            memory: oci::MemoryRules {
                oom_group: inner.cgroups.is_unified() && !inner.options.single_process_oom_kill,
                no_swap: inner.counts_swap,
                unified: inner.cgroups.is_unified(),
            },
        })
    }

    /// Returns the directory that holds the ID-mapped mounts of containers in user namespaces.
    pub(super) fn shifted_mounts(&self) -> PathBuf {
        self.inner.options.state_dir.join("shifted")
    }

    fn log_path(&self, sandbox: &Sandbox, spec: &ContainerSpec) -> PathBuf {
        self.pod_log_directory(&sandbox.pod)
            .join(&spec.name)
            .join(format!("{}.log", spec.attempt))
    }

    /// Creates the empty host file that is mounted at `terminationMessagePath`. Returns `None` if
    /// the spec has no such path.
    fn make_termination_message_file(
        &self,
        sandbox: &Sandbox,
        spec: &ContainerSpec,
    ) -> Result<Option<PathBuf>, Error> {
        use std::os::unix::fs::PermissionsExt;
        if spec.termination_message_path.is_none() {
            return Ok(None);
        }
        let directory = sandbox.directory.join("containers").join(&spec.name);
        fs::create_dir_all(&directory).map_err(Error::io("creating", &directory))?;
        let path = directory.join(format!("termination-log.{}", spec.attempt));
        keelson_files::overwrite(&path, "").map_err(Error::io("creating", &path))?;
        // The container may run as any user, and must be able to write the file.
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666))
            .map_err(Error::io("opening up", &path))?;
        Ok(Some(path))
    }

    /// Removes a container and its files, killing it first if it runs. Its log files stay. An
    /// unknown ID is no error.
    #[keelson_process::boxed]
    pub async fn remove_container(&self, id: &str) -> Result<(), Error> {
        let Some(row) = self.inner.table.row(id) else {
            return Ok(());
        };
        if row.container.is_running() {
            self.stop_container(id, Duration::ZERO).await?;
        }
        self.discard_files(id).await?;
        let delete = DeleteContainerRequest { id: id.to_string() };
        missing_is_fine(
            self.inner.containerd.containers().delete(delete).await,
            "removing container",
        )?;
        self.release_shim(id).await;
        logs::remove_streams(&self.inner.options, id)?;
        logs::unlink(&self.inner.options, id, &row.record)
            .map_err(Error::io("removing the log's link of", id))?;
        if let Some(file) = &row.record.termination_message_file {
            untrusted::remove_tree(file).map_err(Error::io("removing", file))?;
        }
        self.inner.table.remove(id);
        Ok(())
    }

    /// Deletes the writable layer and the image-declared volumes of an exited container. Its exit
    /// status and its log stay.
    pub async fn discard_files(&self, id: &str) -> Result<(), Error> {
        let Some(row) = self.inner.table.row(id) else {
            return Ok(());
        };
        self.delete_task(id).await?;
        self.empty_cgroup(&row.record.cgroup).await?;
        if !row.is_snapshot_deleted {
            self.remove_snapshot(id).await?;
            self.inner
                .table
                .change_row(id, |row| row.is_snapshot_deleted = true);
        }
        if let Some(home) = row
            .record
            .volumes
            .filter(|home| !matches!(fs::exists(home), Ok(false)))
        {
            blocking(move || untrusted::remove_tree(&home).map_err(Error::io("removing", &home)))
                .await?;
        }
        Ok(())
    }

    pub async fn container(&self, id: &str) -> Result<Option<Container>, Error> {
        Ok(self.inner.table.row(id).map(|row| row.container))
    }

    /// Returns the user and groups of the container's first process, if they are recorded.
    pub fn user_of(&self, id: &str) -> Option<oci_spec::runtime::User> {
        self.inner.table.row(id)?.record.user.map(|user| *user)
    }

    /// Returns the containers that match the filter, the oldest first.
    pub async fn containers(&self, filter: &ContainerFilter) -> Result<Vec<Container>, Error> {
        Ok(self.inner.table.containers(filter))
    }
}

/// Builds a container in the Created state from its stored record.
pub(super) fn from_record(id: &str, record: &ContainerRecord) -> Container {
    Container {
        id: id.to_string(),
        sandbox_id: record.sandbox_id.clone(),
        pod: record.pod.clone(),
        name: record.name.clone(),
        attempt: record.attempt,
        image: record.image.clone(),
        image_id: record.image_id.clone(),
        spec_hash: record.spec_hash.clone(),
        created_at: record.created_at,
        state: ContainerState::Created,
        pid: 0,
        tty: record.tty,
        stdin: record.stdin,
        log_path: record.log_path.clone(),
        annotations: record.annotations.clone(),
    }
}
