//! Which devices of a plugin each container of a pod gets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_host::resources::quantity_value;
use tonic::Code;

use super::inventory::Plugin;
use super::messages::{
    AllocateResponse, Choice, DeviceIds, DevicesOfContainers, PreferredAllocationRequest,
};
use super::record::{Assignment, Record};
use super::{Devices, REGISTRATION_TIMEOUT};
use crate::events::Reason;
use crate::plugins::client::{CallError, call};
use crate::spec::{self, Role};

/// Upstream has none. Plugins that reconfigure their hardware take many seconds.
const ALLOCATE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    /// The plugin has responded with an error, and the pod never had its devices.
    #[error("{0}")]
    Rejected(String),
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
}

/// How upstream refuses a pod for its devices.
pub fn rejection(cause: &str) -> Reason {
    Reason::new(
        "UnexpectedAdmissionError",
        format!("Allocate failed due to {cause}, which is unexpected"),
    )
}

/// Upstream's texts.
pub fn shortage(resource: &str, requested: i64, available: i64, healthy: i64) -> String {
    if healthy == 0 {
        return format!("no healthy devices present; cannot allocate unhealthy devices {resource}");
    }
    format!(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )
}

impl Devices {
    /// Gives a pod that has no running container the devices that it asks of plugins: those that it
    /// had, if they are healthy.
    #[keelson_process::boxed]
    pub async fn allocate(&self, pod: &Pod) -> Result<(), AllocationError> {
        let before = self.record(spec::uid(pod)).unwrap_or_default();
        if before.is_unknown {
            self.release(spec::uid(pod))
                .await
                .map_err(AllocationError::Unavailable)?;
        }
        let limits = spec::all_containers(pod).flat_map(|(container, _)| limits(container));
        let mut resources: BTreeSet<&str> = limits.map(|(resource, _)| resource).collect();
        let had = |resource: &str| {
            before
                .assignments
                .iter()
                .any(|assignment| assignment.resource == resource)
        };
        resources.retain(|resource| had(resource) || self.inventory.borrow().has(resource));
        resources.retain(|resource| !spec::is_claimed(pod, resource));
        for resource in resources {
            match self.allocate_resource(pod, resource, &before).await {
                Err(AllocationError::Rejected(cause)) if had(resource) => {
                    Err(AllocationError::Unavailable(cause))
                }
                outcome => outcome,
            }?;
        }
        Ok(())
    }

    async fn allocate_resource(
        &self,
        pod: &Pod,
        resource: &str,
        before: &Record,
    ) -> Result<(), AllocationError> {
        let plugin = self
            .plugin(resource)
            .await
            .map_err(AllocationError::Unavailable)?;
        let _lock = self.lock(resource).await;
        let healthy = self.inventory.borrow().healthy(resource);
        let taken = self
            .taken_by_others(spec::uid(pod), resource)
            .map_err(AllocationError::Unavailable)?;
        let mut pool = Pool::new(
            healthy
                .keys()
                .filter(|id| !taken.contains(*id))
                .cloned()
                .collect(),
        );
        let kept: Vec<&Assignment> = before
            .assignments
            .iter()
            .filter(|one| one.resource == resource)
            .collect();
        let can_keep = kept
            .iter()
            .flat_map(|one| one.devices.keys())
            .all(|id| pool.free.contains(id));

        let mut assignments = Vec::new();
        for (container, role) in spec::all_containers(pod) {
            let Some((_, count)) = limits(container).find(|(name, _)| *name == resource) else {
                continue;
            };
            let choice = pool.choice(count).map_err(|available| {
                AllocationError::Unavailable(shortage(
                    resource,
                    count,
                    available,
                    healthy.len() as i64,
                ))
            })?;
            let ids = match kept
                .iter()
                .find(|one| can_keep && one.container == container.name)
            {
                Some(kept) => kept.devices.keys().cloned().collect(),
                None => choose(&choice, &preferred(&plugin, &choice).await?),
            };
            pool.take(&ids, role);
            let devices = ids
                .iter()
                .map(|id| (id.clone(), healthy[id].clone()))
                .collect();
            assignments.push(assign(&plugin, resource, &container.name, devices).await?);
        }
        let saved = self.change_record(spec::uid(pod), |record| {
            record
                .assignments
                .retain(|assignment| assignment.resource != resource);
            record.assignments.extend(assignments);
        });
        saved.await.map_err(AllocationError::Unavailable)
    }

    pub(super) async fn plugin(&self, resource: &str) -> Result<Plugin, String> {
        let mut inventory = self.inventory.subscribe();
        let serving = inventory.wait_for(|inventory| inventory.plugin(resource).is_some());
        let found = tokio::time::timeout(REGISTRATION_TIMEOUT, serving)
            .await
            .ok()
            .and_then(Result::ok);
        let found = found.and_then(|inventory| inventory.plugin(resource).cloned());
        found.ok_or_else(|| format!("no device plugin is registered for {resource}"))
    }

    fn taken_by_others(&self, pod_uid: &str, resource: &str) -> Result<BTreeSet<String>, String> {
        let records = self.records.lock();
        if let Some((uid, _)) = records.iter().find(|(_, record)| record.is_unknown) {
            return Err(format!(
                "the record of the devices of the pod with the UID {uid} cannot be read: delete that pod"
            ));
        }
        let others = records
            .iter()
            .filter(|(uid, _)| *uid != pod_uid)
            .flat_map(|(_, record)| &record.assignments);
        Ok(others
            .filter(|one| one.resource == resource)
            .flat_map(|one| one.devices.keys().cloned())
            .collect())
    }
}

