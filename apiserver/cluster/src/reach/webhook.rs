//! Posting a review to whom a `clientConfig` names: an admission webhook, or one that converts.

use std::time::Duration;

use apiserver_outbound::{Access, Destination, Error, MAX_RESPONSE_BYTES, body, receive};
use apiserver_validation::fields::Fields;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{Request, header};
use keelson_formats::host::without_brackets;
use keelson_formats::json::{Limits, ParseError, parse_json};
use keelson_objects::status::StatusError;
use keelson_process::identity::Trust;
use serde_json::Value;

use crate::Cluster;

const HTTPS: u16 = 443;
/// More than the largest object has. Parsed, the values that fit into a response would take over
/// half a gigabyte.
const MAX_VALUES: usize = 800_000;

pub struct Webhook {
    address: Address,
    access: Access,
}

/// Where it listens.
struct Address {
    service: Option<(String, String)>,
    host: String,
    port: u16,
    /// As the request names it: with the port, where one was given.
    authority: String,
    path: String,
}

impl Webhook {
    pub fn new(config: &Value) -> Webhook {
        let address = Address::new(config);
        let ca = BASE64_STANDARD
            .decode(config.text("caBundle"))
            .unwrap_or_default();
        Webhook {
            access: Access {
                server_name: address.host.clone(),
                trust: Trust { ca, anybody: false },
            },
            address,
        }
    }

    /// Returns the body of the response.
    #[keelson_process::boxed]
    pub async fn post(
        &self,
        cluster: &Cluster,
        user_agent: &str,
        review: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        let path = format!(
            "{}?timeout={}s",
            self.address.path,
            timeout.as_secs_f64().ceil()
        );
        let response =
            tokio::time::timeout(timeout, self.exchange(cluster, &path, user_agent, review)).await;
        match response.unwrap_or(Err(Error::TimedOut)) {
            Ok((200..=206, response)) => Ok(response),
            Ok((code, body)) => Err(Error::Status { code, body }),
            Err(cause) => Err(Error::Post {
                url: format!("https://{}{path}", self.address.authority),
                cause: cause.into(),
            }),
        }
    }

    async fn exchange(
        &self,
        cluster: &Cluster,
        path: &str,
        user_agent: &str,
        review: Vec<u8>,
    ) -> Result<(u16, Bytes), Error> {
        let client = super::client(cluster, &self.access, None, None)?;
        let destination = self.address.destination(cluster).await?;
        let request = Request::post(destination.uri(path)?)
            .header(header::HOST, &self.address.authority)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .header(header::USER_AGENT, user_agent)
            .body(body(review))?;
        let response = client.send(request).await?;
        receive(response).await
    }

    /// Reads a response, or the patch in one.
    pub fn parse(json: &[u8]) -> Result<Value, ParseError> {
        // A review has some levels above its objects.
        let limits = Limits {
            depth: Limits::default().depth + 8,
            bytes: MAX_RESPONSE_BYTES,
            values: MAX_VALUES,
        };
        parse_json(json, &limits).map(|parsed| parsed.value)
    }
}

impl Address {
    fn new(config: &Value) -> Address {
        if config.present("service") {
            let service = config.sub("service");
            let (name, namespace) = (
                service.text("name").to_owned(),
                service.text("namespace").to_owned(),
            );
            let port = service
                .int("port")
                .and_then(|port| u16::try_from(port).ok())
                .unwrap_or(HTTPS);
            let host = format!("{name}.{namespace}.svc");
            let authority = format!("{host}:{port}");
            let path = slashed(service.text("path"));
            return Address {
                service: Some((namespace, name)),
                host,
                port,
                authority,
                path,
            };
        }
        // Validation has seen to it that there is nothing else in it.
        let rest = config.text("url").trim_start_matches("https://");
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let given = authority
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = given.unwrap_or((authority, HTTPS));
        let host = without_brackets(host).to_owned();
        Address {
            service: None,
            host,
            port,
            authority: authority.to_owned(),
            path: slashed(path),
        }
    }

    /// Where it is at this moment.
    async fn destination(&self, cluster: &Cluster) -> Result<Destination, StatusError> {
        match &self.service {
            Some((namespace, name)) => {
                super::endpoint_of_service(cluster, namespace, name, self.port).await
            }
            None => Ok(Destination::Host {
                host: self.host.clone(),
                port: self.port,
            }),
        }
    }
}

fn slashed(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_are_read() {
        let table = [
            (
                json!({"service": {"name": "a", "namespace": "b", "port": 8443, "path": "/x"}}),
                ("a.b.svc", 8443, "a.b.svc:8443", "/x"),
            ),
            (
                json!({"service": {"name": "a", "namespace": "b"}}),
                ("a.b.svc", 443, "a.b.svc:443", "/"),
            ),
            (
                json!({"url": "https://h.example.com"}),
                ("h.example.com", 443, "h.example.com", "/"),
            ),
            (
                json!({"url": "https://[::1]:9443/a/b"}),
                ("::1", 9443, "[::1]:9443", "/a/b"),
            ),
        ];
        for (config, (host, port, authority, path)) in table {
            let address = Address::new(&config);
            let found = (
                address.host.as_str(),
                address.port,
                address.authority.as_str(),
                address.path.as_str(),
            );
            assert_eq!(found, (host, port, authority, path));
        }
    }
}
