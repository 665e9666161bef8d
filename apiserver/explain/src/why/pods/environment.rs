//! What a container is told in its environment and arguments, and cannot work.

use super::{commands, configuration};
use crate::policies::End;
use crate::why::prelude::*;

pub fn of_pod(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let mut problems = Vec::new();
    for container in pod.containers().filter(|_| !pod.has_ended()) {
        let of_names = [
            without_cluster_dns,
            through_proxy,
            to_localhost,
            probed_through_service,
            without_service_link,
        ];
        let of_names = of_names
            .into_iter()
            .filter_map(|check| check(inquiry, pod, container));
        problems.extend(
            commands::of_container(container)
                .into_iter()
                .chain(of_names)
                .map(|cause| cause.of(pod)),
        );
        problems.extend(configuration::malformed(inquiry, pod, container));
        let of_values = [unexpanded, with_lost_dollar, in_thousandths]
            .into_iter()
            .filter_map(|check| check(container));
        problems.extend(
            of_values
                .chain(configuration::overridden(inquiry, pod, container))
                .map(|cause| cause.of(pod)),
        );
    }
    problems
}

fn service_of(inquiry: &Inquiry, pod: &Pod, host: &str) -> Option<Service> {
    let mut labels = host.split('.');
    let name = labels.next()?;
    inquiry.find(labels.next().unwrap_or(&pod.namespace), name)
}

fn without_cluster_dns(
    inquiry: &Inquiry,
    pod: &Pod,
    container: &Container,
) -> Option<ManifestCause> {
    let bypasses = match &*pod.spec.dns_policy {
        "ClusterFirst" => pod.spec.host_network,
        "None" => !pod
            .spec
            .dns_config
            .nameservers
            .contains(&End::name_server(inquiry).address?.to_string()),
        policy => policy == "Default",
    };
    let (host, _) = container
        .hosts()
        .find(|(host, _)| bypasses && service_of(inquiry, pod, host).is_some())?;
    Some(NoClusterDns(
        host.into(),
        pod.spec.dns_policy.clone(),
        pod.spec.host_network,
    ))
}

/// This counts only if a Service of other pods has that port.
fn to_localhost(inquiry: &Inquiry, pod: &Pod, container: &Container) -> Option<ManifestCause> {
    let local = container
        .hosts()
        .filter(|(host, _)| matches!(*host, "localhost" | "127.0.0.1"));
    local.filter_map(|(_, port)| port).find_map(|port| {
        let has_port = |service: &Service| {
            service.spec.ports.iter().any(|it| it.port == port) && !service.selects(pod)
        };
        let service = inquiry.all(&pod.namespace).find(has_port)?;
        let is_closed = inquiry
            .sources
            .listeners(pod)?
            .iter()
            .all(|it| i64::from(it.port) != port);
        is_closed.then(|| ConnectsToItself(port, service.to_ref()))
    })
}

fn probed_through_service(
    inquiry: &Inquiry,
    pod: &Pod,
    container: &Container,
) -> Option<ManifestCause> {
    let words = container
        .startup_probe
        .iter()
        .chain(&container.readiness_probe)
        .flat_map(|probe| &probe.exec.command);
    let mut named = words
        .flat_map(|word| hosts_in(word))
        .filter_map(|(host, _)| service_of(inquiry, pod, host));
    named
        .find(|service| service.selects(pod) && !service.serves(pod))
        .map(|it| ProbeThroughService(it.to_ref()))
}

/// Unless `NO_PROXY` says otherwise, a client sends requests for the cluster's names to the proxy
/// too.
fn through_proxy(inquiry: &Inquiry, pod: &Pod, container: &Container) -> Option<ManifestCause> {
    let named = |name: &'static str| {
        container
            .env
            .iter()
            .filter(move |it| it.name.eq_ignore_ascii_case(name))
    };
    let proxy = named("http_proxy")
        .chain(named("https_proxy"))
        .find(|it| !it.value.is_empty())?;
    if !container.env_from.is_empty() || named("no_proxy").any(|it| it.value_from.is_some()) {
        return None;
    }
    let exceptions = named("no_proxy")
        .flat_map(|it| it.value.split(','))
        .map(|it| it.trim().trim_start_matches(['*', '.']));
    let exceptions = Vec::from_iter(exceptions.chain(hosts_in(&proxy.value).map(|(host, _)| host)));
    let mut proxied = container
        .hosts()
        .filter(|(host, _)| !exceptions.iter().any(|it| host.ends_with(it)));
    let (host, _) = proxied.find(|(host, _)| service_of(inquiry, pod, host).is_some())?;
    Some(ThroughProxy(proxy.name.clone(), host.into()))
}

