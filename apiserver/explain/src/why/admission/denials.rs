//! Requests of service accounts that the authorizer denied, and the smallest role that would allow
//! them.

use std::collections::{BTreeMap, BTreeSet};

use apiserver_cluster::observed::{Access, Noted};
use apiserver_registry::user::User;
use keelson_grpc::observation::Seen;
use keelson_process::terminal::quoted;
use serde_json::{Value, json};

use crate::why::prelude::*;

/// With more, the names are taken to be of objects that come and go.
const MAX_NAMES: usize = 3;

fn accounts(binding: &Binding) -> impl Iterator<Item = Ref> {
    let subjects = binding
        .subjects
        .iter()
        .filter(|subject| subject.kind == "ServiceAccount");
    subjects.map(|it| {
        Ref::new(
            &it.kind,
            non_empty(&it.namespace).unwrap_or(&binding.namespace),
            &it.name,
        )
    })
}

fn user_name(account: &Ref) -> String {
    format!(
        "{}{}:{}",
        User::SERVICE_ACCOUNT,
        account.namespace,
        account.name
    )
}

pub fn binding(inquiry: &Inquiry, binding: &Binding) -> Finding {
    let (roles, within) = if binding.role_ref.kind == "Role" {
        ("roles", &*binding.namespace)
    } else {
        ("clusterroles", "")
    };
    let role = inquiry.if_missing((RBAC, roles), within, &binding.role_ref.name, binding);
    let subjects = accounts(binding)
        .filter_map(|it| inquiry.if_missing(ACCOUNTS, &it.namespace, &it.name, binding));
    // Bindings are often made before what they name.
    let missing = role
        .into_iter()
        .chain(subjects)
        .map(|problem| problem.advisory(true));
    let denied = accounts(binding).flat_map(|account| of_account(inquiry, account, |_| true));
    Finding::new(
        format!("has {}", counted(binding.subjects.len(), "subject")),
        missing,
    )
    .and(denied)
}

pub fn of_pod(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let account = Ref::new(
        "ServiceAccount",
        &pod.namespace,
        &pod.spec.service_account_name,
    );
    of_account(inquiry, account, |it| {
        it.what.pod == pod.name && i64::from(it.seconds_ago) <= inquiry.age(pod.created)
    })
}

/// Returns a problem for each namespace in which requests were denied, and would be denied still.
pub fn of_account(
    inquiry: &Inquiry,
    account: Ref,
    is_meant: impl Fn(&Noted<Access>) -> bool,
) -> Vec<Problem> {
    let (user, mut by_scope, mut reason) = (
        user_name(&account),
        BTreeMap::<&str, Vec<_>>::new(),
        String::new(),
    );
    for denial in inquiry
        .sources
        .servers()
        .denials
        .iter()
        .filter(|it| it.what.user == user && is_meant(it))
    {
        if let Some(why) = inquiry.sources.ask.denial(&account.namespace, &denial.what) {
            by_scope
                .entry(&denial.what.namespace)
                .or_default()
                .push(denial);
            reason = why;
        }
    }
    let problems = by_scope.into_iter().map(|(scope, denials)| {
        let times = Times::sum(denials.iter().map(|it| Seen {
            count: it.count,
            seconds_ago: it.seconds_ago,
        }));
        let requests = BTreeSet::from_iter(denials.iter().map(|it| in_words(&it.what)))
            .into_iter()
            .collect();
        let command = grant(&account, scope, &rules(denials.iter().map(|it| &it.what)));
        let near = near_miss(inquiry, &account, &denials[0].what);
        let cause = Forbidden(
            requests,
            scope.into(),
            times,
            command,
            matches!(near, Some(Detail::OtherSubject(..))),
        );
        let problem = cause
            .at(account.clone())
            .keyed(scope)
            .advisory(!times.is_ongoing());
        problem
            .detail(non_empty(&reason).map(|reason| Detail::Authorizer(reason.into())))
            .detail(near)
    });
    problems.collect()
}

fn in_words(access: &Access) -> String {
    let Access {
        verb,
        group,
        resource,
        name,
        ..
    } = access;
    let group = if group.is_empty() {
        String::new()
    } else {
        format!(" (API group {group})")
    };
    format!("{verb} {resource}{group} {name}")
        .trim_end()
        .to_owned()
}

