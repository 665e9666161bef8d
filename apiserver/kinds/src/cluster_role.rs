//! ClusterRole (rbac.authorization.k8s.io/v1).

use super::role::{GROUP, RoleStrategy, columns};
use crate::registry::Kind;

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "ClusterRole", "clusterroles").cluster_scoped().columns(columns()).strategy(RoleStrategy)
}
