//! Errors in a container's last log lines that its pod's spec brings about.

use super::excerpt::{self, has_word, is_error};
use super::start;
use crate::why::prelude::*;
use crate::why::storage;

const MAX_CONTAINERS: usize = 3;
const MAX_QUOTE_LENGTH: usize = 160;

/// Shows the part of a container's log that matters, and makes the problem say what that adds.
pub fn interpret(inquiry: &Inquiry, problem: &mut Problem, pod: &Pod, log: &[String]) {
    if let Cause::Pod(NotReady(_, probe) | KilledByProbe(_, probe)) = &mut problem.cause
        && probe.error == ProbeError::Rejected
        && let Some(key) = log.iter().rposition(|line| rejects_host(line, pod))
    {
        (probe.error, probe.is_mistake) = (ProbeError::WrongHost, true);
        problem.log = excerpt::around(log, Some(key));
        return;
    }
    let key = excerpt::key_line(log);
    problem.log = excerpt::around(log, key);
    let Cause::Pod(Crashed(container, code, error, _)) = &mut problem.cause else {
        return;
    };
    let line = key.map(|key| log[key].trim()).unwrap_or_default();
    error.extend(line.chars().take(MAX_QUOTE_LENGTH));
    if let Some(hint) = pod
        .container(&container.name)
        .and_then(|spec| hint(inquiry, &problem.log.join("\n"), pod, spec))
    {
        problem.cause = CrashedBySpec(container.clone(), *code, hint).into();
    }
}

/// Finds an application that reports such an error last, and goes on.
pub fn of_running_pod(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let is_read = inquiry.is_direct() && pod.is_ready() && inquiry.sources.is_sample(pod);
    pod.spec
        .containers
        .iter()
        .take(if is_read { MAX_CONTAINERS } else { 0 })
        .find_map(|container| {
            let log = inquiry
                .sources
                .ask
                .last_lines(pod, &container.name, false)?;
            // A running server misses files whenever a client asks for one.
            let last = log
                .iter()
                .rev()
                .take(2)
                .map(|line| line.to_ascii_lowercase());
            let mut errors = last.filter(|line| {
                !["info", "no such file", "not found"]
                    .iter()
                    .any(|it| line.contains(it))
            });
            let Some(hint) = errors.find_map(|line| hint(inquiry, &line, pod, container)) else {
                let line = log.last().filter(|line| is_error(line))?;
                inquiry.note(format!(
                    "The log of container {} of {} ends with: {line}",
                    container.name,
                    pod.to_ref()
                ));
                return None;
            };
            let mut problem = LogsError(container.name.clone(), hint).of(pod);
            problem.log = excerpt::around(&log, None);
            Some(problem)
        })
}

/// Returns true if the application has logged that it does not serve the pod's address as a host
/// name, as Django and Rails do. An HTTP probe sends that address.
fn rejects_host(line: &str, pod: &Pod) -> bool {
    let mut words = line.split(|sign: char| !sign.is_ascii_hexdigit() && !".:".contains(sign));
    let is_address = |word: &str| {
        let rest = word.strip_prefix(&pod.status.pod_ip);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    };
    has_word(line, &["host", "hosts"])
        && has_word(line, &["invalid", "blocked", "disallowed", "untrusted"])
        && words.any(is_address)
}

/// Finds the variable `NAME_PORT` that a Service has set to a URL, if the log, which is in
/// lowercase, has its value or calls it invalid.
fn service_variable(
    inquiry: &Inquiry,
    log: &str,
    pod: &Pod,
    container: &Container,
) -> Option<String> {
    let is_invalid =
        has_word(log, &["invalid", "parse", "integer"]) && container.env_from.is_empty();
    let services = Service::each(inquiry.entries_if_allowed(SERVICES, &pod.namespace));
    services.filter(|it| !it.is_headless()).find_map(|service| {
        let variable = format!("{}_port", service.name.replace('-', "_"));
        let mut words = log.split(|sign: char| !sign.is_ascii_alphanumeric() && sign != '_');
        let is_quoted = log.contains(&format!("tcp://{}:", service.spec.cluster_ip))
            || (is_invalid && words.any(|word| word == variable));
        let variable = variable.to_ascii_uppercase();
        (is_quoted && container.env.iter().all(|it| it.name != variable)).then_some(variable)
    })
}