/// Returns the rules of the smallest role.
fn rules<'a>(requests: impl Iterator<Item = &'a Access>) -> Vec<Value> {
    let mut names = BTreeMap::<_, BTreeSet<&str>>::new();
    for Access {
        verb,
        group,
        resource,
        name,
        ..
    } in requests
    {
        names
            .entry((group, resource, verb))
            .or_default()
            .insert(name);
    }
    let mut verbs = BTreeMap::<_, Vec<&String>>::new();
    for ((group, resource, verb), mut names) in names {
        if names.contains("") || names.len() > MAX_NAMES {
            names.clear();
        }
        verbs
            .entry((group, resource, names))
            .or_default()
            .push(verb);
    }
    let rules = verbs.into_iter().map(|((group, resource, names), verbs)| {
        match (resource.starts_with('/'), names.is_empty()) {
            (true, _) => json!({ "nonResourceURLs": [resource], "verbs": verbs }),
            (false, true) => json!({ "apiGroups": [group], "resources": [resource], "verbs": verbs }),
            (false, false) => {
                json!({ "apiGroups": [group], "resources": [resource], "resourceNames": names, "verbs": verbs })
            }
        }
    });
    rules.collect()
}

/// A pod chooses what it asks for, so this is a proposal to review. It creates, and so replaces no
/// role that exists.
fn grant(account: &Ref, scope: &str, rules: &[Value]) -> String {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
    let (kind, within) = if scope.is_empty() {
        ("ClusterRole", String::new())
    } else {
        ("Role", format!(" -n {}", quoted(scope)))
    };
    let suffix = BuildHasherDefault::<DefaultHasher>::default().hash_one((account, rules)) as u16;
    let (name, word) = (
        format!("{}-{suffix:04x}", account.name),
        kind.to_ascii_lowercase(),
    );
    let role = json!({ "apiVersion": format!("{RBAC}/v1"), "kind": kind, "metadata": { "name": name }, "rules": rules });
    let (role, name, subject) = (
        quoted(&role),
        quoted(&name),
        quoted(format_args!("{}:{}", account.namespace, account.name)),
    );
    format!(
        "printf %s {role} | kubectl create{within} -f - && kubectl create{within} {word}binding {name} \
         --{word}={name} --serviceaccount={subject}"
    )
}

/// Finds a binding that was probably meant for this account.
fn near_miss(inquiry: &Inquiry, account: &Ref, denied: &Access) -> Option<Detail> {
    let namespaces = [&account.namespace, &denied.namespace]
        .into_iter()
        .filter(|namespace| !namespace.is_empty());
    let bindings = namespaces
        .flat_map(|namespace| inquiry.entries_if_allowed((RBAC, "rolebindings"), namespace));
    Binding::each(bindings.chain(inquiry.entries_if_allowed((RBAC, "clusterrolebindings"), "")))
        .find_map(|binding| {
            accounts(&binding)
                .filter(|it| it.name == account.name || it.namespace == account.namespace)
                .find_map(|subject| {
                    let (this, role) = (
                        binding.to_ref(),
                        Ref::new(&binding.role_ref.kind, "", &binding.role_ref.name),
                    );
                    if subject == *account {
                        let applies =
                            this.namespace.is_empty() || this.namespace == denied.namespace;
                        return Some(if applies {
                            Detail::RoleLacksRule(this, role)
                        } else {
                            Detail::RoleElsewhere(this, role)
                        });
                    }
                    let as_other = Access {
                        user: user_name(&subject),
                        ..denied.clone()
                    };
                    let is_allowed = inquiry
                        .sources
                        .ask
                        .denial(&subject.namespace, &as_other)
                        .is_none();
                    is_allowed.then_some(Detail::OtherSubject(this, subject))
                })
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_role_has_no_verb_resource_or_name_that_was_not_asked_for() {
        let request = |text: &str| {
            let [verb, group, resource, name] = Vec::from_iter(text.split(',').map(str::to_owned))
                .try_into()
                .expect("four");
            Access {
                user: String::new(),
                pod: String::new(),
                namespace: String::new(),
                verb,
                group,
                resource,
                name,
            }
        };
        let requests = [
            "list,,pods,",
            "watch,,pods,",
            "get,,secrets,db",
            "patch,apps,deployments/scale,web",
            "get,,/metrics,",
        ];
        let expected = [
            json!({ "nonResourceURLs": ["/metrics"], "verbs": ["get"] }),
            json!({ "apiGroups": [""], "resources": ["pods"], "verbs": ["list", "watch"] }),
            json!({ "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["db"], "verbs": ["get"] }),
            json!({ "apiGroups": ["apps"], "resources": ["deployments/scale"], "resourceNames": ["web"], "verbs": ["patch"] }),
        ];
        assert_eq!(rules(requests.map(request).iter()), expected);
    }
}
