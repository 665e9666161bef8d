//! Carries out what the planner decided. Every operation is idempotent: it can be given up half way
//! and begun again.

mod certificates;
mod containers;
mod devices;
mod ending;
mod hung_volumes;
mod image_volumes;
mod limits;
mod resize;
mod sandbox;
mod shared_volumes;
mod traffic;
mod turns;
mod volumes;

use std::borrow::Cow;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_client::trace;
use nodeagent_host::metrics;
use nodeagent_resources::environment::variables::Sources as _;
use nodeagent_resources::events::{PodEvents, Reason};
use nodeagent_resources::spec;
use nodeagent_runtime as runtime;
pub(super) use sandbox::identity;
use tracing::{Instrument as _, Span};
pub use turns::Turns;

use super::message::{Done, Failure};
use super::plan::Action;
use super::state_file;
use crate::autonomy::LastImages;
use crate::context::Context;
use crate::pull_policy;
use crate::references::PodReferences;

/// Executes one action of the planner, on a snapshot of the pod's state from when the action began.
#[derive(Clone)]
pub struct Job {
    pub context: Context,
    pub pod: Arc<Pod>,
    pub directory: PathBuf,
    pub events: PodEvents,
    pub references: Arc<PodReferences>,
    /// Serializes writes to the pod's directory.
    pub turns: Turns,
    /// The newest sandbox.
    pub sandbox: Option<runtime::Sandbox>,
    /// The ID of a container that was created but never ran. A start removes it first.
    pub leftover: Option<String>,
    /// True if this stop only shortens the deadline of an earlier one, so that the preStop hook
    /// must not run again.
    pub hook_tried: bool,
}

impl Job {
    /// Executes the action, and records its span and metrics. `image_id` is the ID of the image
    /// that was ensured for the container which the action starts.
    pub(crate) async fn run(
        self,
        action: Action,
        image_id: Option<String>,
    ) -> Result<Done, Failure> {
        let span = self.span(&action);
        let (began, (work, operation)) = (std::time::Instant::now(), names_in_metrics(&action));
        let mounts = action == Action::MountVolumes && spec::spec(&self.pod).volumes.is_some();
        let is_sandbox = matches!(action, Action::CreateSandbox { .. });
        let starts_user_namespaced = spec::spec(&self.pod).host_users == Some(false)
            && (is_sandbox || matches!(action, Action::StartContainer { attempt: 0, .. }));
        let outcome = async move {
            match action {
                Action::Prepare => self.prepare().await,
                Action::MountVolumes => self.mount_volumes().await,
                Action::CreateSandbox { attempt } => self.create_sandbox(attempt).await,
                Action::StopSandbox { id } => self.stop_sandbox(id).await,
                Action::RemoveSandbox { id } => self.remove_sandbox(id).await,
                Action::EnsureImage { container } => self.ensure_image(&container).await,
                Action::StartContainer {
                    container, attempt, ..
                } => self.start_container(&container, attempt, image_id).await,
                Action::PostStart { container, id } => self.post_start(&container, &id).await,
                Action::StopContainer {
                    container,
                    id,
                    deadline,
                    message,
                } => {
                    self.stop_container(&container, &id, deadline, &message)
                        .await
                }
                Action::RemoveContainer { id } => self.remove_container(&id).await,
                Action::Resize { containers } => self.resize(containers).await,
                Action::CleanUp => self.clean_up().await,
                Action::Delete => self.delete().await,
            }
        }
        .instrument(span.clone())
        .await;
        metrics::POD_WORK.time(&[work], began.elapsed());
        operation
            .into_iter()
            .for_each(|name| metrics::runtime_operation(name, outcome.is_ok(), began));
        if starts_user_namespaced {
            metrics::user_namespaced_start(is_sandbox, outcome.is_ok());
        }
        if mounts {
            metrics::volumes_mounted(outcome.is_ok(), began);
        }
        outcome
            .inspect_err(|failure| keelson_process::telemetry::mark_failed(&span, &failure.message))
    }

    /// Returns a span in the pod's trace for the steps of start-up that a user waits for, and a
    /// disabled span for other actions.
    fn span(&self, action: &Action) -> Span {
        let meta = &self.pod.metadata;
        let pod = format!("{}/{}", spec::namespace(&self.pod), spec::name(&self.pod));
        match action {
            Action::MountVolumes => trace::continued(meta, || {
                keelson_process::traced!("mount volumes", pod = pod)
            }),
            Action::CreateSandbox { .. } => trace::continued(meta, || {
                keelson_process::traced!("create sandbox", pod = pod)
            }),
            Action::EnsureImage { container } => trace::continued(meta, || {
                keelson_process::traced!("ensure image", pod = pod, container = container)
            }),
            Action::StartContainer { container, .. } => trace::continued(meta, || {
                keelson_process::traced!("start container", pod = pod, container = container)
            }),
            _ => Span::none(),
        }
    }

