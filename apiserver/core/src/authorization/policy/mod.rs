//! The roles and bindings that every cluster begins with, as tables.

mod bindings;
mod controllers;
mod system;
mod users;

use serde_json::{Value, json};

pub use bindings::{CLUSTER_ROLE_BINDINGS, ClusterBinding, Subject};
pub use users::AGGREGATE;

use super::Rule;

/// What somebody may do with resources, or with paths that are none.
pub struct Permission {
    groups: &'static [&'static str],
    resources: &'static [&'static str],
    names: &'static [&'static str],
    verbs: &'static [&'static str],
    paths: &'static [&'static str],
}

/// A Role or ClusterRole.
pub struct RoleTable {
    pub name: &'static str,
    /// The role is a part of `admin`, `edit` or `view`.
    pub part_of: Option<&'static str>,
    /// The role consists of all that are a part of this one.
    pub consists_of: Option<&'static str>,
    pub permissions: &'static [Permission],
}

/// Roles that are their users' for good; a role is called as its user is.
pub const COMPONENTS: &[&str] = &["system:kube-controller-manager", "system:kube-scheduler"];
/// The role of nodes. It is bound to nobody, because the Node authorizer decides for each.
pub const NODE: &str = "system:node";

/// Cluster roles in the order in which they are made.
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
    Permission { groups, resources, names: &[], verbs, paths: &[] }
}

const fn paths(paths: &'static [&'static str]) -> Permission {
    Permission { groups: &[], resources: &[], names: &[], verbs: &["get"], paths }
}

const fn role(name: &'static str, permissions: &'static [Permission]) -> RoleTable {
    RoleTable { name, part_of: None, consists_of: None, permissions }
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
            object["aggregationRule"] = json!({ "clusterRoleSelectors": [{ "matchLabels": labels }] });
        }
        object
    }
}

/// What marks an object that is kept up to date at every start.
fn metadata(name: &str) -> Value {
    json!({
        "name": name,
        "labels": { "kubernetes.io/bootstrapping": "rbac-defaults" },
        "annotations": { AUTO_UPDATE: "true" },
    })
}

/// Where this says `false`, an object is left as it is.
pub const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// An object with its resource and its namespace.
pub type Seed = (&'static str, &'static str, Value);

/// All roles and bindings.
pub fn seeds() -> impl Iterator<Item = Seed> {
    let roles = cluster_roles().map(|role| ("clusterroles", "", role.object()));
    let bindings = CLUSTER_ROLE_BINDINGS.iter().map(|binding| ("clusterrolebindings", "", binding.object()));
    roles.chain(bindings).chain(controllers::seeds())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn bindings_name_roles_that_are_there() {
        let names: HashSet<&str> = cluster_roles().map(|role| role.name).collect();
        assert_eq!(names.len(), cluster_roles().count(), "a name is there twice");
        for binding in CLUSTER_ROLE_BINDINGS {
            assert!(names.contains(binding.role), "{}", binding.name);
        }
        assert!(COMPONENTS.iter().all(|component| names.contains(component)) && names.contains(NODE));
    }
}
