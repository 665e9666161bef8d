//! Kernel parameters that a pod may set: those that are its own and touch no other pod.

use k8s_openapi::api::core::v1::Pod;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;

/// Upstream's safe list. Its minimum kernel versions are all older than what containerd runs on.
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// `more` are the administrator's; a star at the end of one stands for anything.
pub fn forbidden(pod: &Pod, more: &[String]) -> Option<Reason> {
    let is_allowed = |name: &str| {
        SAFE.contains(&name)
            || more
                .iter()
                .map(|pattern| with_dots(pattern))
                .any(|pattern| match pattern.strip_suffix('*') {
                    Some(beginning) => name.starts_with(beginning),
                    None => name == pattern,
                })
    };
    let spec = spec::spec(pod);
    let wanted = spec.security_context.as_ref()?.sysctls.as_ref()?;
    wanted.iter().find_map(|sysctl| {
        let name = with_dots(&sysctl.name);
        let (namespace, shared) = match name.starts_with("net.") {
            true => ("Net", spec.host_network),
            false => ("IPC", spec.host_ipc),
        };
        let fault = if !is_allowed(&name) {
            "not allowlisted".to_owned()
        } else if shared == Some(true) {
            // It would be the node's parameter.
            format!("not allowed with host {namespace} enabled")
        } else {
            return None;
        };
        Some(Reason::new(
            "SysctlForbidden",
            format!("forbidden sysctl: \"{name}\" {fault}"),
        ))
    })
}

/// `net/ipv4/x` is another way to write `net.ipv4.x`: the first separator tells which of the two it
/// is.
fn with_dots(name: &str) -> String {
    if name
        .find(['.', '/'])
        .is_none_or(|first| name[first..].starts_with('.'))
    {
        return name.to_owned();
    }
    let swap = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}
