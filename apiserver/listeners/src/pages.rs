//! The paths that are no resources: health, version, metrics, discovery and schemas.

use std::sync::Arc;

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, header},
};
use keelson_objects::{openapi::Documents, status::StatusError};
use keelson_process::{Process, metrics::CONTENT_TYPE};

use super::{discovery::Discovery, gate::Gate, health, openapi, openid};
use crate::registry::Derived;

/// The version of the API that is served.
const KUBERNETES: &str = "v1.36.0";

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
        let address_of_server = std::net::SocketAddr::new(settings.advertise_address, settings.secure_port).to_string();
        let discovery = Derived::new(move |kinds, _| Discovery::new(kinds, &address_of_server));
        let git_version = format!("{KUBERNETES}+keelson-{}", process.version);
        let version = version_document(&git_version);
        let documents = Derived::new(move |kinds, last| openapi::documents(kinds, &git_version, last));
        Pages { gate, discovery, documents, process, version }
    }

    pub async fn respond(&self, http: &HttpRequest) -> Result<HttpResponse, StatusError> {
        if !matches!(http.method(), &Method::GET | &Method::HEAD) {
            return Err(StatusError::method_not_allowed());
        }
        let pipeline = &self.gate.pipeline;
        Ok(match http.path().trim_end_matches('/') {
            "" => self.paths(),
            "/version" => HttpResponse::Ok().content_type("application/json").body(self.version.clone()),
            "/metrics" => self.metrics().await?,
            "/metrics/slis" => HttpResponse::Ok().content_type(CONTENT_TYPE).body(self.process.health.indicators()),
            _ if let Some(response) = health::respond(http, &self.process.health) => response,
            path if let Some(response) = openid::respond(path, pipeline) => response,
            _ => {
                pipeline.kinds_settled().await;
                match self.discovery.of(&pipeline.registry).respond(http) {
                    Some(response) => response,
                    None => {
                        openapi::respond(http, &self.documents.of(&pipeline.registry)).await.unwrap_or_else(not_found)
                    }
                }
            }
        })
    }

    async fn metrics(&self) -> Result<HttpResponse, StatusError> {
        crate::monitoring::stored::measure_size(&self.gate.pipeline.store).await;
        let mut text = String::new();
        prometheus_client::encoding::text::encode_registry(&mut text, &self.gate.metrics)
            .map_err(StatusError::internal)?;
        // The process's own come last, since they end the page.
        text.push_str(&self.process.metrics.text());
        Ok(HttpResponse::Ok().content_type(CONTENT_TYPE).body(text))
    }

    fn paths(&self) -> HttpResponse {
        let mut paths: Vec<String> =
            ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/readyz", "/version"]
                .iter()
                .chain(&["/metrics/slis", openid::CONFIGURATION, openid::KEYS])
                .map(|path| (*path).to_owned())
                .collect();
        for kind in self.gate.pipeline.registry.present().iter() {
            let root = if kind.group.is_empty() { "/api" } else { "/apis" };
            paths.push(format!("{root}/{}", kind.api_version()));
        }
        paths.sort();
        paths.dedup();
        HttpResponse::Ok().json(serde_json::json!({ "paths": paths }))
    }
}

pub(super) fn not_found() -> HttpResponse {
    HttpResponse::NotFound()
        .insert_header((header::CONTENT_TYPE, "text/plain; charset=utf-8"))
        .body("404 page not found\n")
}

fn version_document(git_version: &str) -> bytes::Bytes {
    let document = serde_json::json!({
        "major": "1",
        "minor": "36",
        "emulationMajor": "1",
        "emulationMinor": "36",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "35",
        "gitVersion": git_version,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }),
    });
    serde_json::to_vec_pretty(&document).expect("a JSON value always serializes").into()
}
