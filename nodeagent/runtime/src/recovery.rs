//! Taking up what containerd has: after a restart of the agent, or of containerd.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use containerd_client::services::v1::{Container as Stored, ListContainersRequest};
use futures::{StreamExt as _, TryStreamExt as _};
use nodeagent_containerd::{failed, no_response};

use super::record::{KIND, Record, SANDBOX, SandboxRecord, exit_of};
use super::shims::{Need, Silence};
use super::table::Row;
use super::{ContainerState, Error, Runtime, container, image_volumes, logs, pinning};

const PARALLEL_RECOVERIES: usize = 16;

impl Runtime {
    /// Makes the table agree with containerd; ends that nobody saw are settled on the way. It does
    /// not wait for a silent shim.
    pub(super) async fn recover(&self) -> Result<(), Error> {
        // Containers are created and removed while the list is on its way.
        let mut known = self.inner.table.ids();
        let request = ListContainersRequest {
            filters: vec![format!("labels.\"{KIND}\"")],
        };
        let listed = self.inner.containerd.containers().list(request).await;
        let stored = listed
            .map_err(failed("listing containers"))?
            .into_inner()
            .containers;
        known.extend(self.inner.table.ids());
        self.adopt(stored.iter().filter(|one| !known.contains(&one.id)));
        self.sync_kept_shims().await?;

        for one in stored.iter().filter(|one| exit_of(one).is_none()) {
            // The container ended while containerd could not be written to.
            if let Some(ContainerState::Exited(exit)) =
                self.inner.table.row(&one.id).map(|row| row.container.state)
            {
                self.write_down(&one.id, &exit).await;
            }
        }
        let ids = futures::stream::iter(self.inner.table.ids()).map(Ok);
        ids.try_for_each_concurrent(PARALLEL_RECOVERIES, |id| self.recover_task(id))
            .await
    }

    fn adopt<'a>(&self, stored: impl Iterator<Item = &'a Stored>) {
        let mut with_unknown_containers = Vec::new();
        for one in stored {
            match Record::of(one) {
                Some(Record::Sandbox(record)) => self.adopt_sandbox(&one.id, &record),
                Some(Record::Container(record)) => {
                    let mut container = container::from_record(&one.id, &record);
                    container.state =
                        exit_of(one).map_or(ContainerState::Created, ContainerState::Exited);
                    // An interrupted start may have left a shim that containerd does not know.
                    if logs::unstarted_mark(&self.inner.options, &one.id).exists() {
                        self.inner.shims.distrust(&one.id);
                    }
                    self.inner.table.put(Row::new(container, record));
                }
                None => with_unknown_containers.extend(one.labels.get(SANDBOX)),
            }
        }
        // A container whose record is damaged would get a second copy. With its sandbox, all
        // processes of the pod end.
        with_unknown_containers
            .into_iter()
            .for_each(|id| self.sandbox_ended(id));
    }

    fn adopt_sandbox(&self, id: &str, record: &SandboxRecord) {
        let mut found = self.sandbox_of_record(id, record);
        if !record.host_network {
            found.ips = self.primary_first(self.inner.network.addresses(id).unwrap_or_default());
        }
        // Without an address, or the file that is written last, it was never finished: it is to be
        // made anew.
        let has_files = fs::exists(record.directory.join("resolv.conf")).unwrap_or(true);
        found.ready = has_files && (record.host_network || !found.ips.is_empty());
        if !found.ready && !record.pinned {
            self.inner.shims.distrust(id);
        }
        self.inner.table.put_sandbox(found);
    }

    async fn recover_task(&self, id: String) -> Result<(), Error> {
        let synced = match self.inner.table.row(&id) {
            // Earlier releases recorded the end of containers that still ran.
            Some(row) if row.container.exit().is_some() => {
                self.kill_remains(&row).await;
                Ok(())
            }
            Some(_) => self.sync_container(&id).await,
            None => self.sync_sandbox(&id).await,
        };
        match synced {
            Ok(()) => {}
            Err(Silence::Shim) => self.poll_shim(&id, Need::Response),
            Err(Silence::Containerd) => return Err(no_response("reading a task")),
        }
        Ok(())
    }

    /// Drops what no sandbox of ours claims: namespaces, shared memory, CNI attachments, pipes,
    /// root file systems, and cgroups of pods below `cgroup_root`'s QoS groups. To be called while
    /// nothing is being made.
    #[keelson_process::boxed]
    pub async fn collect_garbage(&self, cgroup_root: &str) -> Result<(), Error> {
        let inner = &self.inner;
        let sandboxes = inner.table.sandboxes();
        let mut living: HashSet<String> =
            sandboxes.iter().map(|sandbox| sandbox.id.clone()).collect();
        living.extend(self.service_networks()?);
        inner.network.collect_garbage(&living).await?;
        for name in inner.namespaces.names()? {
            if !living.contains(&name) {
                inner.namespaces.remove(&name)?;
            }
        }
        for name in names_in(&self.pins_root()) {
            if !living.contains(&name) {
                pinning::unpin(&self.pins_root().join(name))?;
            }
        }
        for name in names_in(&inner.options.state_dir.join("shm")) {
            if !living.contains(&name) {
                self.unmount_shared_memory(&name)?;
            }
        }
        for name in names_in(&inner.options.state_dir.join("io")) {
            if inner.table.row(&name).is_none() && !name.starts_with("exec-") {
                logs::remove_streams(&inner.options, &name)?;
            }
        }
        for name in names_in(&self.shifted_mounts()) {
            let directory = self.shifted_mounts().join(name);
            super::user_namespace::clear(&directory).map_err(Error::io("removing", &directory))?;
        }
        let mut containers = living.clone();
        let all = inner.table.containers(&super::ContainerFilter::default());
        containers.extend(all.into_iter().map(|container| container.id));
        let is_volume = |name: &str| {
            sandboxes
                .iter()
                .any(|sandbox| image_volumes::is_of(name, &sandbox.pod.uid))
        };
        for orphan in self
            .orphaned_snapshots(&containers)
            .await?
            .iter()
            .filter(|name| !is_volume(name))
        {
            self.remove_snapshot(orphan).await?;
        }
        inner.containerd.drop_leases().await?;
        let used: HashSet<&str> = sandboxes
            .iter()
            .map(|sandbox| sandbox.cgroup_parent.as_str())
            .collect();
        let root = cgroup_root.trim_end_matches('/');
        for parent in [
            root.to_string(),
            format!("{root}/burstable"),
            format!("{root}/besteffort"),
        ] {
            for name in inner.cgroups.children(&parent) {
                let group = format!("{parent}/{name}");
                if name.starts_with("pod") && !used.contains(group.as_str()) {
                    inner.cgroups.remove(&group)?;
                }
            }
        }
        Ok(())
    }
}

fn names_in(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory) else {
        return Vec::new();
    };
    entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}
