//! The security contexts of a pod and of one of its containers, merged: what the container says
//! wins.

use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, SeccompProfile};
use nodeagent_resources::spec;
use nodeagent_runtime::{AppArmor, Seccomp, Security};

/// What holds where neither the pod nor the container says anything.
#[derive(Clone, Copy, Debug)]
pub struct Defaults<'a> {
    /// Where `Localhost` profiles of seccomp lie.
    pub seccomp_profiles: &'a Path,
    /// Containers that ask for nothing are held to `RuntimeDefault`.
    pub seccomp: bool,
    /// The same for AppArmor.
    pub apparmor: bool,
}

/// Returns true where containerd's CRI gives containers its default profile: the kernel enforces
/// AppArmor, and the parser is installed.
pub fn can_load_apparmor_profiles() -> bool {
    crate::admission::has_apparmor() && Path::new("/sbin/apparmor_parser").exists()
}

pub fn merged(pod: &Pod, container: &Container, defaults: Defaults<'_>) -> Security {
    let of_pod = spec::spec(pod).security_context.clone().unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let capabilities = own.capabilities.unwrap_or_default();
    let mut groups = of_pod.supplemental_groups.unwrap_or_default();
    groups.extend(of_pod.fs_group);
    Security {
        privileged: own.privileged.unwrap_or(false),
        run_as_user: own.run_as_user.or(of_pod.run_as_user),
        run_as_group: own.run_as_group.or(of_pod.run_as_group),
        run_as_non_root: own
            .run_as_non_root
            .or(of_pod.run_as_non_root)
            .unwrap_or(false),
        supplemental_groups: groups,
        read_only_root_filesystem: own.read_only_root_filesystem.unwrap_or(false),
        allow_privilege_escalation: own.allow_privilege_escalation,
        capabilities_add: capabilities.add.unwrap_or_default(),
        capabilities_drop: capabilities.drop.unwrap_or_default(),
        unmasked_proc: own.proc_mount.as_deref() == Some("Unmasked"),
        strict_groups: of_pod.supplemental_groups_policy.as_deref() == Some("Strict"),
        seccomp: seccomp(own.seccomp_profile.or(of_pod.seccomp_profile), defaults),
        apparmor: apparmor(
            own.app_armor_profile
                .or_else(|| annotated_unconfined(pod, container))
                .or(of_pod.app_armor_profile),
            defaults,
        ),
    }
}

/// The pod's own, over what containerd's CRI gives every network of a pod since 2.0: any user may
/// listen on any port, and ping. Images that run as another user than root rely on that.
pub fn sysctls(pod: &Pod, has_all_groups: bool) -> BTreeMap<String, String> {
    let spec = spec::spec(pod);
    let usual = [
        ("net.ipv4.ip_unprivileged_port_start", "0", true),
        (
            "net.ipv4.ping_group_range",
            "0 2147483647",
            has_all_groups && spec.host_users != Some(false),
        ),
    ];
    let own = spec
        .security_context
        .iter()
        .flat_map(|security| security.sysctls.iter().flatten());
    let mut all: BTreeMap<String, String> = own
        .map(|sysctl| (sysctl.name.clone(), sysctl.value.clone()))
        .collect();
    for (name, value, applies) in usual {
        if applies
            && !spec::is_host_network(pod)
            && !all.keys().any(|own| own.replace('/', ".") == name)
        {
            all.insert(name.to_owned(), value.to_owned());
        }
    }
    all
}

fn seccomp(profile: Option<SeccompProfile>, defaults: Defaults<'_>) -> Seccomp {
    match profile {
        None if defaults.seccomp => Seccomp::RuntimeDefault,
        None => Seccomp::Unconfined,
        Some(profile) => match (profile.type_.as_str(), profile.localhost_profile) {
            ("RuntimeDefault", _) => Seccomp::RuntimeDefault,
            ("Localhost", Some(file)) => Seccomp::Localhost(defaults.seccomp_profiles.join(file)),
            _ => Seccomp::Unconfined,
        },
    }
}

