//! Requests for versions of groups that extension API servers serve.

use apiserver_cluster::Cluster;
use apiserver_handlers::aggregation;
use apiserver_handlers::aggregation::Remote;
use apiserver_handlers::proxy::{Target, forward};
use apiserver_registry::user::User;
use http::StatusCode;
use hyper::body::Incoming;

use crate::messages::message::{Head, Response};
use crate::messages::{connect, message};

/// The group and the version that a path lies in, or whose schemas it asks for.
pub(crate) fn group_version(path: &str) -> Option<(&str, &str)> {
    let rest = path
        .strip_prefix("/openapi/v3")
        .unwrap_or(path)
        .strip_prefix("/apis/")?;
    let (group, rest) = rest.split_once('/')?;
    let version = rest
        .split('/')
        .next()
        .filter(|version| !version.is_empty())?;
    Some((group, version))
}

/// Hands the request on, with who asks.
pub(crate) async fn pass(
    cluster: &Cluster,
    remote: &Remote,
    user: &User,
    head: &Head,
    body: Incoming,
) -> Response {
    let unavailable = || text(StatusCode::SERVICE_UNAVAILABLE, "service unavailable");
    if !remote.is_available {
        return unavailable();
    }
    let Ok(destination) = apiserver_cluster::reach::endpoint_of_service(
        cluster,
        &remote.namespace,
        &remote.service,
        remote.port,
    )
    .await
    else {
        return unavailable();
    };
    let client = match remote.client(cluster) {
        Ok(client) => client,
        Err(why) => return text(StatusCode::INTERNAL_SERVER_ERROR, &why.to_string()),
    };
    let path = head
        .uri
        .path_and_query()
        .map_or(head.path(), |path| path.as_str())
        .to_owned();
    let headers = aggregation::headers(user);
    let host = remote.host().to_owned();
    let target = Target {
        client,
        destination,
        host,
        path,
        headers,
        prefix: None,
        may_redirect: false,
    };
    let forwarding = async |request, payload| forward(&request, payload, target).await;
    match connect::call((head, body), head.wants_websocket(), forwarding).await {
        Ok(response) => response,
        Err(failure) => text(StatusCode::SERVICE_UNAVAILABLE, &failure.to_string()),
    }
}

/// As upstream's aggregator tells its own failures: no Status.
fn text(code: StatusCode, text: &str) -> Response {
    message::text(code, format!("{text}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_lie_in_versions() {
        let table = [
            (
                "/apis/metrics.k8s.io/v1beta1",
                Some(("metrics.k8s.io", "v1beta1")),
            ),
            (
                "/apis/metrics.k8s.io/v1beta1/nodes/a",
                Some(("metrics.k8s.io", "v1beta1")),
            ),
            ("/apis/metrics.k8s.io", None),
            ("/apis/metrics.k8s.io/", None),
            ("/api/v1/pods", None),
        ];
        for (path, expected) in table {
            assert_eq!(group_version(path), expected, "{path}");
        }
    }
}
