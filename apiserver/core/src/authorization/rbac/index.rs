//! Bindings by subject, each with the rules of its role.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    super::{Attributes, Decision, Rights, Rule},
    binding::{Binding, Reference, Subject},
};
use crate::{cache::Snapshot, user::User};

/// Objects of one kind as they were read, by their keys in the cache.
struct Read<T>(HashMap<Box<str>, (i64, Arc<T>)>);

impl<T> Default for Read<T> {
    fn default() -> Self {
        Read(HashMap::new())
    }
}

impl<T> Read<T> {
    /// Reads what is new, forgets what is gone.
    fn renew(&mut self, snapshot: &Snapshot, read: fn(&Value) -> T) {
        let mut known = std::mem::take(&mut self.0);
        self.0.reserve(snapshot.len());
        for entry in snapshot.iter() {
            let same = known.remove_entry(entry.key()).filter(|(_, (revision, _))| *revision == entry.revision());
            if let Some((key, known)) = same {
                self.0.insert(key, known);
                continue;
            }
            match entry.value() {
                Ok(object) => drop(self.0.insert(entry.key().into(), (entry.revision(), Arc::new(read(&object))))),
                Err(error) => tracing::error!(%error, "a role or binding counts for nothing"),
            }
        }
    }

    fn get(&self, key: &str) -> Option<&Arc<T>> {
        self.0.get(key).map(|(_, object)| object)
    }
}

#[derive(Default)]
pub(super) struct Objects {
    cluster_roles: Read<Vec<Rule>>,
    roles: Read<Vec<Rule>>,
    cluster_bindings: Read<Binding>,
    bindings: Read<Binding>,
}

impl Objects {
    /// Snapshots of cluster roles, roles, and the bindings of both, in this order.
    pub fn read(&mut self, [cluster_roles, roles, cluster_bindings, bindings]: &[Arc<Snapshot>; 4]) {
        self.cluster_roles.renew(cluster_roles, Rule::of_role);
        self.roles.renew(roles, Rule::of_role);
        self.cluster_bindings.renew(cluster_bindings, Binding::of);
        self.bindings.renew(bindings, Binding::of);
    }

    fn rules(&self, binding: &Binding) -> Result<Arc<Vec<Rule>>, String> {
        let (found, kind, name) = match &binding.role {
            Reference::Cluster(name) => (self.cluster_roles.get(name), "clusterrole", name),
            Reference::Own(name) => (self.roles.get(&format!("{}/{name}", binding.namespace)), "role", name),
        };
        found.cloned().ok_or_else(|| format!("{kind}.{} {name:?} not found", super::GROUP))
    }
}

#[derive(Default)]
pub(super) struct Index {
    /// By namespace; those of the empty one count everywhere.
    scopes: HashMap<String, Scope>,
}

#[derive(Default)]
struct Scope {
    users: HashMap<String, Vec<Grant>>,
    groups: HashMap<String, Vec<Grant>>,
}

struct Grant {
    /// Or that there is no such role.
    rules: Result<Arc<Vec<Rule>>, String>,
    reason: Arc<str>,
}

impl Index {
    pub fn new(objects: &Objects) -> Index {
        let mut scopes: HashMap<String, Scope> = HashMap::new();
        let bindings = objects.cluster_bindings.0.values().chain(objects.bindings.0.values());
        for (_, binding) in bindings {
            let rules = objects.rules(binding);
            let scope = scopes.entry(binding.namespace.clone()).or_default();
            for (subject, reason) in &binding.subjects {
                let grants = match subject {
                    Subject::User(name) => scope.users.entry(name.clone()),
                    Subject::Group(name) => scope.groups.entry(name.clone()),
                };
                grants.or_default().push(Grant { rules: rules.clone(), reason: reason.clone() });
            }
        }
        Index { scopes }
    }

    fn grants<'a>(&'a self, user: &'a User, namespace: &'a str) -> impl Iterator<Item = &'a Grant> {
        let own = (!namespace.is_empty()).then(|| self.scopes.get(namespace)).flatten();
        self.scopes.get("").into_iter().chain(own).flat_map(move |scope| {
            let by_groups = user.groups.iter().filter_map(|group| scope.groups.get(group));
            scope.users.get(&user.name).into_iter().chain(by_groups).flatten()
        })
    }

    pub fn authorize(&self, asked: &Attributes<'_>) -> Decision {
        let mut missing = Vec::new();
        for grant in self.grants(asked.user, asked.namespace) {
            match &grant.rules {
                Ok(rules) if rules.iter().any(|rule| rule.allows(asked)) => {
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

    pub fn rights(&self, user: &User, namespace: &str) -> Rights {
        let (mut rights, mut roles) = (Rights::default(), HashSet::new());
        for grant in self.grants(user, namespace) {
            match &grant.rules {
                // Small bindings must not multiply a large role.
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
            (1, Arc::new(Binding::of(&json!({ "metadata": metadata, "roleRef": role, "subjects": subjects }))))
        };
        let user = |name: &str| json!({ "kind": "User", "name": name });
        objects.cluster_roles.0.insert("nodes".into(), role("get", "nodes"));
        objects.cluster_roles.0.insert("pods".into(), role("get", "pods"));
        objects.roles.0.insert("a/secrets".into(), role("get", "secrets"));
        let add = |to: &mut Read<Binding>, binding| drop(to.0.insert(to.0.len().to_string().into(), binding));
        add(
            &mut objects.cluster_bindings,
            binding("", "ClusterRole", "nodes", json!([{ "kind": "Group", "name": "ops" }])),
        );
        add(
            &mut objects.bindings,
            binding("a", "ClusterRole", "pods", json!([user("bob"), { "kind": "ServiceAccount", "name": "robot" }])),
        );
        add(&mut objects.bindings, binding("a", "Role", "secrets", json!([user("eve")])));
        add(&mut objects.bindings, binding("b", "Role", "secrets", json!([user("eve")])));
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
            let asked =
                Attributes { user, verb: "get", group: "", resource, subresource: "", namespace, name: "x", path: "" };
            let decision = index.authorize(&asked);
            assert_eq!(decision.is_allowed(), expected, "{} {resource} {namespace}", user.name);
            if (user.name.as_str(), namespace) == ("eve", "b") {
                let reason = r#"RBAC: role.rbac.authorization.k8s.io "secrets" not found"#;
                assert_eq!(decision, Decision::Denied(reason.to_owned()));
            }
        }
        assert_eq!(index.rights(&bob, "a").rules.len(), 2);
        assert_eq!(index.rights(&bob, "").rules.len(), 1);
    }
}
