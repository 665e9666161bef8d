//! Interrupts pods for a backup or a snapshot, by their hooks or by a pause, and makes sure that
//! they are resumed.
//!
//! The copier and the agent each end a pause at its deadline, so either may hang or die. What has
//! to be undone is also written down before it is done, for the next agent if both die.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_files::Volatile;
use keelson_volumes::storage::sized;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::directories::links_of;
use nodeagent_runtime::{ContainerFilter, Runtime, Sandbox};
use nodeagent_volumes::freezer::Freezer;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::hooks::{self, Hook};

/// The directory of the undo records. It is in the runtime directory, which a reboot empties
/// together with the cgroups.
const RECORDS: &str = "backups";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("another backup keeps its pods busy")]
    Busy,
    #[error("its node has no cgroup freezer")]
    NoFreezer,
    #[error("the node has not read pod {0} yet")]
    UnknownPod(String),
    /// The pod's annotations do not describe a hook.
    #[error("{0}")]
    InvalidHook(String),
    #[error("the {title} failed: {failure}")]
    HookFailed { title: String, failure: String },
    #[error("cannot list a pod's volumes: {0}")]
    Volumes(std::io::Error),
    #[error("cannot {verb} {path}: {source}")]
    Record {
        verb: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error(transparent)]
    Runtime(#[from] nodeagent_runtime::Error),
}