/// A container gets the variables of only those Services that exist when it starts.
fn without_service_link(
    inquiry: &Inquiry,
    pod: &Pod,
    container: &Container,
) -> Option<ManifestCause> {
    let words = container
        .texts()
        .flat_map(|text| text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_'));
    let mut links =
        words.filter(|word| word.ends_with("_SERVICE_HOST") && !word.starts_with("KUBERNETES_"));
    let variable = links
        .next()
        .filter(|name| container.env.iter().all(|it| it.name != *name))?;
    let name = variable
        .trim_end_matches("_SERVICE_HOST")
        .to_ascii_lowercase()
        .replace('_', "-");
    let service: Service = inquiry.find(&pod.namespace, &name)?;
    if pod.spec.enable_service_links == Some(false) || service.is_headless() {
        return Some(NoServiceLink(variable.into(), service.to_ref()));
    }
    (pod.running_since(container)? < service.created)
        .then(|| ServiceTooLate(variable.into(), service.to_ref()))
}

/// `$$` is how a dollar is escaped, also where nothing follows that would be replaced.
fn with_lost_dollar(container: &Container) -> Option<ManifestCause> {
    let is_reduced =
        |value: &str| value.contains("$$") && !value.contains("$$$") && !value.contains("$$(");
    container
        .env
        .iter()
        .find(|it| is_reduced(&it.value))
        .map(|it| DollarEscaped(it.name.clone()))
}

/// Returns the first variable in a text that nothing will replace. `$(NAME)` is replaced if it is
/// known; `$NAME` only by a shell.
fn unknown_variable<'a>(text: &'a str, known: &[Variable]) -> Option<&'a str> {
    let is_name = |sign: char| sign.is_ascii_uppercase() || sign.is_ascii_digit() || sign == '_';
    text.match_indices('$')
        .filter(|(at, _)| !text[..*at].ends_with('$'))
        .find_map(|(at, _)| {
            let start = text[at + 1..].trim_start_matches(['(', '{']);
            let name = start
                .split(|sign| !is_name(sign))
                .next()
                .filter(|name| name.len() > 1)?;
            let is_reference =
                text[at + 1..].starts_with('(') && start[name.len()..].starts_with(')');
            let end = text.len() - start.len()
                + name.len()
                + usize::from(start[name.len()..].starts_with([')', '}']));
            let is_known = known.iter().any(|variable| variable.name == name);
            let stays = if is_reference {
                !is_known && !name.contains("_SERVICE_")
            } else {
                is_known
            };
            stays.then(|| &text[at..end])
        })
}

fn unexpanded(container: &Container) -> Option<ManifestCause> {
    let Container {
        env,
        env_from,
        command,
        ..
    } = container;
    // The image's own entrypoint may be a shell.
    let is_script_flag =
        |word: &str| word.starts_with('-') && word.len() <= 4 && word.ends_with('c');
    let may_be_shell = command.is_empty() || container.words().any(is_script_flag);
    let in_values = env
        .iter()
        .enumerate()
        .filter_map(|(index, it)| unknown_variable(&it.value, &env[..index]));
    let in_words = container
        .words()
        .filter(|_| !may_be_shell)
        .filter_map(|word| unknown_variable(word, env));
    let found = in_values
        .chain(in_words)
        .find(|found| env_from.is_empty() || !found.starts_with("$("))?;
    Some(NotExpanded(container.name.clone(), found.into()))
}

/// `512m` is half a byte.
fn in_thousandths(
    Container {
        name, resources, ..
    }: &Container,
) -> Option<ManifestCause> {
    let mut numbers = [&resources.limits, &resources.requests]
        .into_iter()
        .filter_map(|it| it.memory.strip_suffix('m'));
    numbers
        .find(|number| number.len() <= 5)
        .map(|number| MemoryUnit(name.clone(), number.into()))
}
