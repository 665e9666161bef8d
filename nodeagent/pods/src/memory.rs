//! What the agent remembers of a pod beside what the runtime shows.
//!
//! [`Durable`] goes to the pod's state file, so that back-offs, restart counts and probe results
//! outlive the agent; the rest is what the running agent is about just now and is found out again
//! after a restart.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LinuxContainerUser, ResourceRequirements};
pub use nodeagent_resources::events::Reason;
use serde::{Deserialize, Serialize};

use super::observation::Exit;
use crate::retry::backoff::{Backoff, Policy};

/// All that is remembered of a pod.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub durable: Durable,
    /// Directories and the state file exist.
    pub prepared: bool,
    /// Every volume's content is in place.
    pub volumes_ready: bool,
    /// Images looked up or pulled for the next start of a container.
    pub images: BTreeMap<String, ImageState>,
    /// Why a container that should run could not be started, by name.
    pub start_failures: BTreeMap<String, Reason>,
    /// Containers to be stopped although the pod goes on (a failed probe, a failed hook, a changed
    /// image), by name.
    pub condemned: BTreeMap<String, Verdict>,
    /// Operations under way.
    pub running: BTreeSet<Operation>,
    /// Operations that failed and wait for their next attempt.
    pub retries: BTreeMap<Operation, Backoff>,
    /// Stop operations under way: by container name, when its processes are killed at the latest.
    pub stopping: BTreeMap<String, Timestamp>,
    /// When the pod was first seen to be ending.
    pub ending_since: Option<Timestamp>,
    /// The pod's own cgroup has to get other settings, also if no container runs.
    pub is_resized: bool,
    /// Why the containers' resources could not be changed.
    pub resize_failure: Option<String>,
    /// The API server no longer has the pod.
    pub gone_from_api: bool,
    /// Sandbox, containers, volumes and directories are removed.
    pub cleaned: bool,
    /// The API object was deleted by us.
    pub deleted: bool,
}

/// The part that outlives the agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Durable {
    /// When the agent first saw the pod.
    pub start_time: Option<Timestamp>,
    pub containers: BTreeMap<String, ContainerMemory>,
    /// The agent's own decision to end the pod.
    pub verdict: Option<PodVerdict>,
    /// The pod reached its end (all containers done, none to be restarted) and its sandbox was let
    /// go.
    pub sandbox_released: bool,
    /// The container whose exit lets all begin anew, until all have ended and its back-off is over.
    pub restarts_all: Option<String>,
    /// Ids of the newest instances when all began anew last.
    pub swept: BTreeSet<String>,
    /// What the pod was given as a whole: at its start, or since.
    pub resources: Option<ResourceRequirements>,
}

impl Durable {
    /// Returns false until a container has run or failed, or the pod has ended. Until then the next
    /// agent finds all of this in the API.
    pub(super) fn has_history(&self) -> bool {
        let has_run = |container: &ContainerMemory| {
            !container.probed_id.is_empty() || container.last.is_some()
        };
        self.verdict.is_some() || self.sandbox_released || self.containers.values().any(has_run)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerMemory {
    pub restart_count: u32,
    pub crash: Option<Backoff>,
    /// The end of the instance before the current one.
    pub last: Option<PreviousInstance>,
    /// Results of probes, which hold for the instance `probed_id` only.
    pub probed_id: String,
    /// The startup probe succeeded, or there is none.
    pub started: bool,
    pub ready: bool,
    /// The postStart hook of this instance is done (or there is none).
    pub hook_done_id: String,
    /// What the newest instance was given: at its start, or since.
    pub resources: Option<ResourceRequirements>,
    /// What the pod had as a whole then: its limits hold where the container has none.
    pub whole: Option<ResourceRequirements>,
    /// This instance has to end for a resize.
    pub resized_id: String,
    /// This instance is replaced by another when it has ended, whatever the restart policy says.
    pub replaced_id: String,
    /// As whom the newest instance was started.
    pub user: Option<LinuxContainerUser>,
}

/// An instance that ended, as `lastState` shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreviousInstance {
    pub id: String,
    pub exit: Exit,
}

/// The reason of a verdict on a pod that the node cannot bear any longer.
pub const EVICTED: &str = "Evicted";
/// The status reason for a pod that was running when the machine began to shut down.
pub const TERMINATED: &str = "Terminated";
/// The status reason for a pod that had to make room for a critical pod.
pub const PREEMPTING: &str = "Preempting";
/// The status reason for a pod that arrived after the machine began to shut down.
pub const NODE_SHUTDOWN: &str = "NodeShutdown";

/// Why the agent itself ends a pod; becomes `status.reason` and `status.message`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PodVerdict {
    pub reason: String,
    pub message: String,
    /// Seconds; overrides the pod's own.
    pub grace: Option<i64>,
    /// The pod was not let in: nothing of it ever ran here.
    #[serde(default)]
    pub refused: bool,
}

