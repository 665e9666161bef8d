//! Bindings by subject, each with the rules of its role.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use apiserver_cache::Snapshot;
use apiserver_registry::user::User;
use serde_json::Value;

use super::super::{Decision, Rights, Rule};
use super::binding::{Binding, Reference, Subject};
use crate::request_info::Attributes;

/// The parsed objects of one kind with their revisions, by their keys in the watch cache.
struct Parsed<T>(HashMap<Box<str>, (i64, Arc<T>)>);

impl<T> Default for Parsed<T> {
    fn default() -> Self {
        Parsed(HashMap::new())
    }
}

impl<T> Parsed<T> {
    /// Parses the snapshot's new and changed objects with `read`, and drops the deleted ones.
    fn update(&mut self, snapshot: &Snapshot, read: fn(&Value) -> T) {
        let mut known = std::mem::take(&mut self.0);
        self.0.reserve(snapshot.len());
        for entry in snapshot.iter() {
            let same = known
                .remove_entry(entry.key())
                .filter(|(_, (revision, _))| *revision == entry.revision());
            if let Some((key, known)) = same {
                self.0.insert(key, known);
                continue;
            }
            match entry.value() {
                Ok(object) => drop(self.0.insert(
                    entry.key().into(),
                    (entry.revision(), Arc::new(read(&object))),
                )),
                Err(error) => tracing::error!(%error, "a role or binding counts for nothing"),
            }
        }
    }

    fn get(&self, key: &str) -> Option<&Arc<T>> {
        self.0.get(key).map(|(_, object)| object)
    }
}

/// All roles and bindings in parsed form. They are kept between rebuilds of the index, so that only
/// changes are parsed.
#[derive(Default)]
pub(super) struct Objects {
    cluster_roles: Parsed<Vec<Rule>>,
    roles: Parsed<Vec<Rule>>,
    cluster_bindings: Parsed<Binding>,
    bindings: Parsed<Binding>,
}

impl Objects {
    /// Brings the parsed objects up to date with snapshots of the four RBAC kinds.
    pub fn read(
        &mut self,
        [cluster_roles, roles, cluster_bindings, bindings]: &[Arc<Snapshot>; 4],
    ) {
        self.cluster_roles.update(cluster_roles, Rule::of_role);
        self.roles.update(roles, Rule::of_role);
        self.cluster_bindings.update(cluster_bindings, Binding::of);
        self.bindings.update(bindings, Binding::of);
    }

    /// Returns the rules of the binding's role, or an error message if that role does not exist.
    fn rules(&self, binding: &Binding) -> Result<Arc<Vec<Rule>>, String> {
        let (found, kind, name) = match &binding.role {
            Reference::Cluster(name) => (self.cluster_roles.get(name), "clusterrole", name),
            Reference::Own(name) => (
                self.roles.get(&format!("{}/{name}", binding.namespace)),
                "role",
                name,
            ),
        };
        found
            .cloned()
            .ok_or_else(|| format!("{kind}.{} {name:?} not found", super::GROUP))
    }
}

/// Finds the rules that are bound to a user or group in a namespace.
#[derive(Default)]
pub(super) struct Index {
    /// The grants by namespace. ClusterRoleBindings are under the empty name, and apply everywhere.
    scopes: HashMap<String, Scope>,
}

/// The grants of one namespace or of the whole cluster, by user and by group.
#[derive(Default)]
struct Scope {
    users: HashMap<String, Vec<Grant>>,
    groups: HashMap<String, Vec<Grant>>,
}

/// The rules that one binding gives to one subject.
struct Grant {
    /// The role's rules, or an error message if the role does not exist.
    rules: Result<Arc<Vec<Rule>>, String>,
    reason: Arc<str>,
}

impl Index {
    pub fn new(objects: &Objects) -> Index {
        let mut scopes: HashMap<String, Scope> = HashMap::new();
        let bindings = objects
            .cluster_bindings
            .0
            .values()
            .chain(objects.bindings.0.values());
        for (_, binding) in bindings {
            let rules = objects.rules(binding);
            let scope = scopes.entry(binding.namespace.clone()).or_default();
            for (subject, reason) in &binding.subjects {
                let grants = match subject {
                    Subject::User(name) => scope.users.entry(name.clone()),
                    Subject::Group(name) => scope.groups.entry(name.clone()),
                };
                grants.or_default().push(Grant {
                    rules: rules.clone(),
                    reason: reason.clone(),
                });
            }
        }
        Index { scopes }
    }

