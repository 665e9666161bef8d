//! Has an image on the node, as the container's pull policy asks, and says so in the pod's events.

use std::time::Instant;

use k8s_openapi::api::core::v1::{Container, Secret};
use nodeagent_images::registries::pull_secrets;
use nodeagent_images::registries::reference::Reference;
use nodeagent_images::{full_image_name, is_pushed_image, pushed_image_name};
use nodeagent_resources::events::{PodEvents, Reason};
use nodeagent_runtime::{Error, Image, Runtime};

use crate::pushed::Holder;

/// Why there is no image for a container.
#[derive(Debug)]
pub struct Failure {
    /// The container's `waiting` state.
    pub reason: Reason,
    /// False where trying again cannot help.
    pub retry: bool,
}

/// Looks the image up, pulls it if the policy says so. `secrets` are the pod's pull secrets that
/// exist. An image that was pushed to `namespace` goes before any other of its name.
pub(crate) async fn ensure(
    namespace: &str,
    holder: Option<&Holder>,
    runtime: &Runtime,
    events: &PodEvents,
    container: &Container,
    secrets: &[std::sync::Arc<Secret>],
) -> Result<Image, Failure> {
    let asked = container.image.as_deref().unwrap_or_default();
    let reference = match Reference::parse(asked) {
        Ok(reference) => reference,
        Err(error) => {
            let message = format!(
                "Failed to apply default image tag \"{asked}\": couldn't parse image name \"{asked}\": {error}"
            );
            events.warning(&container.name, "InspectFailed", &message);
            events.warning(&container.name, "Failed", "Error: InvalidImageName");
            return Err(Failure {
                reason: Reason::new("InvalidImageName", message),
                retry: false,
            });
        }
    };
    let policy = container
        .image_pull_policy
        .as_deref()
        .unwrap_or(default_policy(&reference));
    let name = reference.to_string();
    if is_pushed_image(&name) {
        let message = format!(
            "\"{asked}\" is the ID of a pushed image: use the name under which it was pushed"
        );
        return Err(pull_failure(events, container, message));
    }
    // A name that is not known to be pushed costs a request only where the node's own images do not
    // serve.
    let whole_name = full_image_name(&name).unwrap_or_default();
    let pushed = holder.map(|holder| Pushed {
        holder,
        namespace,
        name: &whole_name,
        policy,
        runtime,
        events,
        container,
    });
    if let Some(pushed) = pushed
        .as_ref()
        .filter(|pushed| pushed.last_known().is_some())
        && let Some(image) = Box::pin(pushed.ensure()).await?
    {
        return Ok(image);
    }
    let mut credentials =
        pull_secrets::for_image(&reference, secrets.iter().map(std::sync::Arc::as_ref));
    credentials.extend(runtime.own_credentials(&reference.repository()).await);
    if policy != "Always" {
        let known = runtime.image(&name).await.map_err(|error| {
            let message = format!("Failed to inspect image \"{asked}\": {error}");
            events.warning(&container.name, "InspectFailed", &message);
            events.warning(&container.name, "Failed", "Error: ImageInspectError");
            Failure {
                reason: Reason::new("ImageInspectError", message),
                retry: true,
            }
        })?;
        let may_use = known.is_none() || runtime.may_use_image(&name, &credentials).await;
        if !may_use && policy == "Never" {
            let message = format!(
                "Container image \"{asked}\" is present with pull policy of Never but does not have the proper credentials to access the image"
            );
            events.warning(&container.name, "ErrImageNeverPull", &message);
            events.warning(&container.name, "Failed", "Error: ErrImageNeverPull");
            return Err(Failure {
                reason: Reason::new("ErrImageNeverPull", message),
                retry: true,
            });
        }
        if let Some(image) = known.filter(|_| may_use) {
            report_present(events, container);
            return Ok(image);
        }
    }
    if let Some(pushed) = &pushed
        && let Some(image) = Box::pin(pushed.ensure()).await?
    {
        return Ok(image);
    }
    if policy == "Never" {
        let state = if runtime.damage().has_image(&name) {
            "is damaged on the node's disk"
        } else {
            "is not present"
        };
        let message = format!("Container image \"{asked}\" {state} with pull policy of Never");
        events.warning(&container.name, "ErrImageNeverPull", &message);
        events.warning(&container.name, "Failed", "Error: ErrImageNeverPull");
        return Err(Failure {
            reason: Reason::new("ErrImageNeverPull", message),
            retry: true,
        });
    }
    pull(
        events,
        container,
        Box::pin(runtime.pull_image(&name, &credentials)),
    )
    .await
}

