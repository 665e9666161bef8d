//! What serves a request that is more than a read or a write of a stored object.
//!
//! - [`subresources`]: binding, eviction and tokens; `reviews`, `measurements` and
//!   `component_status`: kinds that are not stored.
//! - [`streams`]: logs, exec, attach and port-forward.
//! - `images`: pushes of images, and their copies on nodes.
//! - [`aggregation`]: groups that other API servers serve; [`proxy`]: how requests are handed on.

#![forbid(unsafe_code)]

pub mod aggregation;
mod component_status;
pub mod images;
mod measurements;
pub mod proxy;
mod reviews;
pub mod streams;
pub mod subresources;

use apiserver_cluster::handler::{Exchange, Handlers, Route};
use subresources::{binding, eviction, token};

/// Returns the handlers of all built-in kinds. A new one is called once it is in this list.
pub fn all() -> Handlers {
    let [node_metrics, pod_metrics] = measurements::handlers();
    let exchanges: [Route<dyn Exchange>; _] = [
        ("", "bindings", Box::new(binding::BindNamed)),
        ("", "componentstatuses", Box::new(component_status::Probe)),
        ("", "pods/binding", Box::new(binding::Bind)),
        ("", "pods/eviction", Box::new(eviction::Evict)),
        ("", "serviceaccounts/token", Box::new(token::IssueToken)),
        (measurements::GROUP, "nodes", node_metrics),
        (measurements::GROUP, "pods", pod_metrics),
    ];
    Handlers {
        exchanges: exchanges.into_iter().chain(reviews::routes()).collect(),
        connections: vec![
            ("", "nodes/proxy", Box::new(proxy::OfNode)),
            ("", "pods/attach", Box::new(streams::Attach)),
            ("", "pods/exec", Box::new(streams::Exec)),
            ("", "pods/log", Box::new(streams::Log)),
            ("", "pods/portforward", Box::new(streams::PortForward)),
            ("", "pods/proxy", Box::new(proxy::OfPod)),
            ("", "services/proxy", Box::new(proxy::OfService)),
        ],
    }
}
