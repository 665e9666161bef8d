//! Containers: described from the spec, started, stopped, removed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Container, Lifecycle, Secret, Service};
use nodeagent_host::fairness::throttled;
use nodeagent_host::redaction::Redaction;
use nodeagent_images::registries::reference;
use nodeagent_resources::devices::Given;
use nodeagent_resources::environment::variables::{self, Sources};
use nodeagent_resources::environment::{Budget, ConfigError, expansion, services};
use nodeagent_resources::spec;
use nodeagent_resources::volumes::{self, mounts, sub_paths};
use nodeagent_runtime::{
    self as runtime, ContainerFilter, ContainerSpec, Sandbox, TerminationMessagePolicy,
};

use super::{Job, blocking};
use crate::message::{Done, Failure};
use crate::observation::spec_hash;
use crate::{cgroups, dns, hooks, security};

/// Processes get at least this long to end after the stop signal, even if a hook used up the grace
/// period.
const MIN_GRACE: Duration = Duration::from_secs(2);

impl Sources for Job {
    fn config_map(&self, name: &str) -> Option<Arc<ConfigMap>> {
        self.references.config_map(name)
    }

    fn secret(&self, name: &str) -> Option<Arc<Secret>> {
        self.references.secret(name)
    }

    fn volume(&self, name: &str) -> Option<PathBuf> {
        let mut declared = spec::spec(&self.pod).volumes.iter().flatten();
        volumes::path(
            &self.directory,
            declared.find(|volume| volume.name == name && volume.empty_dir.is_some())?,
        )
    }
}

impl Job {
    /// Creates and starts a new instance of a container, after removing a leftover that never ran.
    /// `attempt` is its restart count.
    pub(super) async fn start_container(
        &self,
        name: &str,
        attempt: u32,
        image_id: Option<String>,
    ) -> Result<Done, Failure> {
        let container = self.container(name)?;
        let sandbox = self
            .sandbox
            .as_ref()
            .ok_or_else(|| Failure::new("the pod has no sandbox"))?;
        if let Some(id) = &self.leftover {
            self.remove_container(id).await?;
        }
        self.check_mounts_respond(&container).await?;
        if attempt > 0 {
            Box::pin(self.restore_volumes(&container)).await?;
        }
        self.context
            .lease_gate
            .pass(&self.pod)
            .await
            .map_err(|error| Failure::because("WaitingForLease", error))?;
        self.wait_for_policies(sandbox, attempt).await?;
        throttled(
            &self.context.starts,
            self.create_and_start(&container, sandbox, attempt, image_id),
        )
        .await
    }

    /// Fails, with an event, unless the node's proxy confirms that the pod's NetworkPolicies are in
    /// force.
    ///
    /// A static pod must run without an API server, and so without a proxy that knows any policy.
    /// It waits only if the agent knows of one in its namespace, and never for a restart of its
    /// containers.
    async fn wait_for_policies(&self, sandbox: &Sandbox, attempt: u32) -> Result<(), Failure> {
        let is_static = spec::is_static(&self.pod);
        if sandbox.host_network || (is_static && attempt > 0) {
            return Ok(());
        }
        let gate = &self.context.policy_gate;
        if gate.confirms(&sandbox.pod, &sandbox.ips).await
            || is_static && !gate.knows_policies_in(&sandbox.pod.namespace)
        {
            return Ok(());
        }
        const REASON: &str = "WaitingForNetworkPolicy";
        let message = "the pod's NetworkPolicies are not in force; see `keelson logs nodeproxy`";
        self.events.pod_warning(REASON, message);
        Err(Failure::because(REASON, message))
    }

