//! The `keelson.dev/` keys that several components use, and that no shared module of their own
//! subject has.
//!
//! Each key is spelled once in the sources. docs/reference/annotations.md lists those that users
//! set.

/// The label of the Lease in which a server reports its backups. The value is their kind.
pub const BACKUP_KIND: &str = "keelson.dev/backups";
/// The annotation of that Lease that says why the last backup failed.
pub const BACKUP_PROBLEM: &str = "keelson.dev/problem";

/// The annotation of a Node that lists the ports which the host's firewall closes to the node's own
/// pods. It is absent if none is closed.
pub const CLOSED_HOST_PORTS: &str = "keelson.dev/closed-host-ports";
/// The annotation of a Node in which its proxy lists its ports for metrics, such as
/// `kube-proxy=10249,kube-dns=9153`.
pub const METRICS_PORTS: &str = "keelson.dev/metrics-ports";
/// The annotation of the `kubernetes` Service's EndpointSlice that lists each working API server
/// with its port.
pub const SERVERS: &str = "keelson.dev/servers";

/// The annotation with which a workload asks for a rollout whenever its ConfigMaps or Secrets
/// change.
pub const ROLL_ON_CONFIG_CHANGE: &str = "keelson.dev/roll-on-config-change";
/// The annotation of such a workload that records what it used when it was last reconciled.
pub const CONFIG_SEEN: &str = "keelson.dev/config-seen";
/// The annotation of its pod template that records the state for which the pods were rolled. A
/// change of it starts the rollout.
pub const CONFIG_HASH: &str = "keelson.dev/config-hash";

/// The controller that an IngressClass or a GatewayClass names to be served by the built-in
/// gateway. It is also the label of the objects which that controller keeps for the nodes.
pub const GATEWAY: &str = "keelson.dev/gateway";
/// The annotation of a Node in which its gateway reports the state of each TCP port, as JSON.
pub const GATEWAY_PORTS: &str = "keelson.dev/gateway-ports";
/// The annotation that names what an object was copied from: the original of a gateway's Secret, or
/// the source of a sized volume.
pub const SOURCE: &str = "keelson.dev/source";
