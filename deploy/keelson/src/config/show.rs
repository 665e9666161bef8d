//! `keelson config`: the settings that are in force, and where each comes from.

use clap::ValueEnum;
use keelson_config::file::{COMPONENTS, Config, Entry};
use keelson_config::{in_force, spelling};
use keelson_machine::cluster::{Cluster, Layout, Networking, Part};
use keelson_machine::host;
use keelson_terminal::{Result, output};

pub fn show(layout: &Layout) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::load(layout)?;
    let config = Config::load(layout, None, cluster.as_ref())?;
    config
        .warnings(layout)
        .iter()
        .for_each(|warning| output::warn(format_args!("{warning}")));
    let rows = cluster.as_ref().map(in_force).unwrap_or_default();
    let mut pending: Vec<(String, String, &Entry)> = Vec::new();
    for entry in &config.entries {
        pending.extend(
            as_rows(entry)
                .into_iter()
                .map(|(key, value)| (key, value, entry)),
        );
    }
    let line = |key: &str, value: &str, origin: &str| {
        format!("{key:<36} {:<32} {origin}", masked(key, value))
    };
    let mut lines = vec![line("KEY", "VALUE", "FROM")];
    for (key, value, fallback) in &rows {
        // Paths were made absolute.
        let is_it = |own: &str| {
            own == value
                || is_same_boolean(own, value)
                || value.ends_with(&format!("/{own}"))
                || is_first_of(key, own, value)
        };
        let found = pending
            .iter()
            .position(|(own_key, own, _)| own_key == key && is_it(own))
            .filter(|_| *fallback != "--flag");
        lines.push(line(
            key,
            value,
            &found.map_or((*fallback).to_owned(), |index| {
                pending.remove(index).2.origin()
            }),
        ));
    }
    let is_witness = cluster.as_ref().is_some_and(|cluster| cluster.is_witness);
    for (key, value, entry) in pending {
        let state = match rows.iter().find(|(own, ..)| *own == key) {
            Some((.., "--flag")) => "overridden by --flag",
            _ if key == "opt-out" => "read at each request of the servers",
            _ if ["server", "token", "witness", "allow-overlap"].contains(&key.as_str()) => {
                "used when the machine is set up"
            }
            _ if is_witness
                && entry.key != "raftstore"
                && COMPONENTS.contains(&entry.key.as_str()) =>
            {
                "not used on a witness"
            }
            _ if key.contains('.')
                && !is_witness
                && cluster.as_ref().is_some_and(|it| !it.is_server())
                && !key.starts_with("node")
                && COMPONENTS.contains(&entry.key.as_str()) =>
            {
                "not used on a worker"
            }
            _ => "not in force: run keelson up",
        };
        lines.push(line(&key, &value, &format!("{} ({state})", entry.origin())));
    }
    output::lines(lines)
}

fn is_same_boolean(configured: &str, in_force: &str) -> bool {
    spelling::boolean(&configured.into()).is_some_and(|it| in_force.parse() == Ok(it))
}

/// The second family's range may have come from another machine, and its address may have been
/// found.
fn is_first_of(key: &str, configured: &str, in_force: &str) -> bool {
    ["cluster-cidr", "service-cidr", "node-ip"].contains(&key)
        && in_force.split(',').next() == Some(configured)
}

/// Under the keys by which [`in_force`] knows it.
fn as_rows(entry: &Entry) -> Vec<(String, String)> {
    let (key, value) = match entry.key.as_str() {
        "registry-mirrors" => (
            "nodeagent.registry-mirror".to_owned(),
            format!("{}={}", entry.name, entry.items().join(";")),
        ),
        "runtimes" => (
            "nodeagent.runtime-handler".to_owned(),
            entry.runtime_handler(),
        ),
        "disable" => {
            let mut networking = Networking::default();
            networking.disable(
                entry
                    .text()
                    .split(',')
                    .filter_map(|name| Part::from_str(name, false).ok()),
            );
            (entry.key.clone(), networking.disabled_parts())
        }
        "insecure-registries" => ("nodeagent.insecure-registry".to_owned(), entry.text()),
        "node-taints" => ("nodeagent.register-with-taints".to_owned(), entry.text()),
        "name" => ("node-name".to_owned(), entry.text()),
        "tls-san" => {
            return entry
                .items()
                .into_iter()
                .map(|name| (entry.key.clone(), name))
                .collect();
        }
        "proxy" if entry.name == "no-proxy" => {
            return entry
                .items()
                .into_iter()
                .map(|name| ("proxy.no-proxy".to_owned(), name))
                .collect();
        }
        key if entry.name.is_empty() => (key.to_owned(), entry.text()),
        key => (format!("{key}.{}", entry.name), entry.text()),
    };
    vec![(key, value)]
}

/// The output gets pasted into bug reports.
fn masked(key: &str, value: &str) -> String {
    match value
        .split_once("://")
        .and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1)))
    {
        _ if key == "token" => "***".to_owned(),
        Some((scheme, host)) => format!("{scheme}://***@{host}"),
        None => value.to_owned(),
    }
}
