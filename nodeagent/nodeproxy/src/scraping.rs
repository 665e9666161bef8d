//! The ports at which Prometheus reads this process's metrics as kube-proxy's and as CoreDNS's.
//!
//! Both speak plain HTTP, as those do, but only to a token that may get `/metrics`. The ports that
//! are open stand in an annotation of the Node, from which the API server lists them.

use std::collections::HashMap;
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Patch, annotation};
use keelson_objects::keys::METRICS_PORTS;
use keelson_process::scraping::{self, Rejection, Target};
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::context::Context;
use crate::options::Part;

const DNS: &str = "kube-dns";
/// How long the API server's permission holds, and how many are kept.
const PERMITTED_FOR: Duration = Duration::from_secs(60);
const PERMISSIONS: usize = 64;
const RETRY: Duration = Duration::from_secs(5);

/// Runs until the process stops.
pub(crate) async fn run(context: Context) {
    let (ports, mut open) = (&context.options.metrics_ports, Vec::new());
    let wanted = [
        (Part::Services, "kube-proxy", ports.metrics_port),
        (Part::Dns, DNS, ports.dns_metrics_port),
    ];
    // What replaces a part has its own endpoints in that Service, and may need the port.
    let wanted = wanted
        .into_iter()
        .filter(|(part, _, port)| *port != 0 && !context.options.disable.contains(part));
    for (_, service, port) in wanted {
        match TcpListener::bind((context.node_ip, port)).await {
            Ok(listener) => open.push((
                listener,
                port,
                Page {
                    context: &context,
                    service,
                    permitted: Mutex::default(),
                },
            )),
            Err(error) => tracing::warn!(%error, service, port, "cannot serve these metrics"),
        }
    }
    let listed: Vec<String> = open
        .iter()
        .map(|(_, port, page)| format!("{}={port}", page.service))
        .collect();
    let serving = futures::future::join_all(
        open.iter()
            .map(|(listener, _, page)| scraping::serve(listener, None, page)),
    );
    let announcing = announce(
        &context,
        Some(listed.join(",")).filter(|listed| !listed.is_empty()),
    );
    tokio::select! {
        _ = futures::future::join(serving, announcing) => {}
        () = context.process.shutdown.begun() => {}
    }
}

/// Keeps the annotation as it is wanted, also on a Node that is registered later, or again.
async fn announce(context: &Context, wanted: Option<String>) {
    let own = InformerOptions::<Node>::default().fields(format!("metadata.name={}", context.node));
    let nodes = Informer::start(&context.client, own, &context.process.shutdown);
    let mut changes = nodes.subscribe();
    loop {
        let node = nodes.get("", &context.node);
        if node.is_some_and(|node| annotation(&node.metadata, METRICS_PORTS) != wanted.as_deref()) {
            let patch =
                Patch::Merge(json!({ "metadata": { "annotations": { METRICS_PORTS: wanted } } }));
            if let Err(error) = context
                .client
                .all::<Node>()
                .patch(&context.node, &patch)
                .await
            {
                tracing::warn!(%error, "cannot note the metrics ports on the Node");
                tokio::time::sleep(RETRY).await;
                continue;
            }
        }
        if changes.batch().await.is_none() {
            return;
        }
    }
}

struct Page<'a> {
    context: &'a Context,
    service: &'static str,
    /// Since when a token may get a path.
    permitted: Mutex<HashMap<(String, &'static str), Instant>>,
}

impl Target for Page<'_> {
    async fn page(&self, path: &'static str, token: &str) -> Result<String, Rejection> {
        let key = (token.to_owned(), path);
        if self
            .permitted
            .lock()
            .get(&key)
            .is_none_or(|since| since.elapsed() >= PERMITTED_FOR)
        {
            self.authorize(path, token).await?;
            let mut permitted = self.permitted.lock();
            if permitted.len() >= PERMISSIONS {
                permitted.clear();
            }
            permitted.insert(key, Instant::now());
        }
        let process = &self.context.process;
        Ok(if path == "/metrics" {
            part(&process.metrics.text(), self.service == DNS)
        } else {
            process.health.indicators()
        })
    }
}

impl Page<'_> {
    async fn authorize(&self, path: &str, token: &str) -> Result<(), Rejection> {
        let client = &self.context.client;
        let unknown = |error: keelson_client::Error| {
            (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("cannot authorize: {error}"),
            )
        };
        let spec = TokenReviewSpec {
            token: token.to_owned(),
            ..TokenReviewSpec::default()
        };
        let review = client
            .all()
            .create(&TokenReview {
                spec,
                ..TokenReview::default()
            })
            .await
            .map_err(unknown)?;
        let user = review
            .status
            .filter(|status| status.authenticated == Some(true))
            .and_then(|status| status.user);
        let user = user.ok_or_else(scraping::unauthorized)?;
        let spec = SubjectAccessReviewSpec {
            user: user.username.clone(),
            groups: user.groups,
            uid: user.uid,
            extra: user.extra,
            non_resource_attributes: Some(NonResourceAttributes {
                path: Some(path.into()),
                verb: Some("get".into()),
            }),
            ..SubjectAccessReviewSpec::default()
        };
        let review = SubjectAccessReview {
            spec,
            ..SubjectAccessReview::default()
        };
        match client.all().create(&review).await.map_err(unknown)?.status {
            Some(status) if status.allowed => Ok(()),
            _ => Err(scraping::forbidden(
                &user.username.unwrap_or_default(),
                path,
            )),
        }
    }
}

/// The lines of the DNS, or all others, so that no sum over both jobs counts anything twice. Both
/// have those of the process.
fn part(page: &str, is_dns: bool) -> String {
    let belongs = |line: &&str| {
        let name = line
            .strip_prefix("# HELP ")
            .or_else(|| line.strip_prefix("# TYPE "))
            .unwrap_or(line);
        name.starts_with("process_") || name.starts_with("coredns_") == is_dns
    };
    page.split_inclusive('\n').filter(belongs).collect()
}
