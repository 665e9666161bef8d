//! `keelson network flows`: who has talked to whom.

use clap::Subcommand;
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use serde::Deserialize;
use serde_json::{Value, json};

use super::policies::{self, End, Flow};

const GAP: &str = "Some pods are older than the counts, which a reboot or a reload of a node's firewall empties. Their earlier connections are missing.";

/// Show who has talked to whom, and write NetworkPolicies from that
#[derive(Subcommand)]
pub enum Action {
    /// List the connections of the last hour by workload, and what NetworkPolicies have dropped, in
    /// all namespaces that -n does not narrow
    Flows {
        /// Print NetworkPolicies for the namespace's workloads that allow these connections and
        /// DNS, and nothing else
        #[arg(long)]
        policies: bool,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    counted_seconds: Option<u32>,
    #[serde(default)]
    has_gap: bool,
    flows: Vec<Flow>,
    notes: Vec<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

pub async fn network(
    options: &keelson_remote::Options,
    Action::Flows { policies }: Action,
) -> Result<()> {
    let remote = Remote::connect(options).await?;
    let namespace = if policies {
        &remote.namespace
    } else {
        options.namespace.as_deref().unwrap_or_default()
    };
    let received: Value = remote
        .get(&keelson_path("flows", &[("namespace", namespace)]))
        .await?;
    let Report {
        counted_seconds,
        has_gap,
        flows,
        notes,
        warnings: of_server,
    } = super::read(&received)?;
    if !policies {
        return match options.output {
            Format::Json => output::json(&received),
            Format::Text => {
                let notes = notes
                    .iter()
                    .map(String::as_str)
                    .chain(has_gap.then_some(GAP));
                output::lines(
                    table(&flows, counted_seconds)
                        .into_iter()
                        .chain(notes.map(|it| format!("Note: {it}"))),
                )
            }
        };
    }
    // A policy that lacks a connection cuts it off.
    if !notes.is_empty() {
        let error = Error::new(format!(
            "no policies were written, as some connections may be missing. {}",
            notes.join(" ")
        ));
        return Err(error.hint("try again when `keelson network flows` no longer says that"));
    }
    let (items, warnings) = policies::allowing(&flows, namespace).map_err(Error::new)?;
    of_server.into_iter().chain(warnings).for_each(output::warn);
    output::json(&json!({ "apiVersion": "v1", "kind": "List", "items": items }))
}

fn table(flows: &[Flow], counted_seconds: Option<u32>) -> Vec<String> {
    let period = match counted_seconds {
        Some(seconds @ ..120) => format!("{seconds} s"),
        Some(seconds @ ..3600) => format!("{} min", seconds / 60),
        _ => "hour".to_owned(),
    };
    if flows.is_empty() {
        return vec![format!(
            "No connections were observed in the last {period}."
        )];
    }
    let name = |End { object, .. }: &End| match (object.kind.as_str(), object.namespace.as_str()) {
        ("Address" | "PodAddress", _) => object.name.clone(),
        (_, "") => object.to_string(),
        (_, namespace) => format!("{namespace} {object}"),
    };
    let row = |flow: &Flow| {
        let verdict = match (flow.dropped, flow.policies.join(", ")) {
            (false, _) => "passed".to_owned(),
            (true, policies) if policies.is_empty() => "dropped".to_owned(),
            (true, policies) => format!("dropped by {policies}"),
        };
        let last = if flow.seconds_ago < 120 {
            format!("{}s", flow.seconds_ago)
        } else {
            format!("{}m", flow.seconds_ago / 60)
        };
        [
            name(&flow.from),
            name(&flow.to),
            format!("{}/{}", flow.port, flow.protocol),
            flow.connections.to_string(),
            last,
            verdict,
        ]
    };
    let mut lines = output::table(
        ["FROM", "TO", "PORT", "COUNT", "LAST", "VERDICT"],
        flows.iter().map(row),
    );
    lines.push(format!("Counted without a gap for the last {period}."));
    lines
}