    /// Creates the container in the runtime and starts it, with Created, Started or Failed events.
    async fn create_and_start(
        &self,
        container: &Container,
        sandbox: &Sandbox,
        attempt: u32,
        image_id: Option<String>,
    ) -> Result<Done, Failure> {
        let name = container.name.as_str();
        let (made, redaction) = self
            .create(container, sandbox, attempt, image_id)
            .await
            .inspect_err(|failure| {
                self.events
                    .warning(name, "Failed", &format!("Error: {}", failure.message));
            })?;
        self.events.normal(name, "Created", "Container created");
        let (job, created) = (self.clone(), made.clone());
        let gate = move || {
            job.apply_node_policies(&created)
                .and_then(|()| job.context.lease_gate.check(&job.pod))
        };
        match self
            .context
            .runtime
            .start_container(&made.id, redaction, Box::new(gate))
            .await
        {
            Ok(started) => {
                self.events.normal(name, "Started", "Container started");
                Ok(Done::Container(started))
            }
            Err(error) => {
                let message = error.to_string();
                self.events
                    .warning(name, "Failed", &format!("Error: {message}"));
                // The runtime records a failed start as an exit of this instance, so it counts as
                // an attempt.
                let ended = self
                    .context
                    .runtime
                    .container(&made.id)
                    .await
                    .ok()
                    .flatten();
                let mut failure = Failure::because("RunContainerError", message);
                failure.container = ended.map(Box::new);
                Err(failure)
            }
        }
    }

    /// Resolves a container's devices, environment and mounts, and creates it without starting it.
    /// The returned [`Redaction`] hides Secret values in later errors.
    async fn create(
        &self,
        container: &Container,
        sandbox: &Sandbox,
        attempt: u32,
        image_id: Option<String>,
    ) -> Result<(runtime::Container, Redaction), Failure> {
        let config_error =
            |message: String| Failure::because("CreateContainerConfigError", message);
        self.references.synced().await;
        if !spec::is_static(&self.pod) {
            // Otherwise a container that starts right after the agent would lack the variables with
            // the API server's address.
            self.context.services.synced().await;
        }
        let (given, mut extras) = self.devices_of(container).await.map_err(config_error)?;
        extras.image_id = image_id;
        // Few Jobs sync their results, and one that has succeeded does not run again after a power
        // cut.
        extras.syncs_at_exit = volumes::writes_persistent_data(&self.pod, container);
        let (job, described) = (self.clone(), container.clone());
        let describe = blocking(move || job.resolve_container(&described, attempt, given));
        let (spec, redaction) = self
            .warn_if_slow("FailedMount", describe)
            .await?
            .map_err(|error| config_error(error.0))?;
        let spec = ContainerSpec {
            processes_of: self.target_container_id(&container.name).await?,
            ..spec
        };
        let made = self
            .context
            .runtime
            .create_container(sandbox, &spec, extras)
            .await;
        let made = made.map_err(|error| match error {
            runtime::Error::RunAsNonRoot
            | runtime::Error::RunAsUserRoot
            | runtime::Error::RunAsNonNumericUser(_) => {
                let pod = spec::long_name(&self.pod);
                config_error(format!(
                    "{error} (pod: \"{pod}\", container: {})",
                    container.name
                ))
            }
            error => Failure::because("CreateContainerError", redaction.apply(&error.to_string())),
        })?;
        Ok((made, redaction))
    }

    /// Builds the runtime's spec of a container with its environment, mounts and devices resolved,
    /// and the redaction for its errors. Reads the pod's env files and prepares its subPaths.
    /// Blocks.
    fn resolve_container(
        &self,
        container: &Container,
        attempt: u32,
        given: Given,
    ) -> Result<(ContainerSpec, Redaction), ConfigError> {
        let environment = given.environment_under(self.environment(container, &self.pod_ips())?);
        // The runtime would reject it too, and quote the value.
        if let Some((name, _)) = environment.iter().find(|(_, value)| value.contains('\0')) {
            let advice = "pass binary data in a volume";
            return Err(ConfigError(format!(
                "the value of the environment variable {name} has a NUL byte: {advice}"
            )));
        }
        let redaction = self.redaction(container, &environment)?;
        let mut mounts = mounts::resolve(&self.directory, &self.pod, container, &environment)
            .map_err(|error| ConfigError(redaction.apply(&error.0)))?;
        sub_paths::pin(&self.directory, container, &mut mounts)
            .map_err(|error| ConfigError(format!("failed to prepare a subPath: {error}")))?;
        let mut devices = mounts::devices(&self.directory, &self.pod, container)?;
        given
            .add_files(&mut mounts, &mut devices)
            .map_err(ConfigError)?;
        Ok((
            ContainerSpec {
                devices,
                ..self.container_spec(container, attempt, environment, mounts)?
            },
            redaction,
        ))
    }

