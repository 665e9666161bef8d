//! The names by which the API server, the controllers and the proxies agree on virtual IPs.

/// The ConfigMap with the address pools of LoadBalancer Services. Every node may read it.
pub const POOLS_NAMESPACE: &str = "kube-system";
pub const POOLS_NAME: &str = "load-balancer-pools";
/// On the EndpointSlice `default/kubernetes`: the API's virtual IP.
pub const API_ANNOTATION: &str = "keelson.dev/virtual-ip";
/// A Node with this label takes in no traffic of LoadBalancer Services.
pub const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
