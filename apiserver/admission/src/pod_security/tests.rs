use serde_json::json;

use super::labels::Version;
use super::*;

fn standard(level: Level, minor: Option<i64>) -> Standard {
    Standard {
        level,
        version: minor.map_or(Version::Latest, Version::Minor),
    }
}

fn reasons(standard: Standard, spec: &Value) -> Vec<&'static str> {
    let pod = json!({ "spec": spec });
    checks::violations(standard, &Pod::of(&pod))
        .iter()
        .map(|found| found.reason)
        .collect()
}

fn policy(labels: &[(&str, &'static str)]) -> Policy {
    Policy::read(Standards::default(), |key| {
        let mode = key.strip_prefix("pod-security.kubernetes.io/")?;
        labels
            .iter()
            .find(|(label, _)| *label == mode)
            .map(|(_, value)| *value)
    })
}

#[test]
fn a_plain_pod_is_baseline_and_not_restricted() {
    let pod = json!({"spec": {"containers": [{"name": "web"}]}});
    assert_eq!(
        describe(standard(Level::Baseline, None), &Pod::of(&pod)),
        None
    );
    assert_eq!(
        describe(standard(Level::Restricted, None), &Pod::of(&pod)).unwrap(),
        "PodSecurity \"restricted:latest\": \
         allowPrivilegeEscalation != false (container \"web\" must set securityContext.allowPrivilegeEscalation=false), \
         unrestricted capabilities (container \"web\" must set securityContext.capabilities.drop=[\"ALL\"]), \
         runAsNonRoot != true (pod or container \"web\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or container \"web\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
}

#[test]
fn every_baseline_check_names_who_set_what() {
    let unconfined = json!({"type": "Unconfined"});
    let context = json!({"privileged": true, "procMount": "Unmasked", "capabilities": {"add": ["NET_RAW", "CHOWN", "BPF"]},
        "appArmorProfile": unconfined, "seLinuxOptions": {"user": "u"}, "windowsOptions": {"hostProcess": true}});
    let pod = json!({
        "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}},
        "spec": {
            "hostNetwork": true, "hostIPC": true, "volumes": [{"name": "root", "hostPath": {"path": "/"}}],
            "securityContext": {"seccompProfile": unconfined, "seLinuxOptions": {"type": "spc_t"}, "sysctls": [{"name": "kernel.sem"}]},
            "containers": [{"name": "a", "ports": [{"hostPort": 80}, {"hostPort": 443}], "livenessProbe": {"httpGet": {"host": "h"}}}],
            "initContainers": [{"name": "b", "ports": [{"hostPort": 80}], "securityContext": context}],
        },
    });
    let found = checks::violations(standard(Level::Baseline, None), &Pod::of(&pod));
    assert_eq!(
        Vec::from_iter(found.iter().map(|found| found.detail.as_str())),
        [
            r#"container "b" and annotation must not set AppArmor profile type to "Unconfined", "container.apparmor.security.beta.kubernetes.io/a="unconfined"""#,
            r#"container "b" must not include "BPF", "NET_RAW" in securityContext.capabilities.add"#,
            "hostNetwork=true, hostIPC=true",
            r#"volume "root""#,
            r#"containers "b", "a" use hostPorts 443, 80"#,
            r#"container "a" uses probe or lifecycle host "h""#,
            r#"container "b" must not set securityContext.privileged=true"#,
            r#"container "b" must not set securityContext.procMount to "Unmasked""#,
            r#"pod and container "b" set forbidden securityContext.seLinuxOptions: type "spc_t"; user may not be set"#,
            r#"pod must not set securityContext.seccompProfile.type to "Unconfined""#,
            "kernel.sem",
            r#"container "b" must not set securityContext.windowsOptions.hostProcess=true"#,
        ]
    );
}

#[test]
fn a_version_holds_a_namespace_to_the_rules_of_its_time() {
    let hardened = json!({"name": "a", "securityContext": {"allowPrivilegeEscalation": false, "procMount": "Unmasked",
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"}, "runAsUser": 0}});
    let mapped = json!({"hostUsers": false, "containers": [hardened]});
    let windows = json!({"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "a"}]});
    let tuned = json!({"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_rmem"}]}});
    let mounting = json!({"volumes": [{"name": "v", "hostPath": {}}, {"name": "w", "image": {}}]});
    let table: [(&Value, Level, i64, &[&str]); 10] = [
        (&mapped, Level::Baseline, 34, &["procMount"]),
        (&mapped, Level::Baseline, 35, &[]),
        (
            &mapped,
            Level::Restricted,
            34,
            &["procMount", "runAsNonRoot != true", "runAsUser=0"],
        ),
        (&mapped, Level::Restricted, 99, &["procMount"]),
        (&windows, Level::Restricted, 7, &[]),
        (
            &windows,
            Level::Restricted,
            21,
            &["allowPrivilegeEscalation != false", "seccompProfile"],
        ),
        (&windows, Level::Restricted, 25, &[]),
        (&tuned, Level::Baseline, 31, &["forbidden sysctls"]),
        (&tuned, Level::Baseline, 32, &[]),
        (
            &mounting,
            Level::Restricted,
            0,
            &["restricted volume types"],
        ),
    ];
    for (spec, level, minor, expected) in table {
        assert_eq!(
            reasons(standard(level, Some(minor)), spec),
            expected,
            "{level:?} {minor} {spec}"
        );
    }
}

#[test]
fn what_is_enforced_is_warned_of_unless_the_labels_say_otherwise() {
    let enforced = [("enforce", "baseline"), ("enforce-version", "v1.30")];
    assert_eq!(policy(&enforced).warn, standard(Level::Baseline, Some(30)));
    assert_eq!(
        policy(&[enforced[0], enforced[1], ("warn", "privileged")]).warn,
        Standard::default()
    );
    assert!(policy(&[]).allows_all());
}

#[test]
fn labels_that_cannot_be_read_enforce_the_most() {
    let policy = policy(&[
        ("enforce", "strict"),
        ("enforce-version", "v1.03"),
        ("warn", ""),
    ]);
    assert_eq!(
        (policy.enforce, policy.warn),
        (standard(Level::Restricted, None), Standard::default())
    );
    assert_eq!(policy.mistakes.len(), 3);
}

#[test]
fn pods_that_fail_alike_share_a_warning() {
    let pod = |name: &str, field: &str| json!({"metadata": {"name": name}, "spec": {field: true}});
    let pods = [
        pod("a", "hostPID"),
        pod("b", "hostUsers"),
        pod("c", "hostIPC"),
        pod("d", "hostIPC"),
    ];
    assert_eq!(
        existing::warnings("shop", standard(Level::Baseline, None), pods.into_iter()),
        [
            "existing pods in namespace \"shop\" violate the new PodSecurity enforce level \"baseline:latest\"",
            "a (and 2 other pods): host namespaces",
        ]
    );
}
