//! Tells which pushed image a pod means. The catalog is also kept on the disk, so that an agent
//! which starts without an API server does not ask a registry for a name that was pushed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use keelson_client::Client;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_files::Durable;
use keelson_process::{BoxError, Shutdown};
use keelson_pushed_images::catalog::{KEY, NAME, NAMESPACE};
use keelson_pushed_images::{Catalog, Image};
use parking_lot::Mutex;
use tokio::time::timeout;

const API_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Names {
    client: Client,
    informer: Informer<ConfigMap>,
    file: PathBuf,
    known: Mutex<Arc<Catalog>>,
}

impl Names {
    pub fn start(client: &Client, root: &Path, shutdown: &Shutdown) -> Names {
        let file = root.join("pushed-images.json");
        let saved = keelson_files::read(&file)
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok());
        let options = InformerOptions::default()
            .namespace(NAMESPACE)
            .fields(format!("metadata.name={NAME}"));
        let informer = Informer::start(client, options, shutdown);
        Names {
            client: client.clone(),
            informer,
            file,
            known: Mutex::new(Arc::new(saved.unwrap_or_default())),
        }
    }

    /// Follows the catalog until the shutdown.
    pub async fn follow(&self) {
        let mut changes = self.informer.subscribe();
        let mut is_running = self.informer.synced().await;
        while is_running {
            if let Err(error) = self.update().await {
                tracing::warn!(%error, "cannot keep the list of pushed images");
            }
            is_running = changes.batch().await.is_some();
        }
    }

    async fn update(&self) -> Result<(), BoxError> {
        let catalog = Arc::new(
            self.informer
                .get(NAMESPACE, NAME)
                .as_deref()
                .map(parse)
                .transpose()?
                .unwrap_or_default(),
        );
        let (before, file) = (
            std::mem::replace(&mut *self.known.lock(), catalog.clone()),
            self.file.clone(),
        );
        if before != catalog {
            keelson_process::spawn_blocking(move || {
                Durable.write(&file, catalog.to_json().as_bytes(), 0o600)
            })
            .await??;
        }
        Ok(())
    }

    /// Resolves a name without a request, by a catalog that may be a moment old.
    pub fn last_known(&self, namespace: &str, name: &str) -> Option<Image> {
        self.known.lock().resolve(namespace, name).cloned()
    }

    /// Asks the API server what a name stands for now.
    pub async fn resolve(&self, namespace: &str, name: &str) -> Result<Option<Image>, BoxError> {
        let catalog = self.current().await?.unwrap_or_default();
        let found = catalog.resolve(namespace, name);
        let Some(own) = found.filter(|image| !image.content.scope.is_cluster()) else {
            return Ok(found.cloned());
        };
        // The images of a deleted namespace stay in the catalog for a moment, and another may have
        // its name by then.
        let uid = timeout(API_TIMEOUT, self.client.all::<Namespace>().get(namespace))
            .await??
            .metadata
            .uid;
        Ok(if uid.as_deref() == Some(own.content.scope.as_str()) {
            found
        } else {
            catalog.resolve("", name)
        }
        .cloned())
    }

    pub(super) async fn current(&self) -> Result<Option<Catalog>, BoxError> {
        if self.client.is_offline() {
            return Err("the node is offline".into());
        }
        let found = timeout(
            API_TIMEOUT,
            self.client.namespaced::<ConfigMap>(NAMESPACE).find(NAME),
        )
        .await??;
        Ok(found.as_ref().map(parse).transpose()?)
    }
}

fn parse(object: &ConfigMap) -> Result<Catalog, String> {
    Catalog::parse(
        object
            .data
            .as_ref()
            .and_then(|data| data.get(KEY))
            .map_or("", String::as_str),
    )
}
