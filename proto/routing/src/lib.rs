//! What Ingresses and Gateway API objects mean.
//!
//! [`sources`] watches them, and [`plan`] turns them into a routing [`table`] and into reports on
//! what could not be served. The gateway of each node serves the table. The gateway controller runs
//! the same plan once for the cluster, writes the reports as status and events, and gives the nodes
//! what they may not read themselves ([`published`]).
#![forbid(unsafe_code)]

pub mod addresses;
mod annotation_reader;
mod annotations;
pub mod backend_tls;
pub mod budget;
pub mod certificate;
pub mod forward;
pub mod gateway;
mod harmless;
pub mod header_names;
mod hosts;
pub mod htpasswd;
pub mod ingress;
pub mod meta;
pub mod middleware;
pub mod path;
pub mod plan;
pub mod published;
pub mod route;
pub mod rule;
mod snippets;
pub mod sources;
pub mod table;
mod template;
mod transport;
pub mod unsupported;
pub mod vouched;

/// An IngressClass or a GatewayClass that names this controller is served, whatever its own name
/// is.
pub const CONTROLLER: &str = keelson_objects::keys::GATEWAY;
/// The name of the IngressClass and of the GatewayClass that Keelson creates.
pub const CLASS: &str = "keelson";
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// `"true"` on an Ingress or a Gateway asks for certificates by ACME.
pub const ACME: &str = keelson_host_claims::annotations::ACME;
/// On an Ingress or a Gateway: the other namespaces that may use its hosts, or `*`.
pub const SHARE_HOSTS: &str = "keelson.dev/share-hosts-with";
/// On a GatewayClass: each of its Gateways gets a Service of this type, and with it an address of
/// its own. An IngressClass gets one for all its Ingresses.
pub const SERVICE_TYPE: &str = "keelson.dev/service-type";
