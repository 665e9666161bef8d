//! ClusterRoleBinding (rbac.authorization.k8s.io/v1).

use super::role::GROUP;
use super::role_binding::{BindingStrategy, columns};
use crate::registry::Kind;

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "ClusterRoleBinding", "clusterrolebindings")
        .cluster_scoped()
        .columns(columns())
        .strategy(BindingStrategy)
}