    /// Returns the values to hide in the container's errors: the pod's Secrets, and the executable
    /// and the subPaths if they are expanded from variables that may come from a Secret.
    fn redaction(
        &self,
        container: &Container,
        environment: &[(String, String)],
    ) -> Result<Redaction, ConfigError> {
        let mut redaction = self.references.redaction();
        let mut sources = container
            .env
            .iter()
            .flatten()
            .filter_map(|variable| variable.value_from.as_ref());
        let has_secrets = sources
            .any(|source| source.secret_key_ref.is_some() || source.file_key_ref.is_some())
            || container
                .env_from
                .iter()
                .flatten()
                .any(|source| source.secret_ref.is_some());
        if !has_secrets {
            return Ok(redaction);
        }
        let executable = container
            .command
            .iter()
            .chain(&container.args)
            .flatten()
            .take(1);
        let sub_paths = container
            .volume_mounts
            .iter()
            .flatten()
            .filter_map(|mount| mount.sub_path_expr.as_ref());
        let (values, mut budget) = (expansion::by_name(environment), Budget::for_process());
        for word in executable.chain(sub_paths) {
            let expanded = budget.expand(word, |name| values.get(name).copied())?;
            if expanded != *word {
                redaction.add_word(&expanded);
            }
        }
        Ok(redaction)
    }

    /// Returns the ID of the container whose PID namespace the ephemeral container `name` joins, or
    /// `None` without a `targetContainerName`. Fails if the target does not run.
    async fn target_container_id(&self, name: &str) -> Result<Option<String>, Failure> {
        let added = spec::ephemeral_containers(&self.pod)
            .iter()
            .find(|added| added.name == name);
        let Some(target) = added.and_then(|added| added.target_container_name.as_deref()) else {
            return Ok(None);
        };
        let filter = ContainerFilter {
            pod_uid: Some(spec::uid(&self.pod).to_owned()),
            ..ContainerFilter::default()
        };
        let all = self.context.runtime.containers(&filter).await?;
        let found = all
            .into_iter()
            .rfind(|instance| instance.name == target && instance.is_running());
        let missing = || {
            Failure::because(
                "CreateContainerConfigError",
                format!("unable to find target container {target}"),
            )
        };
        found.map(|instance| Some(instance.id)).ok_or_else(missing)
    }

    /// Resolves the container's environment variables, including those for Services.
    fn environment(
        &self,
        container: &Container,
        ips: &[IpAddr],
    ) -> Result<Vec<(String, String)>, ConfigError> {
        let links = spec::spec(&self.pod).enable_service_links.unwrap_or(true);
        let known = self.context.services.store();
        let all = known.values().map(|service| -> &Service { service });
        let services = services::variables(all, spec::namespace(&self.pod), links);
        variables::resolve(
            &self.pod,
            container,
            self,
            &self.surroundings(ips),
            services,
        )
    }