fn apparmor(profile: Option<AppArmorProfile>, defaults: Defaults<'_>) -> AppArmor {
    match profile.map(|profile| (profile.type_, profile.localhost_profile)) {
        None if defaults.apparmor => AppArmor::RuntimeDefault,
        Some((kind, _)) if kind == "RuntimeDefault" => AppArmor::RuntimeDefault,
        Some((kind, Some(name))) if kind == "Localhost" => AppArmor::Localhost(name),
        _ => AppArmor::Unconfined,
    }
}

/// Reads the annotation that older manifests have in place of the field. The API server converts
/// it, but does not see a static pod.
fn annotated_unconfined(pod: &Pod, container: &Container) -> Option<AppArmorProfile> {
    let key = format!(
        "container.apparmor.security.beta.kubernetes.io/{}",
        container.name
    );
    let is_unconfined = spec::is_static(pod)
        && keelson_client::annotation(&pod.metadata, &key) == Some("unconfined");
    is_unconfined.then(|| AppArmorProfile {
        type_: "Unconfined".to_owned(),
        localhost_profile: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_container_overrides_the_pod() {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "securityContext": {"runAsUser": 1000, "runAsNonRoot": true, "fsGroup": 7, "supplementalGroups": [5],
                "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "a", "securityContext": {"runAsUser": 2000, "runAsNonRoot": false,
                "seccompProfile": {"type": "Localhost", "localhostProfile": "own.json"},
                "capabilities": {"add": ["NET_ADMIN"], "drop": ["ALL"]}}}, {"name": "b"}]
        }}))
        .expect("a pod");
        let containers = spec::app_containers(&pod);
        let defaults = Defaults {
            seccomp_profiles: Path::new("/profiles"),
            seccomp: false,
            apparmor: false,
        };
        let a = merged(&pod, &containers[0], defaults);
        assert_eq!(
            (a.run_as_user, a.run_as_non_root, a.supplemental_groups),
            (Some(2000), false, vec![5, 7])
        );
        assert_eq!(
            (a.capabilities_add, a.capabilities_drop),
            (vec!["NET_ADMIN".to_owned()], vec!["ALL".to_owned()])
        );
        let b = merged(&pod, &containers[1], defaults);
        assert_eq!((b.run_as_user, b.run_as_non_root), (Some(1000), true));
        assert_eq!(
            (a.seccomp, b.seccomp),
            (
                Seccomp::Localhost("/profiles/own.json".into()),
                Seccomp::RuntimeDefault
            )
        );
        assert_eq!(seccomp(None, defaults), Seccomp::Unconfined);
        assert_eq!(
            seccomp(
                None,
                Defaults {
                    seccomp: true,
                    ..defaults
                }
            ),
            Seccomp::RuntimeDefault
        );
    }

    #[test]
    fn a_container_that_names_no_apparmor_profile_gets_the_default_where_that_can_be_loaded() {
        let unconfined = json!({"appArmorProfile": {"type": "Unconfined"}});
        for (context, can_load, expected) in [
            (json!({}), true, AppArmor::RuntimeDefault),
            (json!({}), false, AppArmor::Unconfined),
            (unconfined, true, AppArmor::Unconfined),
        ] {
            let pod = crate::fixtures::pod(
                json!({"securityContext": context, "containers": [{"name": "a"}]}),
            );
            let defaults = Defaults {
                seccomp_profiles: Path::new("/"),
                seccomp: false,
                apparmor: can_load,
            };
            assert_eq!(
                merged(&pod, &spec::app_containers(&pod)[0], defaults).apparmor,
                expected
            );
        }
    }

    #[test]
    fn low_ports_are_open_to_all_users_of_a_pods_own_network() {
        let values = |spec: serde_json::Value| -> Vec<String> {
            sysctls(&crate::fixtures::pod(spec), true)
                .into_values()
                .collect()
        };
        let own =
            serde_json::json!([{"name": "net/ipv4/ip_unprivileged_port_start", "value": "1024"}]);
        assert_eq!(values(serde_json::json!({})), ["0", "0 2147483647"]);
        assert_eq!(values(serde_json::json!({"hostUsers": false})), ["0"]);
        assert_eq!(
            values(serde_json::json!({"securityContext": {"sysctls": own}})),
            ["0 2147483647", "1024"]
        );
        assert!(values(serde_json::json!({"hostNetwork": true})).is_empty());
    }
}
