//! A device plugin's time on the node: its registration, and its lists of devices until it goes.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use keelson_objects::names;
use keelson_process::Shutdown;
use tonic::Status;

use super::Devices;
use super::inventory::Plugin;
use super::messages::RegisterRequest;
use crate::plugins::client::{CallError, Responses, call};
use crate::plugins::server::{Handler, decode};

pub const FOLDER: &str = "device-plugins";
const VERSION: &str = "v1beta1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY: Duration = Duration::from_millis(250);

/// A registered plugin. Its resource has no plugin once this is dropped, unless another has
/// registered for it.
pub struct Connection {
    devices: Arc<Devices>,
    resource: String,
    plugin: Plugin,
}

impl Devices {
    /// The Registration service at `device-plugins/kubelet.sock`.
    pub(super) fn registration_service(self: &Arc<Self>, shutdown: Shutdown) -> Handler {
        let devices = self.clone();
        Arc::new(move |method, request| {
            let (devices, shutdown) = (devices.clone(), shutdown.clone());
            Box::pin(async move {
                if method != "/v1beta1.Registration/Register" {
                    return Err(Status::unimplemented(format!("unknown method {method}")));
                }
                let request: RegisterRequest = decode(request)?;
                let connection = devices.register(&request).await.map_err(|error| {
                    tracing::warn!(
                        resource = request.resource_name,
                        error,
                        "cannot register a device plugin"
                    );
                    Status::unknown(error)
                })?;
                let following = async move {
                    keelson_process::supervised!("device-plugin", connection.follow()).await
                };
                keelson_process::spawn(async move {
                    shutdown.token().run_until_cancelled(following).await
                });
                Ok(Vec::new())
            })
        })
    }

    async fn register(self: &Arc<Self>, request: &RegisterRequest) -> Result<Connection, String> {
        let endpoint = Path::new(request.endpoint.trim_start_matches('/'));
        if endpoint
            .components()
            .any(|part| part == Component::ParentDir)
        {
            return Err(format!(
                "the endpoint {:?} is not in the directory of device plugins",
                request.endpoint
            ));
        }
        let socket = self.root.join(FOLDER).join(endpoint);
        self.connect(
            &request.resource_name,
            std::slice::from_ref(&request.version),
            socket,
        )
        .await
    }

    /// Errors are upstream's texts.
    pub(super) async fn connect(
        self: &Arc<Self>,
        resource: &str,
        versions: &[String],
        socket: PathBuf,
    ) -> Result<Connection, String> {
        if !versions.iter().any(|version| version == VERSION) {
            let versions = versions.join(", ");
            return Err(format!(
                "requested API version {versions:?} is not supported by kubelet. Supported version is [{VERSION:?}]"
            ));
        }
        if !is_extended_resource(resource) {
            return Err(format!("the ResourceName {resource:?} is invalid"));
        }
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let options = loop {
            match call(
                &socket,
                "/v1beta1.DevicePlugin/GetDevicePluginOptions",
                &(),
                CONNECT_TIMEOUT,
            )
            .await
            {
                Ok(options) => break options,
                // Some plugins register while their server is still starting.
                Err(error)
                    if error.code == tonic::Code::Unavailable && Instant::now() < deadline => {}
                Err(error) => return Err(format!("failed to get device plugin options: {error}")),
            }
            tokio::time::sleep(CONNECT_RETRY).await;
        };
        let plugin = Plugin {
            registration: self.next_registration(),
            socket,
            options,
        };
        let mut outcome = Ok(());
        self.change_inventory(|inventory| {
            outcome = inventory.register(resource, plugin.clone());
            outcome.is_ok()
        });
        outcome?;
        tracing::info!(resource, "a device plugin has registered");
        Ok(Connection {
            devices: self.clone(),
            resource: resource.to_owned(),
            plugin,
        })
    }
}

impl Connection {
    /// Returns false when the plugin has gone, and true when another has replaced it.
    pub async fn follow(&self) -> bool {
        let mut inventory = self.devices.inventory.subscribe();
        let replaced = async {
            let _ = inventory
                .wait_for(|inventory| {
                    !inventory.is_current(&self.resource, self.plugin.registration)
                })
                .await;
        };
        tokio::select! {
            () = replaced => true,
            outcome = self.list_and_watch() => {
                let error = outcome.err().map(|error| error.to_string());
                tracing::warn!(resource = self.resource, error, "a device plugin has gone; its devices are not allocatable");
                false
            }
        }
    }

    async fn list_and_watch(&self) -> Result<(), CallError> {
        let mut lists =
            Responses::of(&self.plugin.socket, "/v1beta1.DevicePlugin/ListAndWatch").await?;
        while let Some(list) = lists.next().await? {
            self.devices.change_inventory(|inventory| {
                inventory.list(&self.resource, self.plugin.registration, list)
            });
        }
        Ok(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let (resource, registration) = (&self.resource, self.plugin.registration);
        self.devices.change_inventory(|inventory| {
            inventory.disconnect(resource, registration, Instant::now())
        });
    }
}

fn is_extended_resource(name: &str) -> bool {
    let is_native = !name.contains('/') || name.contains("kubernetes.io/");
    !is_native
        && !name.starts_with("requests.")
        && names::qualified_name(&format!("requests.{name}")).is_empty()
}
