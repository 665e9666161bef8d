//! Which requests the page's server passes on as they are. Even with the token there is no way to a
//! Secret, a proxy or a shell.

use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};

use crate::loopback;

/// What the page lists and watches: the path of the group version, the resource, and whether it has
/// namespaces.
pub const SHOWN: [(&str, &str, bool); 7] = [
    ("/api/v1", "nodes", false),
    ("/api/v1", "pods", true),
    ("/apis/apps/v1", "deployments", true),
    ("/apis/apps/v1", "statefulsets", true),
    ("/apis/apps/v1", "daemonsets", true),
    ("/apis/batch/v1", "jobs", true),
    ("/apis/batch/v1", "cronjobs", true),
];
/// What it only lists.
const LISTED: [(&str, &str); 4] = [
    ("/api/v1", "events"),
    ("/apis/discovery.k8s.io/v1", "endpointslices"),
    (METRICS, "nodes"),
    (METRICS, "pods"),
];
const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
const ROUTES: [&str; 5] = ["why", "trace", "history", "servers", "flows"];

/// A site can point its own name at 127.0.0.1, but it cannot hide that name. The port is any, for
/// `ssh -L`.
pub fn is_from_the_page(headers: &HeaderMap) -> bool {
    let host = headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    matches!(name, "127.0.0.1" | "localhost")
        && headers
            .get(ORIGIN)
            .is_none_or(|origin| *origin == format!("http://{host}"))
}

/// Returns true if the text can stand in a path as a namespace's name. An empty one means all
/// namespaces.
pub fn is_namespace(name: &str) -> bool {
    name.chars()
        .all(|character| character.is_ascii_alphanumeric() || character == '-')
}

pub fn is_read(path: &str, query: &str) -> bool {
    let url = reqwest::Url::parse(&format!("http://server/?{query}"));
    if !loopback::is_plain(path)
        || url.is_ok_and(|url| url.query_pairs().any(|(name, _)| name == "secrets"))
    {
        return false;
    }
    let path = match path.strip_prefix("/keelson/v1/") {
        Some(route) => match route
            .strip_prefix("at/")
            .and_then(|rest| Some(&rest[rest.find('/')?..]))
        {
            Some(path) => path,
            None => return ROUTES.contains(&route),
        },
        None => path,
    };
    SHOWN
        .iter()
        .map(|(root, resource, _)| (*root, *resource))
        .chain(LISTED)
        .any(|(root, resource)| {
            let segments: Vec<&str> = path
                .strip_prefix(root)
                .unwrap_or_default()
                .split('/')
                .collect();
            match segments[..] {
                ["", own] | ["", "namespaces", _, own] => own == resource,
                ["", "namespaces", _, "pods", _, "log"] => root == "/api/v1",
                _ => false,
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_page_shows_is_read() {
        for path in [
            "/api/v1/pods",
            "/api/v1/namespaces/a/pods/b/log",
            "/api/v1/namespaces/a/events",
            "/apis/metrics.k8s.io/v1beta1/nodes",
            "/keelson/v1/why",
            "/keelson/v1/flows",
            "/keelson/v1/at/7/apis/apps/v1/deployments",
        ] {
            assert!(is_read(path, "namespace=a"), "{path}");
        }
        for path in [
            "/api/v1/secrets",
            "/api/v1/namespaces/a/pods/b/exec",
            "/api/v1/namespaces/a/pods/b/proxy/log",
            "/api/v1/nodes/n/proxy/pods",
            "/api/v1/namespaces/a/pods/%2E./log",
            "/keelson/v1/at/7/api/v1/secrets",
            "/keelson/v1/history/object",
            "/keelson/v1/machines",
            "/keelson/v1/at/",
        ] {
            assert!(!is_read(path, ""), "{path}");
        }
        assert!(
            !is_read("/keelson/v1/history", "resource=secrets&s%65crets=true")
                && is_read("/keelson/v1/history", "resource=secrets")
        );
    }

    #[test]
    fn other_sites_are_turned_away() {
        let from = |host: &'static str, origin: Option<&'static str>| {
            let headers = [(HOST, Some(host)), (ORIGIN, origin)].into_iter();
            is_from_the_page(
                &headers
                    .filter_map(|(name, value)| Some((name, value?.parse().ok()?)))
                    .collect(),
            )
        };
        assert!(from("127.0.0.1:80", None) && from("localhost:9", Some("http://localhost:9")));
        assert!(
            !from("site.example:80", None) && !from("localhost.example", None) && !from("", None)
        );
        assert!(
            !from("127.0.0.1:80", Some("http://127.0.0.1:81"))
                && !from("127.0.0.1:80", Some("null"))
        );
    }
}