/// A container's image, in case that it is a pushed one.
struct Pushed<'a> {
    holder: &'a Holder,
    namespace: &'a str,
    name: &'a str,
    policy: &'a str,
    runtime: &'a Runtime,
    events: &'a PodEvents,
    container: &'a Container,
}

impl Pushed<'_> {
    fn last_known(&self) -> Option<keelson_pushed_images::Image> {
        self.holder.names.last_known(self.namespace, self.name)
    }

    /// Returns `None` if the name was not pushed. Each policy gets the newest push, and `Always`
    /// insists on that.
    async fn ensure(&self) -> Result<Option<Image>, Failure> {
        let Pushed {
            holder,
            runtime,
            events,
            container,
            ..
        } = *self;
        let image = match (
            holder.names.resolve(self.namespace, self.name).await,
            self.last_known(),
        ) {
            (Err(error), Some(_)) if self.policy == "Always" => {
                return Err(pull_failure(
                    events,
                    container,
                    format!("cannot ask the API server for the newest push: {error}"),
                ));
            }
            (Ok(image), _) | (Err(_), image) => image,
        };
        let Some(image) = image else { return Ok(None) };
        if let Ok(Some(present)) = runtime.image(&pushed_image_name(&image.content)).await {
            report_present(events, container);
            return Ok(Some(present));
        }
        pull(
            events,
            container,
            runtime.pull_pushed(&holder.peers, &image),
        )
        .await
        .map(Some)
    }
}

fn report_present(events: &PodEvents, container: &Container) {
    let asked = container.image.as_deref().unwrap_or_default();
    let message = format!(
        "Container image \"{asked}\" already present on machine and can be accessed by the pod"
    );
    events.normal(&container.name, "Pulled", &message);
}

async fn pull(
    events: &PodEvents,
    container: &Container,
    pulling: impl Future<Output = Result<Image, Error>>,
) -> Result<Image, Failure> {
    let asked = container.image.as_deref().unwrap_or_default();
    events.normal(
        &container.name,
        "Pulling",
        &format!("Pulling image \"{asked}\""),
    );
    let begun = Instant::now();
    match pulling.await {
        Ok(image) => {
            let took = seconds(begun.elapsed());
            let message = format!(
                "Successfully pulled image \"{asked}\" in {took} ({took} including waiting). Image size: {} bytes.",
                image.size
            );
            events.normal(&container.name, "Pulled", &message);
            Ok(image)
        }
        Err(error) => Err(pull_failure(events, container, error.to_string())),
    }
}

fn pull_failure(events: &PodEvents, container: &Container, why: String) -> Failure {
    let asked = container.image.as_deref().unwrap_or_default();
    events.warning(
        &container.name,
        "Failed",
        &format!("Failed to pull image \"{asked}\": {why}"),
    );
    // An unreachable registry is no case of its own: containerd's CRI tells it no apart either.
    events.warning(&container.name, "Failed", "Error: ErrImagePull");
    Failure {
        reason: Reason::new("ErrImagePull", why),
        retry: true,
    }
}

/// The API server defaults the policy; this is for pods from files.
fn default_policy(reference: &Reference) -> &'static str {
    let latest = reference.tag.as_deref() == Some("latest") && reference.digest.is_none();
    if latest { "Always" } else { "IfNotPresent" }
}

/// A duration in Go's notation with milliseconds: `812ms`, `3.25s`, `1m2.5s`.
fn seconds(duration: std::time::Duration) -> String {
    let millis = duration.as_millis();
    if millis < 1000 {
        return format!("{millis}ms");
    }
    let trimmed = |millis: u128| {
        let text = format!("{}.{:03}", millis / 1000, millis % 1000);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match millis / 60_000 {
        0 => format!("{}s", trimmed(millis)),
        minutes => format!("{minutes}m{}s", trimmed(millis % 60_000)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn durations_read_as_go_writes_them() {
        let table = [
            (0, "0ms"),
            (812, "812ms"),
            (1000, "1s"),
            (3250, "3.25s"),
            (62_500, "1m2.5s"),
            (120_000, "2m0s"),
        ];
        for (millis, want) in table {
            assert_eq!(seconds(Duration::from_millis(millis)), want);
        }
    }
}