/// The copier gets an error as its text.
impl Serialize for Error {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Call {
    /// The hook's phase and pod, for messages.
    title: String,
    container_id: String,
    hook: Hook,
}

impl Call {
    /// Runs the hook. Returns false if it has failed and is allowed to.
    async fn run(&self, runtime: &Runtime) -> Result<bool, Error> {
        let failure = match runtime
            .exec_sync(&self.container_id, &self.hook.command, self.hook.timeout)
            .await
        {
            Ok(result) if result.exit_code == 0 => return Ok(true),
            Ok(result) => {
                format!(
                    "exit code {}: {:.200}",
                    result.exit_code,
                    String::from_utf8_lossy(&result.stderr).trim()
                )
            }
            Err(error) => error.to_string(),
        };
        tracing::warn!(hook = self.title, failure, "a backup's hook failed");
        if self.hook.may_fail {
            Ok(false)
        } else {
            Err(Error::HookFailed {
                title: self.title.clone(),
                failure,
            })
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Undo {
    freezers: Vec<Freezer>,
    post_hooks: Vec<Call>,
}

impl Undo {
    async fn finish(self, record: &Path, runtime: &Runtime) -> Result<(), Error> {
        let calls =
            futures::future::join_all(self.post_hooks.iter().map(|call| call.run(runtime))).await;
        Volatile.remove(record).map_err(|source| Error::Record {
            verb: "remove",
            path: record.to_owned(),
            source,
        })?;
        calls.into_iter().try_for_each(|outcome| outcome.map(drop))
    }
}

fn thaw(freezers: &[Freezer]) {
    for freezer in freezers {
        if let Err(error) = freezer.thaw() {
            tracing::error!(?freezer, %error, "cannot resume a pod or an NFS server");
        }
    }
}

/// The interruptions that an earlier agent has left unfinished.
pub struct Abandoned(Vec<(PathBuf, Undo)>);

impl Abandoned {
    /// Resumes the pods at once, which needs neither containerd nor the API server.
    pub fn resume_pods(runtime_directory: &Path) -> Abandoned {
        let records = std::fs::read_dir(runtime_directory.join(RECORDS))
            .into_iter()
            .flatten()
            .flatten();
        let read = |record: PathBuf| {
            let undo: Undo = serde_json::from_slice(&std::fs::read(&record).ok()?).ok()?;
            thaw(&undo.freezers);
            Some((record, undo))
        };
        Abandoned(records.map(|entry| entry.path()).filter_map(read).collect())
    }

    pub async fn run_post_hooks(self, runtime: Runtime) {
        for (record, undo) in self.0 {
            // A hook that fails has logged that.
            let _ = undo.finish(&record, &runtime).await;
        }
    }
}

pub struct Interruption {
    context: Context,
    pods: Directory,
    folder: PathBuf,
    record: PathBuf,
    /// The pods' sandboxes, each with the permit to interrupt it. Two servers may back up at the
    /// same time.
    sandboxes: Vec<(Sandbox, OwnedSemaphorePermit)>,
    /// The NFS servers of the shared volumes, each with the permit to pause it.
    servers: Vec<(Freezer, OwnedSemaphorePermit)>,
    undo: Undo,
    timer: Option<AbortOnDropHandle<()>>,
}

impl Interruption {
    pub fn new(context: Context, pods: Directory, folder: PathBuf) -> Interruption {
        let record = context
            .runtime
            .state_directory()
            .join(RECORDS)
            .join(format!("{:016x}", rand::random::<u64>()));
        Interruption {
            context,
            pods,
            folder,
            record,
            sandboxes: Vec::new(),
            servers: Vec::new(),
            undo: Undo::default(),
            timer: None,
        }
    }

    /// Acquires the permits to interrupt the pods and the NFS servers of these volumes.
    pub async fn hold(
        &mut self,
        volumes: &[String],
        over: &CancellationToken,
    ) -> Result<(), Error> {
        let acquire = async {
            Ok::<_, Error>((
                self.acquire(volumes).await?,
                self.acquire_servers(volumes).await,
            ))
        };
        let acquired = over
            .run_until_cancelled(tokio::time::timeout(hooks::MAX_TIMEOUT, acquire))
            .await;
        (self.sandboxes, self.servers) = acquired.and_then(Result::ok).ok_or(Error::Busy)??;
        Ok(())
    }

    /// Holds the pods and runs their pre hooks. Returns whether hooks have made all volumes
    /// consistent. They never do for a shared volume, whose pods may be anywhere.
    pub async fn begin(
        &mut self,
        volumes: &[String],
        over: &CancellationToken,
    ) -> Result<bool, Error> {
        self.hold(volumes, over).await?;
        let mut pre_hooks = Vec::new();
        let mut post_hooks = Vec::new();
        for (sandbox, _) in &self.sandboxes {
            let [pre, post] = self.calls(sandbox).await?;
            pre_hooks.extend(pre);
            post_hooks.extend(post);
        }
        self.undo.post_hooks = post_hooks;
        self.save()?;
        // The hooks run concurrently, so that many pods take no longer than one.
        let outcomes =
            futures::future::join_all(pre_hooks.iter().map(|call| call.run(&self.context.runtime)))
                .await;
        let has_hooks = !pre_hooks.is_empty() && self.servers.is_empty();
        outcomes
            .into_iter()
            .try_fold(has_hooks, |have_all_run, outcome| {
                Ok(outcome? && have_all_run)
            })
    }

    async fn acquire(
        &self,
        volumes: &[String],
    ) -> Result<Vec<(Sandbox, OwnedSemaphorePermit)>, Error> {
        let mut sandboxes = self.context.runtime.sandboxes().await?;
        // All backups acquire the permits in the same order, so that two of them cannot deadlock.
        sandboxes.sort_by(|one, other| one.id.cmp(&other.id));
        let mut acquired = Vec::new();
        for sandbox in sandboxes.into_iter().filter(|sandbox| sandbox.ready) {
            let mounted = links_of(&sandbox.directory).map_err(Error::Volumes)?;
            // The absolute path of a hand-made volume replaces the folder when it is joined.
            let mut paths = volumes
                .iter()
                .flat_map(|name| [name.clone(), sized::relative_path(name)]);
            if paths.any(|path| mounted.contains(&self.folder.join(path))) {
                let permit = self
                    .context
                    .runtime
                    .pauses()
                    .turns
                    .acquire(&sandbox.id)
                    .await;
                acquired.push((sandbox, permit));
            }
        }
        Ok(acquired)
    }

    async fn acquire_servers(&self, volumes: &[String]) -> Vec<(Freezer, OwnedSemaphorePermit)> {
        let (runtime, mut acquired) = (&self.context.runtime, Vec::new());
        // The set sorts the names, which prevents a deadlock as for the sandboxes.
        for name in BTreeSet::from_iter(volumes.iter().filter(|name| !name.starts_with('/'))) {
            let Some(record) = self.context.servers().record(name) else {
                continue;
            };
            let (id, is_ipv6) = (record.network, record.server.address.is_ipv6());
            let freezer = Freezer::Server {
                namespace: runtime.service_namespace(&id),
                is_ipv6,
            };
            acquired.push((freezer, runtime.pauses().turns.acquire(&id).await));
        }
        acquired
    }

    /// Returns the pod's pre hook and post hook. A hook whose container does not run is left out.
    async fn calls(&self, sandbox: &Sandbox) -> Result<[Option<Call>; 2], Error> {
        let name = &sandbox.pod.name;
        let pod = self
            .pods
            .all()
            .into_iter()
            .find(|pod| spec::uid(pod) == sandbox.pod.uid);
        let [pre, post] = hooks::of(pod.ok_or_else(|| Error::UnknownPod(name.clone()))?.as_ref())
            .map_err(Error::InvalidHook)?;
        let filter = ContainerFilter {
            pod_uid: Some(sandbox.pod.uid.clone()),
            ..ContainerFilter::default()
        };
        let containers = self.context.runtime.containers(&filter).await?;
        Ok([("pre", pre), ("post", post)].map(|(phase, hook)| {
            let hook = hook?;
            let container = containers
                .iter()
                .find(|container| container.name == hook.container && container.is_running())?;
            Some(Call {
                title: format!("{phase} hook of pod {name}"),
                container_id: container.id.clone(),
                hook,
            })
        }))
    }

    pub fn pause(&mut self, longest: Duration) -> Result<Vec<Freezer>, Error> {
        let freezer = |(sandbox, _): &(Sandbox, _)| {
            self.context.runtime.freezer(sandbox).map(Freezer::Cgroup)
        };
        self.undo.freezers = self
            .sandboxes
            .iter()
            .map(freezer)
            .collect::<Option<_>>()
            .ok_or(Error::NoFreezer)?;
        self.undo
            .freezers
            .extend(self.servers.iter().map(|(freezer, _)| freezer.clone()));
        self.save()?;
        self.excuse_from_probes(longest);
        let freezers = self.undo.freezers.clone();
        self.timer = Some(AbortOnDropHandle::new(keelson_process::spawn(async move {
            tokio::time::sleep(longest).await;
            thaw(&freezers);
        })));
        Ok(self.undo.freezers.clone())
    }

    /// Resumes the pods, runs their post hooks, and releases the permits. A second call does
    /// nothing.
    pub async fn end(&mut self) -> Result<(), Error> {
        thaw(&self.undo.freezers);
        if self.timer.take().is_some() {
            self.excuse_from_probes(Duration::ZERO);
        }
        let outcome = std::mem::take(&mut self.undo)
            .finish(&self.record, &self.context.runtime)
            .await;
        self.sandboxes.clear();
        self.servers.clear();
        outcome
    }

    fn excuse_from_probes(&self, time: Duration) {
        for (Sandbox { pod, .. }, _) in &self.sandboxes {
            self.context
                .runtime
                .pauses()
                .note(format!("{}/{}", pod.namespace, pod.name), time);
        }
    }

    fn save(&self) -> Result<(), Error> {
        let saved = || {
            Volatile
                .create_directory(self.record.parent().expect("it is in a directory"), 0o700)?;
            Volatile.write(&self.record, &serde_json::to_vec(&self.undo)?, 0o600)
        };
        saved().map_err(|source| Error::Record {
            verb: "write",
            path: self.record.clone(),
            source,
        })
    }
}
