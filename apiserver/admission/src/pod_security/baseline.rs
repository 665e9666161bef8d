//! The checks of the level `baseline`: the known ways out of a container.

use std::collections::BTreeSet;

use apiserver_validation::fields::Fields;
use serde_json::Value;

use super::labels::Version;
use super::pod::{Pod, Violation, counted, named, quoted, users, violation};

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// With the minor version since which each is allowed.
const SAFE_SYSCTLS: [(&str, i64); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_notsent_lowat", 37),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.tcp_wmem", 32),
];
const SE_LINUX_TYPES: [(&str, i64); 5] = [
    ("", 0),
    ("container_engine_t", 31),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_t", 0),
];

const HANDLERS: [&[&str]; 5] = [
    &["livenessProbe"],
    &["readinessProbe"],
    &["startupProbe"],
    &["lifecycle", "postStart"],
    &["lifecycle", "preStop"],
];

fn is_listed(list: &[(&str, i64)], name: &str, version: Version) -> bool {
    list.iter()
        .any(|(listed, since)| *listed == name && version.is_since(*since))
}

/// The type of an AppArmor or seccomp profile that is set and confines nothing.
fn unconfined(profile: &Value) -> Vec<String> {
    let is_wrong =
        !profile.is_null() && !matches!(profile.text("type"), "RuntimeDefault" | "Localhost");
    Vec::from_iter(is_wrong.then(|| profile.text("type").to_owned()))
}

pub fn app_armor(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let annotations: BTreeSet<String> = pod
        .metadata
        .entries("annotations")
        .filter(|(key, _)| key.starts_with("container.apparmor.security.beta.kubernetes.io/"))
        .filter(|(_, profile)| {
            !matches!(*profile, "" | "runtime/default") && !profile.starts_with("localhost/")
        })
        .map(|(key, profile)| format!("{key}={profile:?}"))
        .collect();
    let (mut who, mut values) = (Vec::new(), Vec::new());
    if let Some(found) = pod.contexts_with(|context| unconfined(context.sub("appArmorProfile"))) {
        who.push(found.who());
        values.extend(found.values);
    }
    if !annotations.is_empty() {
        who.push(counted("annotation", annotations.len()));
        values.extend(annotations);
    }
    let reason = match values.len() {
        0 => return None,
        1 => "forbidden AppArmor profile",
        _ => "forbidden AppArmor profiles",
    };
    violation(
        reason,
        format!(
            "{} must not set AppArmor profile type to {}",
            who.join(" and "),
            quoted(values)
        ),
    )
}

/// What is said of the containers that add other capabilities than these.
pub fn added_beyond(pod: &Pod<'_>, allowed: &[&str]) -> Option<String> {
    let found = pod.containers_with(|container| {
        let added = container
            .at(&["securityContext", "capabilities"])
            .strings("add");
        added
            .filter(|name| !allowed.contains(name))
            .map(str::to_owned)
            .collect()
    })?;
    Some(format!(
        "{} must not include {} in securityContext.capabilities.add",
        found.who(),
        quoted(&found.values)
    ))
}

pub fn capabilities(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    violation(
        "non-default capabilities",
        added_beyond(pod, &DEFAULT_CAPABILITIES)?,
    )
}

pub fn host_namespaces(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"]
        .into_iter()
        .filter(|field| pod.spec.flag(field) == Some(true));
    let shared: Vec<String> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation {
        reason: "host namespaces",
        detail: shared.join(", "),
    })
}

pub fn host_paths(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let volumes = pod
        .spec
        .items("volumes")
        .iter()
        .filter(|volume| volume.present("hostPath"));
    let names: Vec<&str> = volumes.map(|volume| volume.text("name")).collect();
    (!names.is_empty()).then(|| Violation {
        reason: "hostPath volumes",
        detail: named("volume", &names),
    })
}

pub fn host_ports(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let found = pod.containers_with(|container| {
        let ports = container
            .items("ports")
            .iter()
            .filter_map(|port| port.int("hostPort"));
        ports
            .filter(|port| *port != 0)
            .map(|port| port.to_string())
            .collect()
    })?;
    let (who, noun) = (
        users("container", &found.containers),
        counted("hostPort", found.values.len()),
    );
    violation(
        "hostPort",
        format!("{who} {noun} {}", Vec::from_iter(found.values).join(", ")),
    )
}