    /// Looks up an init, app or ephemeral container in the pod's spec.
    fn container(&self, name: &str) -> Result<Cow<'_, Container>, Failure> {
        let found = spec::find_any_container(&self.pod, name).map(|(container, _)| container);
        found.ok_or_else(|| Failure::new(format!("the pod has no container {name:?}")))
    }

    /// Creates the pod's directories and saves the pod there.
    async fn prepare(&self) -> Result<Done, Failure> {
        let directory = self.directory.clone();
        let pod = self.pod.clone();
        blocking(move || state_file::prepare(&directory, &pod))
            .await?
            .inspect_err(|error| {
                self.context
                    .runtime
                    .damage()
                    .write_failed(&self.context.node.root_dir, error)
            })
            .map_err(|error| Failure::new(format!("cannot make the pod's directories: {error}")))?;
        Ok(Done::Nothing)
    }

    fn warn_of_missing_pull_secrets(&self) {
        let named = spec::spec(&self.pod)
            .image_pull_secrets
            .iter()
            .flatten()
            .map(|secret| secret.name.as_str());
        let missing: Vec<&str> = named
            .filter(|name| !name.is_empty() && self.references.secret(name).is_none())
            .collect();
        if !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            self.events
                .pod_warning("FailedToRetrieveImagePullSecret", &message);
        }
    }

    async fn image_for(
        &self,
        container: &Container,
    ) -> Result<runtime::Image, pull_policy::Failure> {
        let (context, secrets) = (&self.context, self.references.pull_secrets(&self.pod));
        let (namespace, pushed) = (spec::namespace(&self.pod), context.pushed.as_deref());
        let (asked, last_run) = (
            container.image.as_deref().unwrap_or_default(),
            self.references.saved.as_ref(),
        );
        let last_run = last_run.map(|folder| LastImages {
            runtime: &context.runtime,
            folder,
        });
        if let Some(last_run) = last_run.as_ref().filter(|_| context.client.is_offline())
            && let Some(image) = last_run.find(&container.name, asked).await
        {
            return Ok(image);
        }
        let mut container = Cow::Borrowed(container);
        if context.client.is_offline() && container.image_pull_policy.as_deref() == Some("Always") {
            // The registry is most likely out of reach too. The pod still needs the credentials of
            // a private image.
            container.to_mut().image_pull_policy = Some("IfNotPresent".to_owned());
        }
        let image = pull_policy::ensure(
            namespace,
            pushed,
            &context.runtime,
            &self.events,
            &container,
            &secrets,
        )
        .await?;
        if let Some(last_run) = last_run {
            last_run
                .note(&container.name, asked, &image.reference, &image.image_id)
                .await
                .map_err(|error| pull_policy::Failure {
                    reason: Reason::new("ImageInspectError", error.to_string()),
                    retry: true,
                })?;
        }
        Ok(image)
    }

    /// Makes the image of container `name` available according to its pull policy, and returns the
    /// image ID.
    async fn ensure_image(&self, name: &str) -> Result<Done, Failure> {
        let container = self.container(name)?;
        let named = spec::spec(&self.pod)
            .image_pull_secrets
            .as_ref()
            .is_some_and(|secrets| !secrets.is_empty());
        if named {
            self.references.synced().await;
        }
        match self
            .image_for(&container)
            .await
            .inspect_err(|_| self.warn_of_missing_pull_secrets())
        {
            Ok(image) => Ok(Done::Image(image.image_id)),
            Err(failure) => Err(Failure {
                message: failure.reason.message.clone(),
                reason: Some(failure.reason),
                retry: failure.retry,
                container: None,
            }),
        }
    }
}

/// Returns the kubelet's metric labels for an action: the pod worker's operation type, and the
/// runtime operation if there is one.
fn names_in_metrics(action: &Action) -> (&'static str, Option<&'static str>) {
    match action {
        Action::Prepare => ("create", None),
        Action::CreateSandbox { .. } => ("create", Some("run_podsandbox")),
        Action::StartContainer { .. } => ("sync", Some("start_container")),
        Action::Resize { .. } => ("update", Some("update_container")),
        Action::StopContainer { .. } => ("kill", Some("stop_container")),
        Action::RemoveContainer { .. } => ("kill", Some("remove_container")),
        Action::StopSandbox { .. } => ("kill", Some("stop_podsandbox")),
        Action::RemoveSandbox { .. } => ("kill", Some("remove_podsandbox")),
        Action::CleanUp | Action::Delete => ("kill", None),
        _ => ("sync", None),
    }
}

/// Runs blocking work on a separate thread and returns its result.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    nodeagent_host::untrusted::blocking(work)
        .await
        .map_err(|error| Failure::new(format!("the work was broken off: {error}")))
}
