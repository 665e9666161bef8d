//! Section 5.1: who was given dangerous permissions. What the cluster's own components have is left
//! out.

use std::collections::HashMap;

use serde_json::Value;

use super::objects::{Objects, full_name, items, name, namespace};
use super::report::{Report, unless_found};
use super::{Outcome, Status};

const REVIEW: &str = "kubectl edit clusterrolebinding NAME (or rolebinding -n NAMESPACE NAME), and remove who does not need it";
const RBAC: &str = "rbac.authorization.k8s.io";
const WRITE: &[&str] = &["create", "update", "patch", "delete"];

/// Verbs, API group and resources: a rule that allows any combination has the permission.
type Permission = (
    &'static [&'static str],
    &'static str,
    &'static [&'static str],
);

const PERMISSIONS: [(&str, &str, &[Permission]); 8] = [
    (
        "5.1.2",
        "read Secrets",
        &[(&["get", "list", "watch"], "", &["secrets"])],
    ),
    ("5.1.4", "create pods", &[(&["create"], "", &["pods"])]),
    (
        "5.1.8",
        "bind, escalate or impersonate",
        &[
            (&["bind", "escalate"], RBAC, &["roles", "clusterroles"]),
            (
                &["impersonate"],
                "",
                &["users", "groups", "serviceaccounts"],
            ),
        ],
    ),
    (
        "5.1.9",
        "create PersistentVolumes",
        &[(&["create"], "", &["persistentvolumes"])],
    ),
    (
        "5.1.10",
        "use nodes/proxy",
        &[(&["get", "create"], "", &["nodes/proxy"])],
    ),
    (
        "5.1.11",
        "approve CertificateSigningRequests",
        &[(
            &["update", "patch"],
            "certificates.k8s.io",
            &["certificatesigningrequests/approval"],
        )],
    ),
    (
        "5.1.12",
        "change admission webhooks",
        &[(
            WRITE,
            "admissionregistration.k8s.io",
            &[
                "validatingwebhookconfigurations",
                "mutatingwebhookconfigurations",
            ],
        )],
    ),
    (
        "5.1.13",
        "create service account tokens",
        &[(&["create"], "", &["serviceaccounts/token"])],
    ),
];

/// One subject of a binding, with the rules of its role.
struct Grant<'a> {
    binding: &'a Value,
    subject: &'a Value,
    rules: &'a [Value],
}

pub fn evaluate(report: &mut Report, objects: &Objects) {
    let grants = grants(objects);
    let is_admin = |grant: &Grant| grant.binding["roleRef"]["name"] == "cluster-admin";
    report.add(
        "5.1.1",
        "Only those who need it have cluster-admin",
        holders(&grants, is_admin),
    );
    for (id, what, permissions) in PERMISSIONS {
        let has_it = |grant: &Grant| {
            grant
                .rules
                .iter()
                .any(|rule| permissions.iter().any(|it| allows(rule, it)))
        };
        report.add(
            id,
            &format!("Only those who need it may {what}"),
            holders(&grants, has_it),
        );
    }
    let has_wildcard = |rule: &Value| {
        ["verbs", "apiGroups", "resources"]
            .iter()
            .any(|field| has(&rule[field], "*"))
    };
    let roles = objects
        .roles
        .iter()
        .filter(|role| !is_built_in(role) && items(&role["rules"]).iter().any(has_wildcard));
    let remediation =
        "kubectl edit clusterrole NAME (or role -n NAMESPACE NAME), and list what is needed";
    let outcome = unless_found(
        &roles.map(full_name).collect::<Vec<_>>(),
        Status::Warn,
        remediation,
    );
    report.add("5.1.3", "Roles have no wildcards", outcome);

    let is_default = |grant: &&Grant| {
        grant.subject["kind"] == "ServiceAccount" && grant.subject["name"] == "default"
    };
    let bound: Vec<String> = grants.iter().filter(is_default).map(describe).collect();
    let remediation = "kubectl create serviceaccount NAME, and bind the role to that one";
    report.add(
        "5.1.5",
        "Default service accounts have no roles",
        unless_found(&bound, Status::Fail, remediation),
    );
    let mounts_token = |pod: &&Value| {
        let is_token = |volume: &Value| {
            volume["name"]
                .as_str()
                .is_some_and(|name| name.starts_with("kube-api-access-"))
        };
        pod["spec"]["serviceAccountName"] == "default"
            && items(&pod["spec"]["volumes"]).iter().any(is_token)
    };
    let pods: Vec<String> = objects
        .pods
        .iter()
        .filter(mounts_token)
        .map(full_name)
        .collect();
    let remediation = r#"kubectl patch serviceaccount default -n NAMESPACE -p '{"automountServiceAccountToken":false}'"#;
    let outcome = unless_found(&pods, Status::Warn, remediation);
    report.add(
        "5.1.6",
        "Pods without a service account of their own mount no token",
        outcome,
    );

    // Members of the group are known only by their credentials, but a role can hand it out.
    let can_join = |rule: &Value| {
        let names = &rule["resourceNames"];
        allows(rule, &(&["impersonate"], "", &["groups"]))
            && (items(names).is_empty() || has(names, "system:masters"))
    };
    let outcome = holders(&grants, |grant| {
        namespace(grant.binding).is_empty() && grant.rules.iter().any(can_join)
    });
    report.add(
        "5.1.7",
        "No binding lets anybody act as system:masters, which admin.kubeconfig is in",
        outcome,
    );
}

