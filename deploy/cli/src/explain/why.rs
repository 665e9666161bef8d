//! `keelson why`: the cause first, then the way to it, then what to do.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::Deserialize;
use serde_json::Value;

use super::Ref;

/// Causes that are shown in full. Further ones get a line each.
const IN_FULL: usize = 3;

/// Follow an object's trouble to its cause and say what to do; without an object, list all that is
/// wrong
#[derive(Args)]
#[group(id = "why")]
pub struct Options {
    /// KIND/NAME, such as deployment/web [default: everything, in all namespaces that -n does not
    /// narrow]
    #[arg(conflicts_with = "from")]
    pub object: Option<String>,

    /// The name, for who writes KIND NAME as with kubectl
    #[arg(hide = true)]
    name: Option<String>,

    /// Ask whether this pod may connect to the Service of --to
    #[arg(long, value_name = "POD", requires = "to")]
    from: Option<String>,

    /// The Service and its port, by number or name. One in another namespace is
    /// SERVICE.NAMESPACE:PORT. An IP address with a port works too
    #[arg(long, value_name = "SERVICE:PORT", requires = "from")]
    to: Option<String>,

    /// Also open the connection from the pod's network, and close it again. It needs the right to
    /// exec in the pod
    #[arg(long = "try", requires = "from")]
    tries: bool,

    /// What is done anyway without an object and without -n
    #[arg(short = 'A', long, hide = true, conflicts_with = "object")]
    all_namespaces: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    object: Option<Ref>,
    state: String,
    allowed: Option<bool>,
    causes: Vec<Cause>,
    warnings: Vec<Warning>,
    notes: Vec<String>,
}

#[derive(Deserialize)]
struct Warning {
    object: Ref,
    message: String,
    next: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Cause {
    object: Ref,
    message: String,
    symptom: bool,
    #[serde(rename = "ruledOut")]
    ruled_out: Vec<String>,
    changes: Vec<String>,
    details: Vec<String>,
    log: Vec<String>,
    next: String,
    chain: Vec<Link>,
    affected: Vec<Ref>,
}

#[derive(Deserialize)]
struct Link {
    object: Ref,
    state: String,
}

pub fn show(report: &Value, format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(report),
        Format::Text => output::lines(lines(&super::read(report)?)),
    }
}

pub async fn fetch(common: &keelson_remote::Options, options: &Options) -> Result<Value> {
    let remote = Remote::connect(common).await?;
    let path = match (
        &options.object,
        options.from.as_ref().zip(options.to.as_ref()),
    ) {
        (Some(object), _) => {
            let object = options
                .name
                .as_ref()
                .map_or_else(|| object.clone(), |name| format!("{object}/{name}"));
            keelson_path("why", &remote.resolve(&object).await?.query())
        }
        (None, Some((from, to))) => {
            let (namespace, pod) = named(from, ["pod", "pods", "po"], &remote.namespace)?;
            let (to_namespace, service, port) = destination(to, &remote.namespace)?;
            let pod = [
                ("resource", "pods"),
                ("namespace", namespace),
                ("name", pod),
            ];
            let to = [
                ("to", service),
                ("toNamespace", to_namespace),
                ("port", port),
            ];
            keelson_path(
                "why",
                &[
                    &pod[..],
                    &to,
                    if options.tries {
                        &[("try", "true")]
                    } else {
                        &[]
                    },
                ]
                .concat(),
            )
        }
        (None, None) => overview_path(
            &remote,
            common
                .namespace
                .as_deref()
                .filter(|_| !options.all_namespaces),
        ),
    };
    remote.get(&path).await
}

fn overview_path(remote: &Remote, namespace: Option<&str>) -> String {
    keelson_path(
        "why",
        &[
            ("namespace", namespace.unwrap_or_default()),
            ("fallbackNamespace", &remote.namespace),
        ],
    )
}

/// What the command prints without an object.
pub async fn overview(remote: &Remote, namespace: Option<&str>) -> Result<Vec<String>> {
    Ok(lines(&remote.get(&overview_path(remote, namespace)).await?))
}

/// Returns the namespace, the Service or the address, and the port.
fn destination<'a>(text: &'a str, namespace: &'a str) -> Result<(&'a str, &'a str, &'a str)> {
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    if text.parse::<IpAddr>().is_ok() {
        return Ok(("", text, ""));
    } else if text.parse::<SocketAddr>().is_ok() || host.parse::<IpAddr>().is_ok() {
        return Ok(("", keelson_formats::host::without_brackets(host), port));
    }
    let mut labels = host.split('.');
    let (service, domain) = (labels.next().unwrap_or_default(), labels.next());
    let (namespace, service) = named(
        service,
        ["service", "services", "svc"],
        domain.unwrap_or(namespace),
    )?;
    Ok((namespace, service, port))
}

/// The namespace and the name in NAME, KIND/NAME or NAMESPACE/NAME.
fn named<'a>(text: &'a str, kinds: [&str; 3], namespace: &'a str) -> Result<(&'a str, &'a str)> {
    let found = match text.split_once('/') {
        Some((kind, name)) if kinds.contains(&kind) => (namespace, name),
        Some(both) => both,
        None => (namespace, text),
    };
    if found.0.is_empty() || found.1.is_empty() {
        return Err(Error::new(format!("{text:?} names no {}", kinds[0]))
            .hint("write --from POD --to SERVICE:PORT"));
    }
    Ok(found)
}

