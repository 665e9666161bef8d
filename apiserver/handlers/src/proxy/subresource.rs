//! The `proxy` subresource of Services, pods and nodes: `…/services/https:web:443/proxy/a/path`.

use apiserver_cluster::connection::{HttpRequest, Payload};
use apiserver_cluster::handler::Connect;
use apiserver_cluster::reach::is_proxyable;
use apiserver_cluster::request::Request;
use apiserver_cluster::response::{Build, Response};
use apiserver_cluster::{Cluster, response};
use apiserver_outbound::{Access, Client, Destination};
use apiserver_validation::fields::Fields;
use async_trait::async_trait;
use http::{StatusCode, header};
use keelson_objects::status::{GroupResource, StatusError};
use keelson_process::identity::Trust;
use serde_json::Value;

use super::forward::{Target, forward};

pub struct OfService;
pub struct OfPod;
/// Its agent, or another port of the node.
pub struct OfNode;

/// The name in the path may say how and where to ask: `scheme:name:port`, of which all but the name
/// may be missing.
#[derive(Debug, PartialEq)]
struct Asked<'a> {
    is_secure: bool,
    name: &'a str,
    port: &'a str,
}

impl Asked<'_> {
    fn of(id: &str) -> Option<Asked<'_>> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts[..] {
            [name] => ("", name, ""),
            [name, port] => ("", name, port),
            [scheme, name, port] => (scheme, name, port),
            _ => return None,
        };
        let is_known = matches!(scheme, "" | "http" | "https") && !name.is_empty();
        is_known.then_some(Asked {
            is_secure: scheme == "https",
            name,
            port,
        })
    }
}

#[async_trait(?Send)]
impl Connect for OfService {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        let invalid =
            || StatusError::bad_request(format!("invalid service request {:?}", request.name));
        let asked = Asked::of(&request.name).ok_or_else(invalid)?;
        let port = apiserver_cluster::reach::pod_of_service(
            cluster,
            &request.namespace,
            asked.name,
            asked.port,
        )
        .await?;
        pass(cluster, &request, &http, payload, port, asked.is_secure).await
    }
}

#[async_trait(?Send)]
impl Connect for OfPod {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        let invalid =
            || StatusError::bad_request(format!("invalid pod request {:?}", request.name));
        let asked = Asked::of(&request.name).ok_or_else(invalid)?;
        let entry = cluster
            .find("", "pods", &request.namespace, asked.name)
            .await?;
        let pod = entry
            .ok_or_else(|| StatusError::not_found(&GroupResource::new("", "pods"), asked.name))?
            .value()?;
        let port = match asked.port {
            "" => first_port(&pod).unwrap_or(if asked.is_secure { 443 } else { 80 }),
            port => port.parse().map_err(|_| invalid())?,
        };
        let destination = Destination::Pod {
            namespace: request.namespace.clone(),
            name: asked.name.to_owned(),
            port,
        };
        pass(
            cluster,
            &request,
            &http,
            payload,
            destination,
            asked.is_secure,
        )
        .await
    }
}

#[async_trait(?Send)]
impl Connect for OfNode {
    async fn connect(
        &self,
        cluster: &Cluster,
        request: Request,
        http: HttpRequest,
        payload: Payload,
    ) -> Result<Response, StatusError> {
        let invalid =
            || StatusError::bad_request(format!("invalid node request {:?}", request.name));
        let asked = Asked::of(&request.name).ok_or_else(invalid)?;
        let entry = cluster.find("", "nodes", "", asked.name).await?;
        let node = entry
            .ok_or_else(|| StatusError::not_found(&GroupResource::new("", "nodes"), asked.name))?
            .value()?;
        let (host, agent) =
            apiserver_cluster::reach::agents::agent_address(&node).ok_or_else(|| {
                StatusError::internal(format!(
                    "no preferred addresses found; known addresses of node {}: []",
                    asked.name
                ))
            })?;
        let port = match asked.port {
            "" => agent,
            port => port.parse().map_err(|_| invalid())?,
        };
        if port != agent {
            // A name may stand for anything.
            if !host.parse().is_ok_and(is_proxyable) {
                return Err(StatusError::bad_request("address not allowed"));
            }
            let destination = Destination::Host {
                host: host.to_owned(),
                port,
            };
            return pass(
                cluster,
                &request,
                &http,
                payload,
                destination,
                asked.is_secure,
            )
            .await;
        }
        let client = apiserver_cluster::reach::own::agent_client(cluster, asked.name, host)
            .map_err(StatusError::internal)?;
        let destination = Destination::Host {
            host: host.to_owned(),
            port,
        };
        pass_with(client, cluster, &request, &http, payload, destination).await
    }
}

