//! What a container is told in its environment and arguments, and cannot work. These are inferred, so only who asks about it is told.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::meta;
use serde_json::Value;

use super::finding::Cause;
use super::inquiry::Inquiry;
use super::ports;
use super::uses::{self, Way};
use crate::fields::Fields;
use crate::objects::{Ref, SECRETS, SERVICES, containers, has_ended};
use crate::view::parsed;

pub fn of_pod(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    if !inquiry.is_direct || has_ended(pod) {
        return Vec::new();
    }
    let checks = [without_cluster_dns, to_localhost, with_line_break, unexpanded, in_thousandths];
    let causes = containers(pod)
        .flat_map(|container| checks.into_iter().filter_map(move |check| check(inquiry, pod, container)));
    causes.map(|cause| cause.keyed(inquiry.workload_of(pod).to_string()).advisory(true)).collect()
}

/// The hosts in a text, with their ports: what stands after `://` or before a port, and names with a dot.
fn hosts(text: &str) -> impl Iterator<Item = (&str, Option<i64>)> {
    text.split(|sign: char| !sign.is_ascii_alphanumeric() && !".-:/_@".contains(sign)).filter_map(|word| {
        let (is_url, rest) = word.split_once("://").map_or((false, word), |(_, rest)| (true, rest));
        let authority = rest.split('/').next()?.rsplit('@').next()?;
        let (host, port) =
            authority.split_once(':').map_or((authority, None), |(host, port)| (host, port.parse().ok()));
        (is_url || port.is_some() || host.contains('.')).then_some((host, port))
    })
}

fn hosts_of(container: &Value) -> impl Iterator<Item = (&str, Option<i64>)> {
    let variables = container.items("env").iter();
    let named = variables.clone().filter(|it| it.text("name").ends_with("HOST")).map(|it| (it.text("value"), None));
    let texts =
        container.strings("command").chain(container.strings("args")).chain(variables.map(|it| it.text("value")));
    texts.flat_map(hosts).chain(named).take(100)
}

fn without_cluster_dns(inquiry: &Inquiry, pod: &Value, container: &Value) -> Option<Cause> {
    let spec = pod.sub("spec");
    let server = || inquiry.outline(SERVICES, "kube-system", "kube-dns").unwrap_or_default();
    let has_server =
        || spec.sub("dnsConfig").strings("nameservers").any(|it| it == server().sub("spec").text("clusterIP"));
    let (why, policy) = match (spec.text("dnsPolicy"), spec.flag("hostNetwork") == Some(true)) {
        ("ClusterFirst", true) => ("with hostNetwork it gets the node's name servers", "ClusterFirstWithHostNet"),
        ("Default", true) => ("its dnsPolicy Default gives it the node's name servers", "ClusterFirstWithHostNet"),
        ("Default", false) => ("its dnsPolicy Default gives it the node's name servers", "ClusterFirst"),
        ("None", _) if !has_server() => {
            ("its dnsPolicy None leaves it only the name servers of its dnsConfig", "ClusterFirst")
        }
        _ => return None,
    };
    let is_service = |host: &&str| {
        let mut labels = host.split('.');
        let (name, namespace) = (labels.next().unwrap_or_default(), labels.next().unwrap_or(meta::namespace(pod)));
        inquiry.get(SERVICES, namespace, name).found().is_some()
    };
    let host = hosts_of(container).map(|(host, _)| host).find(is_service)?;
    let message = format!("{} names the Service {host}, and does not use the cluster DNS: {why}", Ref::of(pod));
    Some(Cause::new("NoClusterDns", Ref::of(pod), message, format!("set dnsPolicy: {policy}")))
}

/// Only if a Service of other pods has that port.
fn to_localhost(inquiry: &Inquiry, pod: &Value, container: &Value) -> Option<Cause> {
    let local = hosts_of(container).filter(|(host, _)| matches!(*host, "localhost" | "127.0.0.1"));
    let (port, service) = local.filter_map(|(_, port)| port).find_map(|port| {
        let services = inquiry.entries_if_allowed(SERVICES, meta::namespace(pod));
        let has_port = |it: &Value| it.sub("spec").items("ports").iter().any(|it| it.int("port") == Some(port));
        let service = parsed(&services).find(|it| has_port(it) && !crate::view::selector_of(it).matches(pod))?;
        Some((port, Ref::of(&service)))
    })?;
    let listeners = inquiry.sources.listeners(pod).filter(|all| all.iter().all(|it| i64::from(it.port) != port))?;
    let message = format!(
        "{} names localhost:{port}, which is the pod itself, and nothing listens there; {service} has that port",
        Ref::of(pod)
    );
    let cause = Cause::new("ConnectsToItself", Ref::of(pod), message, format!("use {}:{port}", service.name));
    Some(cause.detail(ports::listening(pod, &listeners)))
}