/// The node would send requests to any address that the pod names.
pub fn probed_hosts(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    const REASON: &str = "probe or lifecycle host";
    let mut found = pod.containers_with(|container| {
        let actions = HANDLERS
            .iter()
            .flat_map(|path| ["httpGet", "tcpSocket"].map(|way| container.at(path).sub(way)));
        actions
            .map(|action| action.text("host"))
            .filter(|host| !host.is_empty())
            .map(str::to_owned)
            .collect()
    })?;
    found.containers.sort_unstable();
    violation(
        REASON,
        format!(
            "{} {}",
            users("container", &found.containers),
            named(REASON, &Vec::from_iter(found.values))
        ),
    )
}

pub fn privileged(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let who = pod.containers_where(|context| context.flag("privileged") == Some(true))?;
    violation(
        "privileged",
        format!("{who} must not set securityContext.privileged=true"),
    )
}

pub fn proc_mount(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let found = pod.containers_with(|container| {
        let mount = container.at(&["securityContext", "procMount"]).as_str();
        Vec::from_iter(mount.filter(|mount| *mount != "Default").map(str::to_owned))
    })?;
    violation(
        "procMount",
        format!(
            "{} must not set securityContext.procMount to {}",
            found.who(),
            quoted(&found.values)
        ),
    )
}

pub fn se_linux(pod: &Pod<'_>, version: Version) -> Option<Violation> {
    let option = |context: &Value, name: &str| context.sub("seLinuxOptions").text(name).to_owned();
    let wrong_type = |context: &Value| {
        Some(option(context, "type")).filter(|name| !is_listed(&SE_LINUX_TYPES, name, version))
    };
    let sets = |context: &Value, name: &str| !option(context, name).is_empty();
    let who = pod.contexts_where(|context| {
        wrong_type(context).is_some() || sets(context, "user") || sets(context, "role")
    })?;
    let types = pod.contexts_with(|context| Vec::from_iter(wrong_type(context)));
    let mut what = Vec::from_iter(types.map(|found| named("type", &Vec::from_iter(found.values))));
    for name in ["user", "role"] {
        if pod.contexts_where(|context| sets(context, name)).is_some() {
            what.push(format!("{name} may not be set"));
        }
    }
    violation(
        "seLinuxOptions",
        format!(
            "{who} set forbidden securityContext.seLinuxOptions: {}",
            what.join("; ")
        ),
    )
}

pub fn seccomp(pod: &Pod<'_>, version: Version) -> Option<Violation> {
    if !version.is_since(19) {
        return seccomp_annotations(pod);
    }
    let found = pod.contexts_with(|context| unconfined(context.sub("seccompProfile")))?;
    let types = quoted(&found.values);
    violation(
        "seccompProfile",
        format!(
            "{} must not set securityContext.seccompProfile.type to {types}",
            found.who()
        ),
    )
}

/// Before there was a field.
fn seccomp_annotations(pod: &Pod<'_>) -> Option<Violation> {
    let of_containers = pod.containers().map(|container| container.text("name"));
    let keys =
        of_containers.map(|name| format!("container.seccomp.security.alpha.kubernetes.io/{name}"));
    let mut wrong = BTreeSet::new();
    for key in keys.chain(["seccomp.security.alpha.kubernetes.io/pod".to_owned()]) {
        let Some(profile) = pod.metadata.sub("annotations").sub(&key).as_str() else {
            continue;
        };
        if !matches!(profile, "runtime/default" | "docker/default")
            && !profile.starts_with("localhost/")
        {
            wrong.insert(format!("{key}={profile:?}"));
        }
    }
    let wrong = Vec::from_iter(wrong);
    let detail = || {
        format!(
            "forbidden {} {}",
            counted("annotation", wrong.len()),
            wrong.join(", ")
        )
    };
    (!wrong.is_empty()).then(|| Violation {
        reason: "seccompProfile",
        detail: detail(),
    })
}

pub fn sysctls(pod: &Pod<'_>, version: Version) -> Option<Violation> {
    let names = pod
        .context()
        .items("sysctls")
        .iter()
        .map(|sysctl| sysctl.text("name"));
    let wrong: Vec<&str> = names
        .filter(|name| !is_listed(&SAFE_SYSCTLS, name, version))
        .collect();
    (!wrong.is_empty()).then(|| Violation {
        reason: "forbidden sysctls",
        detail: wrong.join(", "),
    })
}

pub fn host_process(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let who = pod.contexts_where(|context| {
        context.sub("windowsOptions").flag("hostProcess") == Some(true)
    })?;
    violation(
        "hostProcess",
        format!("{who} must not set securityContext.windowsOptions.hostProcess=true"),
    )
}
