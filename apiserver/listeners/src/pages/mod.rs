//! The paths that are no resources: health, version, metrics, discovery and schemas.

pub(crate) mod discovery;
mod health;
mod openapi;
pub(crate) mod openid;

use std::sync::Arc;

use apiserver_registry::Derived;
use apiserver_schema::openapi::Documents;
use discovery::Discovery;
use keelson_objects::status::StatusError;
use keelson_process::Process;
use keelson_process::metrics::CONTENT_TYPE;

use super::gate::Gate;
use super::table::Page;
use crate::messages::message;
use crate::messages::message::{Build, Head, Response, not_found};
use crate::table::{OPENID_CONFIGURATION, OPENID_KEYS};

const EXPIRY_INTERVAL: std::time::Duration = std::time::Duration::from_secs(300);

pub(super) struct Pages {
    gate: Arc<Gate>,
    discovery: Derived<Discovery>,
    documents: Derived<Documents>,
    process: Process,
    version: bytes::Bytes,
}

impl Pages {
    pub fn new(gate: Arc<Gate>, process: Process) -> Pages {
        let settings = &gate.pipeline.settings;
        let address_of_server =
            std::net::SocketAddr::new(settings.advertise_address, settings.secure_port).to_string();
        let discovery = Derived::new(move |kinds, _| Discovery::new(kinds, &address_of_server));
        let git_version = keelson_process::version::of_kubernetes();
        let version = version_document(&git_version);
        let documents =
            Derived::new(move |kinds, last| openapi::documents(kinds, &git_version, last));
        Pages {
            gate,
            discovery,
            documents,
            process,
            version,
        }
    }

    /// Drops the documents of kinds that have gone, also when nobody asks for new ones. Runs until
    /// it is dropped.
    pub async fn expire_regularly(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            self.discovery.drop_outdated(&self.gate.pipeline.registry);
            self.documents.drop_outdated(&self.gate.pipeline.registry);
        }
    }

    pub async fn respond(&self, page: Page, head: &Head) -> Result<Response, StatusError> {
        let pipeline = &self.gate.pipeline;
        let found = match page {
            Page::Paths => Some(self.paths()?),
            Page::Version => Some(
                message::ok()
                    .content_type("application/json")
                    .bytes(self.version.clone()),
            ),
            Page::Metrics => Some(self.metrics().await?),
            Page::Indicators => Some(
                message::ok()
                    .content_type(CONTENT_TYPE)
                    .bytes(self.process.health.indicators()),
            ),
            Page::Health => health::respond(head, &self.process.health),
            Page::OpenId => openid::respond(head.path().trim_end_matches('/'), pipeline),
            Page::Discovery => {
                pipeline.kinds_settled().await;
                self.discovery.of(&pipeline.registry).respond(head)
            }
            Page::OpenApi => {
                pipeline.kinds_settled().await;
                openapi::respond(head, &self.documents.of(&pipeline.registry)).await
            }
        };
        Ok(found.unwrap_or_else(not_found))
    }

    async fn metrics(&self) -> Result<Response, StatusError> {
        crate::monitoring::stored::measure_size(&self.gate.pipeline.store).await;
        let mut text = String::new();
        prometheus_client::encoding::text::encode_registry(&mut text, &self.gate.metrics)
            .map_err(StatusError::internal)?;
        // The process's own come last, since they end the page.
        text.push_str(&self.process.metrics.text());
        Ok(message::ok().content_type(CONTENT_TYPE).bytes(text))
    }

    fn paths(&self) -> Result<Response, StatusError> {
        let mut paths: Vec<String> = [
            "/api",
            "/apis",
            "/healthz",
            "/livez",
            "/metrics",
            "/openapi/v2",
            "/openapi/v3",
            "/readyz",
            "/version",
        ]
        .iter()
        .chain(&["/metrics/slis", OPENID_CONFIGURATION, OPENID_KEYS])
        .map(|path| (*path).to_owned())
        .collect();
        for kind in self.gate.pipeline.registry.present().iter() {
            let root = if kind.group.is_empty() {
                "/api"
            } else {
                "/apis"
            };
            paths.push(format!("{root}/{}", kind.api_version()));
        }
        paths.sort();
        paths.dedup();
        message::json(&serde_json::json!({ "paths": paths }))
    }
}

fn version_document(git_version: &str) -> bytes::Bytes {
    let minor = keelson_process::version::kubernetes_minor!();
    let document = serde_json::json!({
        "major": "1",
        "minor": minor.to_string(),
        "emulationMajor": "1",
        "emulationMinor": minor.to_string(),
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": (minor - 1).to_string(),
        "gitVersion": git_version,
        "gitCommit": keelson_process::version::commit().unwrap_or_default(),
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    });
    serde_json::to_vec_pretty(&document)
        .expect("a JSON value always serializes")
        .into()
}