/// As `echo password | base64` makes it.
fn with_line_break(inquiry: &Inquiry, pod: &Value, container: &Value) -> Option<Cause> {
    let mut variables =
        uses::of(pod, container).into_iter().filter(|used| used.resource == SECRETS && used.way == Way::Variable);
    variables.find_map(|used| {
        let secret = inquiry.get(SECRETS, &used.object.namespace, &used.object.name).found()?;
        let has_break = |value: &str| {
            let value = STANDARD.decode(value).unwrap_or_default();
            value.iter().position(|byte| *byte == b'\n').is_some_and(|at| at + 1 == value.len())
        };
        let (key, _) =
            secret.entries("data").find(|(key, value)| used.key.is_none_or(|used| used == *key) && has_break(value))?;
        let message = format!(
            "the value of {key} in {} ends with a line break, which {} gets in its environment",
            used.object,
            Ref::of(pod)
        );
        Some(Cause::new(
            "TrailingLineBreak",
            used.object.clone(),
            message,
            "write it again with stringData or echo -n, and restart the pod",
        ))
    })
}

/// The first variable in a text that nothing will replace. `$(NAME)` is replaced if it is known; `$NAME` only by a shell.
fn unknown_variable(text: &str, is_known: impl Fn(&str) -> bool) -> Option<&str> {
    let is_name = |sign: char| sign.is_ascii_uppercase() || sign.is_ascii_digit() || sign == '_';
    text.match_indices('$').filter(|(at, _)| !text[..*at].ends_with('$')).find_map(|(at, _)| {
        let start = text[at + 1..].trim_start_matches(['(', '{']);
        let name = start.split(|sign| !is_name(sign)).next().filter(|name| name.len() > 1)?;
        let is_reference = text[at + 1..].starts_with('(') && start[name.len()..].starts_with(')');
        let end = text.len() - start.len() + name.len() + usize::from(start[name.len()..].starts_with([')', '}']));
        match is_reference {
            true => !is_known(name) && !name.contains("_SERVICE_"),
            false => is_known(name),
        }
        .then(|| &text[at..end])
    })
}

fn unexpanded(_: &Inquiry, pod: &Value, container: &Value) -> Option<Cause> {
    let (variables, imports) = (container.items("env"), !container.items("envFrom").is_empty());
    let is_among = |known: &[Value], name: &str| known.iter().any(|it| it.text("name") == name);
    let words: Vec<&str> = container.strings("command").chain(container.strings("args")).collect();
    // The image's own entrypoint may be a shell.
    let may_be_shell = container.items("command").is_empty()
        || words.iter().any(|word| word.starts_with('-') && word.len() <= 4 && word.ends_with('c'));
    let in_values = variables
        .iter()
        .enumerate()
        .filter_map(|(index, it)| unknown_variable(it.text("value"), |name| is_among(&variables[..index], name)));
    let in_words = words
        .iter()
        .filter(|_| !may_be_shell)
        .filter_map(|word| unknown_variable(word, |name| is_among(variables, name)));
    let found = in_values.chain(in_words).find(|found| !(imports && found.starts_with("$(")))?;
    let why = if found.starts_with("$(") {
        "no variable of that name is defined before it"
    } else {
        "without a shell, only the form $(NAME) is replaced"
    };
    let message =
        format!("container {} of {} gets {found} as it is written: {why}", container.text("name"), Ref::of(pod));
    Some(Cause::new("NotExpanded", Ref::of(pod), message, "write $(NAME), and define NAME further up in env"))
}

/// `512m` is half a byte.
fn in_thousandths(_: &Inquiry, pod: &Value, container: &Value) -> Option<Cause> {
    let mut amounts =
        ["limits", "requests"].into_iter().map(|bound| container.at(&["resources", bound]).text("memory"));
    let amount = amounts.find(|amount| amount.ends_with('m') && amount.len() <= 6)?;
    let message = format!(
        "container {} of {} has {amount} of memory, which means thousandths of a byte",
        container.text("name"),
        Ref::of(pod)
    );
    Some(Cause::new("MemoryUnit", Ref::of(pod), message, format!("write {}Mi", amount.trim_end_matches('m'))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_that_nothing_replaces_are_found() {
        let found = |text| unknown_variable(text, |name| name == "HOST");
        assert_eq!(["http://$(HOST)/", "$$(PORT)", "^a$", "$2y$10$AB", "$(date)", "$é"].map(found), [None; 6]);
        assert_eq!(
            ["$(HOST):$(PORT)", "--at=$HOST", "${HOST}:80"].map(found),
            ["$(PORT)", "$HOST", "${HOST}"].map(Some)
        );
    }

    #[test]
    fn hosts_are_told_from_other_words() {
        let found: Vec<_> =
            hosts("nginx --db=postgres://ann:pw@db/shop; wget 'cache:6379' api.other /etc/a.conf").collect();
        assert_eq!(found, [("db", None), ("cache", Some(6379)), ("api.other", None)]);
    }
}