fn grants(objects: &Objects) -> Vec<Grant<'_>> {
    let roles: HashMap<(&str, &str), &Value> = objects
        .roles
        .iter()
        .map(|role| ((namespace(role), name(role)), role))
        .collect();
    let mut grants = Vec::new();
    for binding in &objects.bindings {
        let scope = if binding["roleRef"]["kind"] == "Role" {
            namespace(binding)
        } else {
            ""
        };
        let role = roles.get(&(
            scope,
            binding["roleRef"]["name"].as_str().unwrap_or_default(),
        ));
        let rules = role.map_or(&[][..], |role| items(&role["rules"]));
        let subjects = items(&binding["subjects"])
            .iter()
            .filter(|subject| !(is_built_in(binding) && is_component(subject)));
        grants.extend(subjects.map(|subject| Grant {
            binding,
            subject,
            rules,
        }));
    }
    grants
}

fn is_built_in(object: &Value) -> bool {
    object["metadata"]["labels"]["kubernetes.io/bootstrapping"] == "rbac-defaults"
}

fn is_component(subject: &Value) -> bool {
    let name = subject["name"].as_str().unwrap_or_default();
    let is_reserved = name.starts_with("system:")
        || name.starts_with("keelson:")
        || subject["namespace"] == "kube-system";
    is_reserved && !is_everybody(subject) && name != "default"
}

fn is_everybody(subject: &Value) -> bool {
    let everybody = [
        "system:anonymous",
        "system:unauthenticated",
        "system:authenticated",
        "system:serviceaccounts",
    ];
    everybody.iter().any(|name| subject["name"] == *name)
}

/// Whether somebody needs a permission is for a person to say, but everybody does not.
fn holders(grants: &[Grant], has_it: impl Fn(&Grant) -> bool) -> Outcome {
    let (everybody, some): (Vec<&Grant>, Vec<&Grant>) = grants
        .iter()
        .filter(|grant| has_it(grant))
        .partition(|grant| is_everybody(grant.subject));
    let status = if everybody.is_empty() {
        Status::Warn
    } else {
        Status::Fail
    };
    unless_found(
        &everybody
            .into_iter()
            .chain(some)
            .map(describe)
            .collect::<Vec<_>>(),
        status,
        REVIEW,
    )
}

fn describe(grant: &Grant) -> String {
    let [kind, name] =
        ["kind", "name"].map(|field| grant.subject[field].as_str().unwrap_or_default());
    format!("{kind} {name} (binding {})", full_name(grant.binding))
}

fn has(list: &Value, item: &str) -> bool {
    items(list).iter().any(|own| own == item)
}

fn allows(rule: &Value, (verbs, group, resources): &Permission) -> bool {
    let covers = |field: &str, item: &str| has(&rule[field], item) || has(&rule[field], "*");
    let covers_resource = |resource: &&str| {
        covers("resources", resource)
            || resource
                .split_once('/')
                .is_some_and(|(_, part)| has(&rule["resources"], &format!("*/{part}")))
    };
    verbs.iter().any(|verb| covers("verbs", verb))
        && covers("apiGroups", group)
        && resources.iter().any(covers_resource)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn unmet(rule: Value, subject: Value) -> Vec<(&'static str, Status)> {
        let metadata =
            json!({ "name": "a", "labels": { "kubernetes.io/bootstrapping": "rbac-defaults" } });
        let binding = json!({ "metadata": metadata, "roleRef": { "kind": "ClusterRole", "name": "a" }, "subjects": [subject] });
        let roles = vec![json!({ "metadata": metadata, "rules": [rule] })];
        let mut report = Report::default();
        evaluate(
            &mut report,
            &Objects {
                roles,
                bindings: vec![binding],
                ..Objects::default()
            },
        );
        report.unmet()
    }

    #[test]
    fn a_permission_is_a_warning_for_a_user_and_a_failure_for_everybody() {
        let rule =
            |verb, resource| json!({ "verbs": [verb], "apiGroups": [""], "resources": [resource] });
        let named = |name| json!({ "kind": "Group", "name": name });
        assert_eq!(
            unmet(rule("list", "secrets"), named("system:kube-scheduler")),
            []
        );
        assert_eq!(unmet(rule("list", "pods"), named("team")), []);
        assert_eq!(
            unmet(rule("list", "secrets"), named("team")),
            [("5.1.2", Status::Warn)]
        );
        assert_eq!(
            unmet(rule("*", "*/proxy"), named("system:authenticated")),
            [("5.1.10", Status::Fail)]
        );
        let default =
            json!({ "kind": "ServiceAccount", "name": "default", "namespace": "kube-system" });
        assert_eq!(
            unmet(rule("list", "pods"), default),
            [("5.1.5", Status::Fail)]
        );
    }
}