/// The extended resources that a container asks for.
fn limits(container: &Container) -> impl Iterator<Item = (&str, i64)> {
    let limits = container
        .resources
        .iter()
        .flat_map(|resources| &resources.limits)
        .flatten();
    let extended = limits.filter(|(name, _)| name.contains('/'));
    extended
        .map(|(name, count)| (name.as_str(), quantity_value(count)))
        .filter(|(_, count)| *count > 0)
}

async fn preferred(plugin: &Plugin, choice: &Choice) -> Result<Vec<String>, AllocationError> {
    if !plugin.options.get_preferred_allocation_available
        || choice.must_include.len() == choice.size as usize
    {
        return Ok(Vec::new());
    }
    let request = PreferredAllocationRequest {
        containers: vec![choice.clone()],
    };
    let response = call(
        &plugin.socket,
        "/v1beta1.DevicePlugin/GetPreferredAllocation",
        &request,
        ALLOCATE_TIMEOUT,
    );
    let response: DevicesOfContainers = response.await.map_err(|error| {
        failed(
            "device plugin GetPreferredAllocation rpc failed with err: ",
            &error,
        )
    })?;
    Ok(response
        .containers
        .into_iter()
        .next()
        .unwrap_or_default()
        .ids)
}

async fn assign(
    plugin: &Plugin,
    resource: &str,
    container: &str,
    devices: BTreeMap<String, Vec<i64>>,
) -> Result<Assignment, AllocationError> {
    let request = DevicesOfContainers {
        containers: vec![DeviceIds {
            ids: devices.keys().cloned().collect(),
        }],
    };
    let response = call(
        &plugin.socket,
        "/v1beta1.DevicePlugin/Allocate",
        &request,
        ALLOCATE_TIMEOUT,
    );
    let response: AllocateResponse = response.await.map_err(|error| failed("", &error))?;
    let empty =
        || AllocationError::Rejected("no containers return in allocation response".to_owned());
    Ok(Assignment {
        container: container.to_owned(),
        resource: resource.to_owned(),
        devices,
        pre_start_required: plugin.options.pre_start_required,
        response: response.containers.into_iter().next().ok_or_else(empty)?,
    })
}

fn failed(prefix: &str, error: &CallError) -> AllocationError {
    match error.code {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
            AllocationError::Unavailable(format!("{prefix}{error}"))
        }
        _ => AllocationError::Rejected(format!("{prefix}{error}")),
    }
}

/// The devices that the next container of a pod can get.
struct Pool {
    free: BTreeSet<String>,
    /// The devices of init containers that end before this container starts. They are used first,
    /// since the scheduler counts them only once.
    reusable: BTreeSet<String>,
}

impl Pool {
    fn new(free: BTreeSet<String>) -> Pool {
        Pool {
            free,
            reusable: BTreeSet::new(),
        }
    }

    /// The error is the number of devices that there are.
    fn choice(&self, count: i64) -> Result<Choice, i64> {
        let available: Vec<String> = self.free.union(&self.reusable).cloned().collect();
        let size = i32::try_from(count)
            .ok()
            .filter(|size| *size as usize <= available.len());
        let size = size.ok_or(available.len() as i64)?;
        Ok(Choice {
            available,
            must_include: self.reusable.iter().take(size as usize).cloned().collect(),
            size,
        })
    }

    fn take(&mut self, ids: &BTreeSet<String>, role: Role) {
        self.free = &self.free - ids;
        self.reusable = if role == Role::Init {
            &self.reusable | ids
        } else {
            &self.reusable - ids
        };
    }
}

/// A plugin's preference counts as far as it keeps to the choice that it was given.
fn choose(choice: &Choice, preferred: &[String]) -> BTreeSet<String> {
    let preferred = preferred
        .iter()
        .filter(|id| choice.available.binary_search(id).is_ok());
    let mut chosen = BTreeSet::new();
    for id in choice
        .must_include
        .iter()
        .chain(preferred)
        .chain(&choice.available)
    {
        if chosen.len() < choice.size as usize {
            chosen.insert(id.clone());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }

    /// What each container gets of the devices a to d, up to the first for which there are too few.
    fn allocated(containers: &[(Role, i64)], preferred: &str) -> Vec<String> {
        let mut pool = Pool::new(ids("abcd").into_iter().collect());
        let next = |(role, count): &(Role, i64)| {
            let chosen = choose(&pool.choice(*count).ok()?, &ids(preferred));
            pool.take(&chosen, *role);
            Some(chosen.into_iter().collect())
        };
        containers.iter().map_while(next).collect()
    }

    #[test]
    fn the_devices_of_init_containers_are_used_again_and_those_of_sidecars_are_not() {
        use Role::{App, Init, Sidecar};
        assert_eq!(
            allocated(&[(Init, 2), (Init, 3), (App, 1), (App, 3)], ""),
            ["ab", "abc", "a", "bcd"]
        );
        assert_eq!(
            allocated(
                &[(Init, 1), (Sidecar, 2), (Init, 1), (App, 2), (App, 1)],
                ""
            ),
            ["a", "ab", "c", "cd"]
        );
        assert!(allocated(&[(App, i64::MAX)], "").is_empty());
    }

    #[test]
    fn a_preference_counts_only_for_devices_that_are_free() {
        assert_eq!(
            allocated(&[(Role::App, 2), (Role::App, 1)], "xddc"),
            ["cd", "a"]
        );
        assert_eq!(
            allocated(&[(Role::Init, 1), (Role::App, 2)], "db"),
            ["d", "bd"]
        );
    }
}