    /// Iterates over the grants to the user and its groups, first cluster-wide and then in
    /// `namespace`.
    fn grants<'a>(&'a self, user: &'a User, namespace: &'a str) -> impl Iterator<Item = &'a Grant> {
        let own = (!namespace.is_empty())
            .then(|| self.scopes.get(namespace))
            .flatten();
        self.scopes
            .get("")
            .into_iter()
            .chain(own)
            .flat_map(move |scope| {
                let by_groups = user
                    .groups
                    .iter()
                    .filter_map(|group| scope.groups.get(group));
                scope
                    .users
                    .get(&user.name)
                    .into_iter()
                    .chain(by_groups)
                    .flatten()
            })
    }

    /// Allows the request if any rule bound to the user does. A denial names the bound roles that
    /// do not exist.
    pub fn authorize(&self, request: &Attributes<'_>) -> Decision {
        let mut missing = Vec::new();
        for grant in self.grants(request.user, request.namespace) {
            match &grant.rules {
                Ok(rules) if rules.iter().any(|rule| rule.allows(request)) => {
                    return Decision::AllowedBy(grant.reason.clone());
                }
                Ok(_) => {}
                Err(problem) => missing.push(problem.as_str()),
            }
        }
        missing.sort_unstable();
        missing.dedup();
        Decision::Denied(match missing.as_slice() {
            [] => String::new(),
            [problem] => format!("RBAC: {problem}"),
            problems => format!("RBAC: [{}]", problems.join(", ")),
        })
    }

    /// Collects all rules that are bound to the user, cluster-wide and in `namespace`.
    pub fn rights(&self, user: &User, namespace: &str) -> Rights {
        let (mut rights, mut roles) = (Rights::default(), HashSet::new());
        for grant in self.grants(user, namespace) {
            match &grant.rules {
                // Each role is listed once, so that many small bindings cannot multiply a large
                // role.
                Ok(rules) if !roles.insert(Arc::as_ptr(rules)) => {}
                Ok(rules) => rights.rules.extend(rules.iter().cloned()),
                Err(problem) => rights.problems.push(problem.clone()),
            }
        }
        rights
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn objects() -> Objects {
        let mut objects = Objects::default();
        let role = |verb: &str, resource: &str| {
            let rule = json!({ "verbs": [verb], "apiGroups": [""], "resources": [resource] });
            (1, Arc::new(Rule::of_role(&json!({ "rules": [rule] }))))
        };
        let binding = |namespace: &str, kind: &str, role: &str, subjects: Value| {
            let metadata = json!({ "name": "b", "namespace": namespace });
            let role = json!({ "kind": kind, "name": role });
            (
                1,
                Arc::new(Binding::of(
                    &json!({ "metadata": metadata, "roleRef": role, "subjects": subjects }),
                )),
            )
        };
        let user = |name: &str| json!({ "kind": "User", "name": name });
        objects
            .cluster_roles
            .0
            .insert("nodes".into(), role("get", "nodes"));
        objects
            .cluster_roles
            .0
            .insert("pods".into(), role("get", "pods"));
        objects
            .roles
            .0
            .insert("a/secrets".into(), role("get", "secrets"));
        let add = |to: &mut Parsed<Binding>, binding| {
            drop(to.0.insert(to.0.len().to_string().into(), binding))
        };
        add(
            &mut objects.cluster_bindings,
            binding(
                "",
                "ClusterRole",
                "nodes",
                json!([{ "kind": "Group", "name": "ops" }]),
            ),
        );
        add(
            &mut objects.bindings,
            binding(
                "a",
                "ClusterRole",
                "pods",
                json!([user("bob"), { "kind": "ServiceAccount", "name": "robot" }]),
            ),
        );
        add(
            &mut objects.bindings,
            binding("a", "Role", "secrets", json!([user("eve")])),
        );
        add(
            &mut objects.bindings,
            binding("b", "Role", "secrets", json!([user("eve")])),
        );
        objects
    }

    #[test]
    fn bindings_hold_where_they_are() {
        let index = Index::new(&objects());
        let bob = User::new("bob", &["ops"]);
        let eve = User::new("eve", &[]);
        let robot = User::new("system:serviceaccount:a:robot", &[]);
        let table = [
            (&bob, "nodes", "", true),
            (&bob, "pods", "a", true),
            (&bob, "pods", "b", false),
            (&bob, "pods", "", false),
            (&robot, "pods", "a", true),
            (&eve, "secrets", "a", true),
            (&eve, "secrets", "b", false),
            (&eve, "nodes", "", false),
        ];
        for (user, resource, namespace, expected) in table {
            let request = Attributes {
                user,
                verb: "get",
                group: "",
                resource,
                subresource: "",
                namespace,
                name: "x",
                path: "",
            };
            let decision = index.authorize(&request);
            assert_eq!(
                decision.is_allowed(),
                expected,
                "{} {resource} {namespace}",
                user.name
            );
            if (user.name.as_str(), namespace) == ("eve", "b") {
                let reason = r#"RBAC: role.rbac.authorization.k8s.io "secrets" not found"#;
                assert_eq!(decision, Decision::Denied(reason.to_owned()));
            }
        }
        assert_eq!(index.rights(&bob, "a").rules.len(), 2);
        assert_eq!(index.rights(&bob, "").rules.len(), 1);
    }
}
