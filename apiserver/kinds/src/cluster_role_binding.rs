//! ClusterRoleBinding (rbac.authorization.k8s.io/v1).

use apiserver_registry::Kind;

use super::role::GROUP;
use super::role_binding::{BindingStrategy, columns};

pub fn kind() -> Kind {
    Kind::new(GROUP, "v1", "ClusterRoleBinding", "clusterrolebindings")
        .cluster_scoped()
        .columns(columns())
        .strategy(BindingStrategy)
}
