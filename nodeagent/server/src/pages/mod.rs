//! What upstream's agents tell by HTTP: health, pods, metrics, summaries, and the node's log files.
//!
//! Metrics servers ask for it directly, people through the API server's `nodes/NAME/proxy`.
//! Containers' streams are not here: the API server has them by gRPC.

mod cadvisor;
mod disks;
mod family;
mod files;
mod findings;
mod groups;
mod permission;
mod sample;
mod summary;
mod texts;
mod traces;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use disks::{Disks, Gauge};
use http::request::Parts;
use http::{Method, Response, StatusCode, header};
use http_body_util::Full;
use keelson_process::BoxError;
use keelson_process::identity::Identity;
use keelson_volumes::outdated;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_volume_manager::retired;
use permission::Authorizer;
use sample::Sample;
use serde_json::json;
use tonic::body::Body;

use crate::usage::Meter;

const PLAIN: &str = "text/plain; charset=utf-8";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const JSON: &str = "application/json";

pub struct Pages {
    context: Context,
    directory: Directory,
    authorizer: Authorizer,
    meter: Arc<Meter>,
    gauge: Gauge<Disks>,
    directories: Gauge<HashMap<String, u64>>,
    /// Where the machine's logs lie.
    logs: PathBuf,
    traces: Option<PathBuf>,
}

impl Pages {
    pub fn new(
        context: Context,
        directory: Directory,
        meter: Arc<Meter>,
        traces: Option<PathBuf>,
    ) -> Pages {
        let logs = context.runtime.log_root();
        Pages {
            authorizer: Authorizer::new(context.clone()),
            context,
            directory,
            meter,
            gauge: Gauge::default(),
            directories: Gauge::default(),
            logs,
            traces,
        }
    }

    pub async fn respond(&self, peer: Option<&Identity>, request: &Parts) -> Response<Body> {
        let path = request.uri.path();
        if let Err(rejection) = self
            .authorizer
            .permit(peer, &request.method, path, &request.headers)
            .await
        {
            return rejection;
        }
        if let Some(id) = path
            .strip_prefix(outdated::KEEP_PATH)
            .filter(|_| request.method == Method::POST)
        {
            return match retired::keep(&self.context, id).await {
                Ok(()) => text(StatusCode::OK, PLAIN, "ok"),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, error.to_string()),
            };
        }
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return text(
                StatusCode::METHOD_NOT_ALLOWED,
                PLAIN,
                "405 method not allowed\n",
            );
        }
        if let Some(rest) = path.strip_prefix("/logs") {
            return files::respond(&self.logs, rest).await;
        }
        match self.page(path.trim_end_matches('/')).await {
            Ok(Some((kind, page))) => text(StatusCode::OK, kind, page),
            Ok(None) => text(StatusCode::NOT_FOUND, PLAIN, "404 page not found\n"),
            Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, PLAIN, error.to_string()),
        }
    }

    /// With its content type.
    async fn page(&self, path: &str) -> Result<Option<(&'static str, String)>, BoxError> {
        let context = &self.context;
        let sample = || Sample::take(context, self.directory.all());
        let disks = || {
            self.gauge
                .read(disks::measure(context.clone(), self.directory.all()))
        };
        Ok(Some(match path {
            "/healthz" | "/healthz/ping" | "/healthz/log" | "/healthz/syncloop" => {
                (PLAIN, "ok".to_owned())
            }
            keelson_questions::findings::AGENT_PATH => (JSON, findings::page(context)?),
            "/pods" | "/runningpods" => (JSON, self.pods()?),
            "/configz" => (
                JSON,
                json!({"kubeletconfig": context.node.configuration}).to_string(),
            ),
            "/metrics" => {
                let disks = disks().await;
                (
                    METRICS,
                    texts::kubelet(&sample().await?, &disks)
                        + context.process.metrics.text().as_str(),
                )
            }
            "/metrics/slis" => (METRICS, context.process.health.indicators()),
            "/metrics/probes" => (METRICS, texts::probes(&context.probes)),
            "/metrics/resource" => (METRICS, texts::resource(&sample().await?)),
            "/metrics/cadvisor" => {
                let (context, sample, pods) =
                    (context.clone(), sample().await?, self.directory.all());
                let page = move || {
                    groups::read(&context, &sample, &pods)
                        .map(|groups| cadvisor::of(&sample, &groups))
                };
                (METRICS, keelson_process::spawn_blocking(page).await??)
            }
            "/stats/volumes" => (
                JSON,
                json!(
                    self.directories
                        .read(disks::measure_directories(context.clone()))
                        .await
                )
                .to_string(),
            ),
            "/stats/retired-copies" => (
                JSON,
                serde_json::to_string(&retired::list_with_leftovers(context).await?)?,
            ),
            outdated::AGENT_PATH => (
                JSON,
                serde_json::to_string(&retired::list_held(context).await?)?,
            ),
            "/stats/summary" => {
                let (disks, rates) = (disks().await, self.meter.measure(context).await?);
                (
                    JSON,
                    summary::of(&sample().await?, &rates, &disks).to_string(),
                )
            }
            _ => match path.strip_prefix("/traces/") {
                Some(trace) => (
                    JSON,
                    traces::page(self.traces.clone(), trace.to_owned()).await?,
                ),
                None => return Ok(None),
            },
        }))
    }

    /// It writes text, because a `Value` would need a second encoder for all that a pod has.
    fn pods(&self) -> serde_json::Result<String> {
        let items = serde_json::to_string(&self.directory.all())?;
        Ok(format!(
            r#"{{"kind":"PodList","apiVersion":"v1","metadata":{{}},"items":{items}}}"#
        ))
    }
}

fn text(code: StatusCode, kind: &'static str, body: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = code;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
    response
}
