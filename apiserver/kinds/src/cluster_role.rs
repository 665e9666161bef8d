//! ClusterRole (rbac.authorization.k8s.io/v1).

use apiserver_registry::Kind;

use super::role::{GROUP, RoleStrategy, columns};

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "ClusterRole", "clusterroles")
        .cluster_scoped()
        .columns(columns())
        .strategy(RoleStrategy)
}
