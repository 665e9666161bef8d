//! The annotations by which objects ask for addresses and certificates. Of each list, the first
//! that a Service has counts.

/// One address of each family, separated by a comma.
pub const ADDRESSES: [&str; 3] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
];
/// The pool from which it wants them.
pub const POOL: [&str; 3] = [
    "keelson.dev/address-pool",
    "metallb.io/address-pool",
    "metallb.universe.tf/address-pool",
];
/// Services of one namespace with the same value share an address.
pub const SHARING: [&str; 3] = [
    "keelson.dev/shared-address",
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
];
/// With the value `true`, an Ingress or a Gateway asks for certificates by ACME.
pub const ACME: &str = "keelson.dev/acme";
