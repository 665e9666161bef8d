//! The metrics of another process of this machine, for those who may read this server's own.

use std::str::FromStr;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_outbound::{Access, Client, Destination};
use clap::ArgAction;
use http::{StatusCode, Uri};
use http_body_util::{BodyExt as _, Limited};
use keelson_formats::host::without_brackets;
use keelson_objects::names;
use keelson_process::identity::Trust;
use keelson_process::scraping::{self, Rejection, Target};

use super::resources;
use crate::gate::{Gate, Load, Passage};
use crate::table;

const TIMEOUT: Duration = Duration::from_secs(8);
const MAX_PAGE_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "monitoring")]
#[command(next_help_heading = "Monitoring")]
pub struct Flags {
    /// Serve the metrics at URL on PORT, by HTTPS, to bearer tokens that may get /metrics, and list
    /// the port in a headless Service in kube-system. Example:
    /// kube-scheduler:10269=https://127.0.0.1:10259. The empty value relays nothing
    #[arg(long, value_name = "SERVICE:PORT=URL,…", action = ArgAction::Set, value_parser = relays)]
    relay_metrics: Option<Relays>,
}

#[derive(Debug, Clone)]
struct Relays(Vec<Relay>);

fn relays(text: &str) -> Result<Relays, String> {
    text.split(',')
        .filter(|one| !one.is_empty())
        .map(str::parse)
        .collect::<Result<_, _>>()
        .map(Relays)
}

impl Flags {
    pub fn relays(self) -> Vec<Relay> {
        self.relay_metrics
            .map(|relays| relays.0)
            .unwrap_or_default()
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Relay {
    pub(super) service: String,
    pub(super) port: u16,
    is_tls: bool,
    source: (String, u16),
}

impl FromStr for Relay {
    type Err = String;

    fn from_str(text: &str) -> Result<Relay, String> {
        let parse = || {
            let (target, url) = text.split_once('=')?;
            let ((service, port), url) = (target.split_once(':')?, url.parse::<Uri>().ok()?);
            let is_tls = ["http", "https"]
                .iter()
                .position(|scheme| url.scheme_str() == Some(scheme))?
                == 1;
            let (port, source) = (
                port.parse().ok()?,
                (without_brackets(url.host()?).to_owned(), url.port_u16()?),
            );
            let is_valid = port != 0 && names::dns1035_label(service).is_empty();
            is_valid.then(|| Relay {
                service: service.to_owned(),
                port,
                is_tls,
                source,
            })
        };
        parse().ok_or_else(|| {
            format!("{text:?} is not like kube-scheduler:10269=https://127.0.0.1:10259")
        })
    }
}

pub(super) struct Relayed<'a> {
    pub gate: &'a Gate,
    pub relay: &'a Relay,
}

impl Target for Relayed<'_> {
    async fn page(&self, path: &'static str, token: &str) -> Result<String, Rejection> {
        let (cluster, audiences) = (
            self.gate.pipeline.cluster(),
            &self.gate.pipeline.settings.api_audiences,
        );
        let (user, _) = cluster
            .user_of_token(token, audiences)
            .await
            .ok_or_else(scraping::unauthorized)?;
        let (info, work) = (
            RequestInfo::of_path("get", path),
            std::pin::pin!(async { Ok(self.read(path).await) }),
        );
        let passed = self
            .gate
            .pass(
                &mut Passage::begin(),
                (&user, &info),
                Load::of(table::METRICS),
                work,
            )
            .await;
        passed.map_err(|error| match StatusCode::from_u16(error.code()) {
            Ok(code @ (StatusCode::TOO_MANY_REQUESTS | StatusCode::GATEWAY_TIMEOUT)) => {
                (code, error.to_string())
            }
            _ => scraping::forbidden(&user.name, path),
        })?
    }

    fn own_path(&self) -> Option<&'static str> {
        (self.relay.service == "kube-scheduler").then_some(resources::PATH)
    }
}

impl Relayed<'_> {
    async fn read(&self, path: &str) -> Result<String, Rejection> {
        if path == resources::PATH {
            let page = resources::page(&self.gate.pipeline.cluster()).await;
            return page.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()));
        }
        let page = tokio::time::timeout(TIMEOUT, self.fetch(path))
            .await
            .unwrap_or(Err("timed out".into()));
        page.map_err(|error| {
            let why = apiserver_outbound::in_words(error.as_ref());
            (
                StatusCode::BAD_GATEWAY,
                format!("{} does not respond: {why}", self.relay.service),
            )
        })
    }

    async fn fetch(&self, path: &str) -> Result<String, keelson_process::BoxError> {
        let (host, port) = self.relay.source.clone();
        let access = match self.relay.is_tls {
            true => {
                let settings = &self.gate.pipeline.settings;
                let ca = settings
                    .node_client
                    .as_ref()
                    .map_or(&settings.trusted.clients, |files| &files.ca);
                let ca = tokio::fs::read(ca).await?;
                Access {
                    server_name: host.clone(),
                    trust: Trust { ca, anybody: false },
                }
            }
            false => Access::PLAIN,
        };
        let request = http::Request::get(Destination::Host { host, port }.uri(path)?)
            .body(apiserver_outbound::body(""))?;
        let response = Client::direct(&access, None)?.send(request).await?;
        if !response.status().is_success() {
            return Err(response.status().to_string().into());
        }
        let page = Limited::new(response.into_body(), MAX_PAGE_BYTES)
            .collect()
            .await?
            .to_bytes();
        Ok(String::from_utf8(page.into())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_is_read() {
        let read =
            relays("etcd:2679=http://127.0.0.1:2579,kube-scheduler:10269=https://localhost:10259")
                .unwrap()
                .0;
        let source = ("127.0.0.1".to_owned(), 2579);
        assert_eq!(
            read[0],
            Relay {
                service: "etcd".to_owned(),
                port: 2679,
                is_tls: false,
                source
            }
        );
        assert!(read[1].is_tls && relays("").unwrap().0.is_empty());
        for bad in [
            "etcd",
            "etcd:0=http://a:1",
            "Etcd:1=http://a:1",
            "etcd:1=ftp://a:1",
            "etcd:1=http://a",
            ":=:",
        ] {
            assert!(relays(bad).is_err(), "{bad}");
        }
    }
}
