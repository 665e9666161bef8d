//! `keelson network flows`: who has talked to whom.

use clap::Subcommand;
use serde::Deserialize;
use serde_json::{Value, json};

use super::policies::{self, End, Flow};
use crate::error::{Error, Result};
use crate::output::{self, Format};
use crate::remote::{self, Remote, keelson_path};

/// Show who has talked to whom, and write NetworkPolicies from that
#[derive(Subcommand)]
pub enum Action {
    /// List the connections of the last hour by workload, and what NetworkPolicies have dropped, in all namespaces that -n does not narrow
    Flows {
        /// Print NetworkPolicies for the namespace's workloads that allow these connections and DNS, and nothing else
        #[arg(long)]
        policies: bool,
    },
}

#[derive(Deserialize)]
struct Report {
    flows: Vec<Flow>,
    notes: Vec<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

pub async fn network(options: &remote::Options, Action::Flows { policies }: Action) -> Result<()> {
    let remote = Remote::connect(options).await?;
    let namespace = if policies { &remote.namespace } else { options.namespace.as_deref().unwrap_or_default() };
    let received: Value = remote.get(&keelson_path("flows", &[("namespace", namespace)])).await?;
    let Report { flows, notes, warnings: of_server } = super::read(&received)?;
    if !policies {
        return match options.output {
            Format::Json => output::json(&received),
            Format::Text => {
                output::lines(table(&flows).into_iter().chain(notes.iter().map(|it| format!("Note: {it}"))))
            }
        };
    }
    // A policy that lacks a connection cuts it off.
    if !notes.is_empty() {
        let error =
            Error::new(format!("no policies were written, as some connections may be missing. {}", notes.join(" ")));
        return Err(error.hint("try again when `keelson network flows` prints no note"));
    }
    let (items, warnings) = policies::allowing(&flows, namespace).map_err(Error::new)?;
    of_server.into_iter().chain(warnings).for_each(output::warn);
    output::json(&json!({ "apiVersion": "v1", "kind": "List", "items": items }))
}

fn table(flows: &[Flow]) -> Vec<String> {
    if flows.is_empty() {
        return vec!["No connections were observed in the last hour.".to_owned()];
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
    output::table(["FROM", "TO", "PORT", "COUNT", "LAST", "VERDICT"], flows.iter().map(row))
}