    /// Translates an API container into the runtime's spec, expanding `$(VAR)` in its command and
    /// arguments. The caller adds the devices.
    fn container_spec(
        &self,
        container: &Container,
        attempt: u32,
        mut environment: Vec<(String, String)>,
        mounts: Vec<runtime::Mount>,
    ) -> Result<ContainerSpec, ConfigError> {
        let node = &self.context.node;
        if !environment.iter().any(|(name, _)| name == "HOSTNAME") {
            let hostname = dns::hostname(&self.pod, &node.name, &node.dns.domain).0;
            environment.insert(0, ("HOSTNAME".to_owned(), hostname));
        }
        let (values, mut budget) = (expansion::by_name(&environment), Budget::for_process());
        let mut expand = |words: &Option<Vec<String>>| -> Result<Vec<String>, ConfigError> {
            words
                .iter()
                .flatten()
                .map(|word| budget.expand(word, |name| values.get(name).copied()))
                .collect()
        };
        let (command, args) = (expand(&container.command)?, expand(&container.args)?);
        let defaults = security::Defaults {
            seccomp_profiles: &node.root_dir.join("seccomp"),
            seccomp: node.seccomp_default,
            apparmor: security::can_load_apparmor_profiles(),
        };
        let asked = container.image.as_deref().unwrap_or_default();
        let fallback =
            container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        Ok(ContainerSpec {
            name: container.name.clone(),
            attempt,
            image: reference::familiar(asked),
            command,
            args,
            working_dir: container
                .working_dir
                .clone()
                .filter(|directory| !directory.is_empty()),
            mounts,
            devices: Vec::new(),
            security: security::merged(&self.pod, container, defaults),
            resources: self.container_limits(container),
            oom_score_adj: cgroups::oom_score_adj(&self.pod, container, node.memory_capacity),
            tty: container.tty.unwrap_or(false),
            stdin: container.stdin.unwrap_or(false),
            stdin_once: container.stdin_once.unwrap_or(false),
            termination_message_path: Some(
                container
                    .termination_message_path
                    .clone()
                    .unwrap_or_else(|| "/dev/termination-log".to_owned()),
            )
            .filter(|path| !path.is_empty()),
            termination_message_policy: if fallback {
                TerminationMessagePolicy::FallbackToLogsOnError
            } else {
                TerminationMessagePolicy::File
            },
            stop_signal: container
                .lifecycle
                .as_ref()
                .and_then(|lifecycle| lifecycle.stop_signal.clone()),
            spec_hash: spec_hash(&container.name, asked),
            annotations: BTreeMap::new(),
            env: environment,
            processes_of: None,
        })
    }

    /// Runs the container's postStart hook, if it has one, without a timeout.
    pub(super) async fn post_start(&self, name: &str, id: &str) -> Result<Done, Failure> {
        let container = self.container(name)?;
        let hook = |lifecycle: &Lifecycle| lifecycle.post_start.clone();
        let Some(handler) = container.lifecycle.as_ref().and_then(hook) else {
            return Ok(Done::Nothing);
        };
        let ip = self.pod_ips().first().copied();
        let result = hooks::run(
            &self.context.runtime,
            &handler,
            &container,
            id,
            ip,
            Duration::MAX,
        )
        .await;
        result.map(|()| Done::Nothing).map_err(|reason| {
            let reason = self.references.redaction().apply(&reason);
            tracing::warn!(container = name, id, reason, "postStart hook failed");
            self.events
                .warning(name, "FailedPostStartHook", "PostStartHook failed");
            Failure::because(
                "PostStartHookError",
                format!("PostStartHook failed: {reason}"),
            )
        })
    }

    /// Stops a container gracefully: waits for Service traffic to drain, runs the preStop hook,
    /// sends the stop signal, and kills it at `deadline`.
    pub(super) async fn stop_container(
        &self,
        name: &str,
        id: &str,
        deadline: Timestamp,
        message: &str,
    ) -> Result<Done, Failure> {
        let left =
            || Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default();
        let container = self.container(name)?;
        if !self.hook_tried {
            self.await_end_of_traffic(name, left()).await;
            self.events.normal(name, "Killing", message);
        }
        let mut grace = left();
        let hook = container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.pre_stop.clone());
        if let Some(handler) = hook.filter(|_| !self.hook_tried && !grace.is_zero()) {
            let ip = self.pod_ips().first().copied();
            let run = hooks::run(&self.context.runtime, &handler, &container, id, ip, grace);
            match tokio::time::timeout(grace, run).await {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => {
                    let reason = self.references.redaction().apply(&reason);
                    tracing::warn!(container = name, id, reason, "preStop hook failed");
                    self.events
                        .warning(name, "FailedPreStopHook", "PreStopHook failed");
                }
                Err(_) => tracing::warn!(
                    container = name,
                    id,
                    "preStop hook did not end within the grace period"
                ),
            }
            grace = left().max(MIN_GRACE);
        }
        match self.context.runtime.stop_container(id, grace).await {
            Ok(container) => Ok(Done::Container(container)),
            Err(error) if error.is_not_found() => Ok(Done::NoContainer(id.to_owned())),
            Err(error) => Err(self.report_kill_failure(error)),
        }
    }

    pub(super) async fn remove_container(&self, id: &str) -> Result<Done, Failure> {
        match self.context.runtime.remove_container(id).await {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(Done::NoContainer(id.to_owned())),
        }
    }
}