fn lines(report: &Report) -> Vec<String> {
    let mut lines = match &report.object {
        Some(object) if report.causes.is_empty() => vec![format!("{object} {}.", report.state)],
        Some(object) => in_full(object, report),
        None if report.causes.is_empty() && report.warnings.is_empty() => {
            vec![format!("Nothing is wrong in {}.", report.state)]
        }
        None if report.causes.is_empty() => vec![format!("Data is at risk in {}.", report.state)],
        None => {
            let width = report
                .causes
                .iter()
                .map(|cause| namespace(cause).len())
                .max()
                .unwrap_or(0);
            report
                .causes
                .iter()
                .map(|cause| in_one_line(cause, width))
                .collect()
        }
    };
    for alike in report
        .warnings
        .chunk_by(|one, other| one.next == other.next)
    {
        lines.extend(
            alike
                .iter()
                .map(|it| format!("Warning: in {}, {}", it.object.namespace, it.message)),
        );
        lines.push(format!("  what to do: {}", alike[0].next));
    }
    lines.extend(report.notes.iter().map(|note| format!("Note: {note}")));
    lines
}

/// Names the affected objects that the message does not name.
fn affected(cause: &Cause) -> Option<String> {
    let others: Vec<String> = cause
        .affected
        .iter()
        .map(Ref::to_string)
        .filter(|other| !cause.message.contains(other))
        .collect();
    match others.as_slice() {
        [] => None,
        [first, second, third, _, ..] => Some(format!(
            "{first}, {second}, {third} and {} more",
            others.len() - 3
        )),
        few => Some(few.join(", ")),
    }
}

fn in_one_line(cause: &Cause, width: usize) -> String {
    let affects = affected(cause)
        .map(|others| format!(" (affects {others})"))
        .unwrap_or_default();
    let symptom = if cause.symptom { "Symptom: " } else { "" };
    let changed = cause
        .changes
        .first()
        .map(|change| format!(". Changed: {change}"))
        .unwrap_or_default();
    format!(
        "{:<width$}  {symptom}{}{affects}{changed}",
        namespace(cause),
        cause.message
    )
}

/// Returns the one namespace that a cause and the objects it affects are in, or `-`. A
/// cluster-scoped cause thus gets the namespace that it affects, if there is only one.
fn namespace(cause: &Cause) -> &str {
    let mut all = [&cause.object]
        .into_iter()
        .chain(&cause.affected)
        .map(|it| it.namespace.as_str())
        .filter(|it| !it.is_empty());
    all.next()
        .filter(|first| all.all(|other| other == *first))
        .unwrap_or("-")
}

fn in_full(object: &Ref, report: &Report) -> Vec<String> {
    let mut lines = Vec::from_iter(
        (report.allowed == Some(true)).then(|| format!("{object} {}.", report.state)),
    );
    let causes = &report.causes;
    for cause in causes.iter().take(IN_FULL) {
        let heading = match (lines.is_empty(), cause.symptom) {
            (true, false) => "Cause",
            (true, true) => "Symptom",
            (false, false) => "Also",
            (false, true) => "Also a symptom",
        };
        lines.extend((!lines.is_empty()).then(String::new));
        lines.push(format!("{heading}: {}", cause.message));
        lines.extend(cause.details.iter().map(|detail| format!("  {detail}")));
        lines.extend(cause.log.iter().map(|line| format!("  | {line}")));
        lines.extend(affected(cause).map(|others| format!("  it affects {others}")));
        lines.extend(
            cause
                .ruled_out
                .iter()
                .map(|other| format!("Ruled out: {other}")),
        );
        lines.extend(
            cause
                .changes
                .iter()
                .map(|change| format!("Changed: {change}")),
        );
        for (depth, link) in cause.chain.iter().enumerate() {
            let branch = if depth == 0 {
                String::new()
            } else {
                format!("{}└ ", "  ".repeat(depth - 1))
            };
            let heading = if depth == 0 { "Chain:" } else { "      " };
            lines.push(format!("{heading} {branch}{} {}", link.object, link.state));
        }
        lines.push(format!("Next:  {}", cause.next));
    }
    lines.extend((causes.len() > IN_FULL).then(String::new));
    lines.extend(
        causes
            .iter()
            .skip(IN_FULL)
            .map(|cause| format!("Also: {}", cause.message)),
    );
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_address_is_no_service_in_a_namespace() -> Result<()> {
        for (text, expected) in [
            ("198.18.0.1:8080", ("", "198.18.0.1", "8080")),
            ("[fd00::1]:80", ("", "fd00::1", "80")),
            ("fd00::1", ("", "fd00::1", "")),
            ("web.shop:http", ("shop", "web", "http")),
            ("svc/web", ("own", "web", "")),
        ] {
            assert_eq!(destination(text, "own")?, expected);
        }
        Ok(())
    }

    #[test]
    fn a_symptom_is_not_called_a_cause() -> serde_json::Result<()> {
        let cause = json!({ "message": "m", "symptom": true, "ruledOut": ["r"], "changes": ["c"], "next": "n" });
        let report = serde_json::from_value(
            json!({ "object": { "kind": "Pod", "name": "p" }, "causes": [cause] }),
        )?;
        assert_eq!(
            lines(&report),
            ["Symptom: m", "Ruled out: r", "Changed: c", "Next:  n"]
        );
        Ok(())
    }
}