fn first_port(pod: &Value) -> Option<u16> {
    let containers = pod.sub("spec").items("containers").iter();
    let mut ports = containers.flat_map(|container| container.items("ports"));
    ports
        .next()?
        .int("containerPort")
        .and_then(|port| u16::try_from(port).ok())
}

async fn pass(
    cluster: &Cluster,
    request: &Request,
    http: &HttpRequest,
    payload: Payload,
    destination: Destination,
    is_secure: bool,
) -> Result<Response, StatusError> {
    // Whoever may use the proxy says whom to believe; upstream does not ask for certificates
    // either.
    let trust = Trust {
        ca: Vec::new(),
        anybody: true,
    };
    let access = if is_secure {
        Access {
            server_name: "proxied.invalid".to_owned(),
            trust,
        }
    } else {
        Access::PLAIN
    };
    let client = apiserver_cluster::reach::client(cluster, &access, None, None)
        .map_err(StatusError::internal)?;
    pass_with(client, cluster, request, http, payload, destination).await
}

async fn pass_with(
    client: Client,
    cluster: &Cluster,
    request: &Request,
    http: &HttpRequest,
    payload: Payload,
    destination: Destination,
) -> Result<Response, StatusError> {
    cluster.admit(request, &mut Value::Null).await?;
    let own_path = http.uri.path();
    let (prefix, path) = split(own_path, &request.namespace);
    if path.is_empty() && matches!(http.method.as_str(), "GET" | "HEAD") {
        // Relative links of a page at the root would lead elsewhere.
        let query = http
            .uri
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        let moved = response::with_status(StatusCode::MOVED_PERMANENTLY);
        return Ok(moved
            .header(header::LOCATION, format!("{own_path}/{query}"))
            .bytes(""));
    }
    let query = http
        .uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let path = if path.is_empty() { "/" } else { path };
    let target = Target {
        client,
        destination,
        host: http.host().to_owned(),
        path: format!("{path}{query}"),
        headers: vec![
            ("X-Forwarded-Uri".to_owned(), own_path.to_owned()),
            ("X-Forwarded-Host".to_owned(), http.host().to_owned()),
            ("X-Forwarded-Proto".to_owned(), "https".to_owned()),
        ],
        prefix: Some(prefix.to_owned()),
        may_redirect: true,
    };
    forward(http, payload, target).await
}

/// The path up to `proxy` and what follows it, which begins with a slash if it is there.
fn split<'a>(path: &'a str, namespace: &str) -> (&'a str, &'a str) {
    // /api/v1/nodes/NAME/proxy, and with a namespace two more.
    let segments = if namespace.is_empty() { 5 } else { 7 };
    let slashes = path.match_indices('/').map(|(at, _)| at);
    path.split_at({ slashes }.nth(segments).unwrap_or(path.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_say_how_to_ask() {
        let asked = |is_secure, name, port| {
            Some(Asked {
                is_secure,
                name,
                port,
            })
        };
        let table = [
            ("web", asked(false, "web", "")),
            ("web:80", asked(false, "web", "80")),
            ("https:web:tls", asked(true, "web", "tls")),
            (":web:", asked(false, "web", "")),
            ("ftp:web:21", None),
            ("a:b:c:d", None),
            ("http::80", None),
        ];
        for (id, expected) in table {
            assert_eq!(Asked::of(id), expected, "{id}");
        }
    }

    #[test]
    fn paths_are_cut_behind_the_proxy() {
        let table = [
            (
                "/api/v1/namespaces/a/services/b/proxy/c/d%2Fe",
                "a",
                "/c/d%2Fe",
            ),
            ("/api/v1/namespaces/a/services/b/proxy/", "a", "/"),
            ("/api/v1/namespaces/a/services/b/proxy", "a", ""),
            ("/api/v1/nodes/n/proxy/metrics", "", "/metrics"),
        ];
        for (path, namespace, rest) in table {
            assert_eq!(split(path, namespace).1, rest, "{path}");
        }
    }
}