fn hint(inquiry: &Inquiry, log: &str, pod: &Pod, container: &Container) -> Option<LogHint> {
    let (log, spec, security) = (
        log.to_ascii_lowercase(),
        &pod.spec,
        &container.security_context,
    );
    let says = |any: &str| any.split('|').any(|text| log.contains(text));
    let is_not_root = [security, &spec.security_context]
        .iter()
        .any(|it| it.run_as_user != 0 || it.run_as_non_root);
    let is_denied = says("permission denied") && is_not_root;
    // A pod with its own network namespace may bind any port, unless it sets this sysctl.
    let is_floor =
        |it: &Variable| it.name.ends_with("ip_unprivileged_port_start") && it.value != "0";
    let has_low_ports_closed =
        spec.host_network || spec.security_context.sysctls.iter().any(is_floor);
    let mut projections = spec
        .volumes
        .iter()
        .flat_map(|volume| &volume.projected.sources);
    let has_audience = projections.any(|source| !source.service_account_token.audience.is_empty());
    let is_locked = has_word(&log, &["lock", "locked"])
        && says("another|unavailable|already|in use|held|is locked");
    // After a power cut or a failover, the lock is one that the pod itself has left.
    let shares_claim = || {
        start::claims(inquiry, pod).any(|claim| {
            storage::users(inquiry, &claim).any(|it| it.uid != pod.uid && !it.has_ended())
        })
    };
    let has_links = spec.enable_service_links != Some(false);
    let mount = container
        .volume_mounts
        .iter()
        .find(|mount| log.contains(&mount.mount_path.to_ascii_lowercase()));
    let path = mount
        .map(|mount| mount.mount_path.clone())
        .unwrap_or_default();
    let is_plain = |it: &Volume| {
        it.config_map
            .as_ref()
            .is_some_and(|source| source.default_mode == 0o644)
    };
    let is_writable = |it: &Volume| {
        let is_on_disk = it.host_path.is_some()
            || (it.claim().is_some() && !it.persistent_volume_claim.read_only);
        is_on_disk && mount.is_some_and(|mount| !mount.read_only)
    };
    Some(match mount.and_then(|mount| pod.volume(&mount.name)) {
        _ if is_locked && shares_claim() => LogHint::Locked,
        Some(volume) if says(".sh: permission denied") && is_plain(volume) => LogHint::PlainScript,
        Some(_) if says("are too open|group or world access") => LogHint::OpenKey,
        _ if says("unauthorized") && has_audience => LogHint::OtherAudience,
        Some(volume) if says("read-only file system") && is_writable(volume) => {
            LogHint::ReadOnlyDisk { path }
        }
        Some(_) if says("read-only file system") => LogHint::ReadOnlyVolume { path },
        None if says("read-only file system") && security.read_only_root_filesystem => {
            LogHint::ReadOnlyRoot
        }
        _ if is_denied && says("bind|listen") && has_low_ports_closed => LogHint::LowPort,
        _ if says("operation not permitted") && !security.capabilities.drop.is_empty() => {
            LogHint::DroppedCapability
        }
        Some(volume) if is_denied && volume.host_path.is_some() => LogHint::HostPathOwner { path },
        _ if is_denied || (says("operation not permitted") && is_not_root) => LogHint::NotRoot,
        _ if says("exec format error") => LogHint::OtherArchitecture,
        _ if says("address already in use|address in use") => LogHint::AddressInUse,
        _ if says("serviceaccount/") && spec.automount_service_account_token == Some(false) => {
            LogHint::NoToken
        }
        _ if has_links
            && !says("refused|timed out|timeout|unreachable")
            && let Some(variable) = service_variable(inquiry, &log, pod, container) =>
        {
            LogHint::ServiceVariable { variable }
        }
        _ if says("tcp://") && says("invalid|parse|number|integer") && has_links => {
            LogHint::ServiceLink
        }
        _ if says("refused") && says("localhost|127.0.0.1") => LogHint::Localhost,
        Some(_) if says("no such file|not found|directory index of") => {
            LogHint::HiddenFile { path }
        }
        _ => return None,
    })
}