/// An instance that has to be stopped, and what its Killing event says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Holds for this instance only.
    pub container_id: String,
    pub message: String,
    /// Seconds; a probe's own grace period where it has one.
    pub grace: Option<i64>,
}

/// Where a container's image stands for its next start.
#[derive(Clone, Debug, PartialEq)]
pub enum ImageState {
    Ready {
        image_id: String,
    },
    Failed {
        reason: Reason,
        backoff: Backoff,
        /// False where trying again cannot help without a change of the pod (`InvalidImageName`).
        retry: bool,
    },
}

/// What the executor does for a pod, one at a time for each value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Prepare,
    MountVolumes,
    CreateSandbox,
    StopSandbox,
    RemoveSandbox(String),
    EnsureImage(String),
    StartContainer(String),
    PostStart(String),
    StopContainer(String),
    RemoveContainer(String),
    Resize,
    ReportStatus,
    CleanUp,
    Delete,
}

impl Operation {
    /// The name of the operation in logs, metrics and spans.
    pub fn name(&self) -> &'static str {
        match self {
            Operation::Prepare => "prepare",
            Operation::MountVolumes => "mount_volumes",
            Operation::CreateSandbox => "create_sandbox",
            Operation::StopSandbox => "stop_sandbox",
            Operation::RemoveSandbox(_) => "remove_sandbox",
            Operation::EnsureImage(_) => "ensure_image",
            Operation::StartContainer(_) => "start_container",
            Operation::PostStart(_) => "post_start",
            Operation::StopContainer(_) => "stop_container",
            Operation::RemoveContainer(_) => "remove_container",
            Operation::Resize => "resize",
            Operation::ReportStatus => "report_status",
            Operation::CleanUp => "clean_up",
            Operation::Delete => "delete",
        }
    }
}

impl Memory {
    pub fn is_running(&self, operation: &Operation) -> bool {
        self.running.contains(operation)
    }

    /// The next attempt of an operation that failed at `now` waits longer than the last one did.
    pub fn retry_later(&mut self, operation: Operation, now: Timestamp, policy: Policy) {
        let backoff = Backoff::after_failure(self.retries.get(&operation).copied(), now, policy);
        self.retries.insert(operation, backoff);
    }

    pub fn container(&self, name: &str) -> Option<&ContainerMemory> {
        self.durable.containers.get(name)
    }

    pub fn container_mut(&mut self, name: &str) -> &mut ContainerMemory {
        self.durable.containers.entry(name.to_owned()).or_default()
    }

    /// The verdict on a container, if it is meant for this instance of it.
    pub fn condemned(&self, name: &str, container_id: &str) -> Option<&Verdict> {
        self.condemned
            .get(name)
            .filter(|verdict| verdict.container_id == container_id)
    }

    /// The startup probe of this instance succeeded (or there is none).
    pub fn is_started(&self, name: &str, container_id: &str) -> bool {
        self.container(name)
            .is_some_and(|memory| memory.probed_id == container_id && memory.started)
    }

    /// It had to be made anew: its image or its resources changed, or all containers began anew.
    pub fn is_replaced(&self, name: &str, container_id: &str) -> bool {
        self.is_swept(container_id)
            || self
                .container(name)
                .is_some_and(|memory| memory.replaced_id == container_id)
    }

    pub(super) fn is_swept(&self, container_id: &str) -> bool {
        self.durable.swept.contains(container_id)
    }

    pub fn is_ready(&self, name: &str, container_id: &str) -> bool {
        self.container(name)
            .is_some_and(|memory| memory.probed_id == container_id && memory.ready)
    }
}
