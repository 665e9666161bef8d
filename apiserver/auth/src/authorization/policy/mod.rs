//! The roles and bindings that every cluster begins with, as tables.

mod bindings;
mod controllers;
mod system;
mod users;

pub use bindings::{CLUSTER_ROLE_BINDINGS, ClusterBinding, Subject};
use serde_json::{Value, json};
pub use users::AGGREGATE;

use super::Rule;

/// A rule of a default role, in a form that can be a constant.
pub struct Permission {
    groups: &'static [&'static str],
    resources: &'static [&'static str],
    names: &'static [&'static str],
    verbs: &'static [&'static str],
    paths: &'static [&'static str],
}

/// The definition of a default ClusterRole.
pub struct RoleTable {
    pub name: &'static str,
    /// The role that this one is aggregated into: `admin`, `edit` or `view`.
    pub part_of: Option<&'static str>,
    /// If set, this role aggregates all roles whose `part_of` has this value.
    pub consists_of: Option<&'static str>,
    pub permissions: &'static [Permission],
}

/// The component users that always have the role of their own name, whatever RBAC objects exist.
pub const COMPONENTS: &[&str] = &["system:kube-controller-manager", "system:kube-scheduler"];
/// The role of nodes. It is bound to nobody, because the Node authorizer decides for each.
pub const NODE: &str = "system:node";

/// Returns the default ClusterRoles, in the order in which they are created.
pub fn cluster_roles() -> impl Iterator<Item = &'static RoleTable> {
    users::ROLES.iter().chain(system::ROLES)
}

const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];
const ALL: &[&str] = &["*"];

const fn allow(
    groups: &'static [&'static str],
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
) -> Permission {
    Permission {
        groups,
        resources,
        names: &[],
        verbs,
        paths: &[],
    }
}

/// Allows `get` on these non-resource URLs.
const fn paths(paths: &'static [&'static str]) -> Permission {
    Permission {
        groups: &[],
        resources: &[],
        names: &[],
        verbs: &["get"],
        paths,
    }
}

const fn role(name: &'static str, permissions: &'static [Permission]) -> RoleTable {
    RoleTable {
        name,
        part_of: None,
        consists_of: None,
        permissions,
    }
}

impl Permission {
    fn rule(&self) -> Rule {
        let list = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        Rule {
            verbs: list(self.verbs),
            api_groups: list(self.groups),
            resources: list(self.resources),
            resource_names: list(self.names),
            non_resource_urls: list(self.paths),
        }
    }
}

impl RoleTable {
    pub fn rules(&self) -> Vec<Rule> {
        self.permissions.iter().map(Permission::rule).collect()
    }

    /// The ClusterRole as an object.
    pub fn object(&self) -> Value {
        let mut object = json!({ "metadata": metadata(self.name), "rules": self.rules() });
        if let Some(whole) = self.part_of {
            object["metadata"]["labels"][format!("{AGGREGATE}{whole}")] = "true".into();
        }
        if let Some(parts) = self.consists_of {
            let labels = json!({ format!("{AGGREGATE}{parts}"): "true" });
            object["aggregationRule"] =
                json!({ "clusterRoleSelectors": [{ "matchLabels": labels }] });
        }
        object
    }
}

/// Builds the metadata of a default role or binding, which marks it to be updated at every start.
fn metadata(name: &str) -> Value {
    json!({
        "name": name,
        "labels": { "kubernetes.io/bootstrapping": "rbac-defaults" },
        "annotations": { AUTO_UPDATE: "true" },
    })
}

/// The annotation that, set to `false`, keeps the server from updating a default role or binding at
/// its start.
pub const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// A default object to create: `(resource, namespace, object)`.
pub type Seed = (&'static str, &'static str, Value);

/// Returns all default roles and bindings.
pub fn seeds() -> impl Iterator<Item = Seed> {
    let roles = cluster_roles().map(|role| ("clusterroles", "", role.object()));
    let bindings = CLUSTER_ROLE_BINDINGS
        .iter()
        .map(|binding| ("clusterrolebindings", "", binding.object()));
    roles.chain(bindings).chain(controllers::seeds())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn bindings_name_roles_that_are_there() {
        let names: HashSet<&str> = cluster_roles().map(|role| role.name).collect();
        assert_eq!(
            names.len(),
            cluster_roles().count(),
            "a name is there twice"
        );
        for binding in CLUSTER_ROLE_BINDINGS {
            assert!(names.contains(binding.role), "{}", binding.name);
        }
        assert!(
            COMPONENTS.iter().all(|component| names.contains(component)) && names.contains(NODE)
        );
    }
}
