//! Which files a flag or a configuration file names. Nothing here reads one.

use keelson_machine::cluster::networking::CNI_CONFIGURATIONS;
use keelson_machine::cluster::{Cluster, Part};
use serde_json::Value;

/// Where the node agent finds registries' certificates unless it is told otherwise.
const REGISTRIES: [&str; 2] = ["/etc/containerd/certs.d", "/etc/docker/certs.d"];

/// What is at a path. For a directory, that goes for all that is in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Data,
    /// YAML or JSON that may name further files.
    Document,
    /// Certificates, and `hosts.toml`, which may name further files.
    Registries,
    /// A binary or a socket, which a backup names and does not hold.
    Binary,
}

pub type Reference = (String, Kind);

/// Returns the kind of path that a flag or field holds. Upstream's names end in what they refer to.
fn kind_of(name: &str) -> Option<Kind> {
    let ends_in = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    match name {
        "registry-config-path" => Some(Kind::Registries),
        "pod-manifest-path" | "staticPodPath" | "resolv-conf" | "resolvConf" | "cni-conf-dir" => {
            Some(Kind::Data)
        }
        _ if ends_in(&["-bin-dir"]) => Some(Kind::Binary),
        _ if ends_in(&["config", "config-dir", "config-file", "ConfigFile"]) => {
            Some(Kind::Document)
        }
        _ if ends_in(&["-file", "File", "cafile", "certfile", "keyfile"]) => Some(Kind::Data),
        _ if ends_in(&["-cert", "-certificate", "-key", "-authority"]) => Some(Kind::Data),
        _ => None,
    }
}

fn of_option(name: &str, value: &str) -> Vec<Reference> {
    if name == "runtime-handler" {
        return value.split(',').flat_map(of_runtime_handler).collect();
    }
    let is_list = name.ends_with("-bin-dir")
        || matches!(name, "registry-config-path" | "service-account-key-file");
    let paths = value.split(|character| is_list && character == ',');
    let paths = paths.filter(|path| !path.is_empty() && !path.contains('\n'));
    paths
        .filter_map(|path| Some((path.to_owned(), kind_of(name)?)))
        .collect()
}

/// `NAME=BINARY`, or `NAME=KEY=VALUE;...`.
fn of_runtime_handler(handler: &str) -> Vec<Reference> {
    let settings = handler
        .split_once('=')
        .map_or("", |(_, settings)| settings)
        .split(';');
    let paths = settings.map(|setting| setting.split_once('=').unwrap_or(("binary", setting)));
    let paths = paths.filter(|(_, value)| value.starts_with('/'));
    paths
        .map(|(key, path)| {
            (
                path.to_owned(),
                if key == "config" {
                    Kind::Data
                } else {
                    Kind::Binary
                },
            )
        })
        .collect()
}

/// The files that must be there for the user's flags.
pub fn of_flags(cluster: &Cluster) -> Vec<Reference> {
    let flags = cluster
        .extra_flags
        .values()
        .flatten()
        .filter_map(|flag| flag.strip_prefix("--")?.split_once('='));
    // These two are the node agent's aliases. As fields they mean anything.
    flags
        .flat_map(|(name, value)| {
            of_option(
                if matches!(name, "cert" | "key") {
                    "-file"
                } else {
                    name
                },
                value,
            )
        })
        .collect()
}

/// The directories that are read if they exist.
pub fn by_default(cluster: &Cluster) -> Vec<Reference> {
    let is_given = |name: &str| {
        cluster
            .extra_flags
            .values()
            .flatten()
            .any(|flag| flag.starts_with(name))
    };
    let mut all = Vec::new();
    if !is_given("--registry-config-path=") {
        all.extend(REGISTRIES.map(|directory| (directory.to_owned(), Kind::Registries)));
    }
    if !cluster.networking.has(Part::Cni) && !is_given("--cni-conf-dir=") {
        all.push((CNI_CONFIGURATIONS.to_owned(), Kind::Data));
    }
    all
}

/// Returns the paths referenced by a kubeconfig, a file of flags, or one of upstream's
/// configuration kinds.
pub fn of_document(document: &Value) -> Vec<Reference> {
    let kind = document["kind"].as_str().unwrap_or_default();
    let of_field = |(name, text): (&str, &str)| match name {
        "path" if kind == "AdmissionConfiguration" => of_option("config", text),
        "endpoint" => text
            .strip_prefix("unix://")
            .map(|path| (path.to_owned(), Kind::Binary))
            .into_iter()
            .collect(),
        _ => of_option(name, text),
    };
    texts("", document).into_iter().flat_map(of_field).collect()
}

/// Returns the files that containerd's `hosts.toml` refers to.
pub fn of_hosts(document: &Value) -> Vec<Reference> {
    let files = texts("", document)
        .into_iter()
        .filter(|(name, path)| matches!(*name, "ca" | "client") && !path.is_empty());
    files
        .map(|(_, path)| (path.to_owned(), Kind::Data))
        .collect()
}

/// Every text, with the name of the field that it is in. The parsers limit the depth.
fn texts<'a>(name: &'a str, value: &'a Value) -> Vec<(&'a str, &'a str)> {
    match value {
        Value::String(text) => vec![(name, text)],
        Value::Array(items) => items.iter().flat_map(|item| texts(name, item)).collect(),
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| texts(name, value))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The manual is generated from the components' flags, so a new flag for a file cannot be
    /// forgotten here.
    #[test]
    fn every_flag_that_names_a_file_is_known() {
        let written = [
            "audit-log-path",
            "buffer-dir",
            "cni-state-dir",
            "data-dir",
            "history-dir",
            "member-record",
            "pod-logs-dir",
            "root-dir",
            "runtime-dir",
            "scratch-dir",
            "state-dir",
            "trace-dir",
        ];
        let manual = include_str!("../../../docs/reference/commands.md");
        let (_, components) = manual
            .split_once("\n## apiserver\n")
            .expect("the components follow keelson");
        let flags = components
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix("--")?.split_once(" <"));
        let mut count = 0;
        for (name, rest) in flags {
            let value = rest.split('>').next().unwrap_or_default();
            if ["FILE", "DIR", "DIRS", "PATH", "CONFIG", "CONF"]
                .iter()
                .any(|word| value.rsplit('_').next() == Some(word))
            {
                assert_eq!(kind_of(name).is_none(), written.contains(&name), "--{name}");
                count += 1;
            }
        }
        assert!(count > 50, "{count}");
    }

    #[test]
    fn paths_are_told_from_other_values() {
        let paths = |all: Vec<Reference>| {
            all.into_iter()
                .map(|(path, kind)| format!("{path} {kind:?}"))
                .collect::<Vec<_>>()
        };
        let admission = json!({ "kind": "AdmissionConfiguration", "plugins": [
            { "name": "a", "path": "a.yaml" }, { "configuration": { "kubeConfigFile": "/b", "key": "label" } },
        ] });
        assert_eq!(
            paths(of_document(&admission)),
            ["a.yaml Document", "/b Document"]
        );
        let user = json!({ "client-key": "k", "client-key-data": "c2VjcmV0", "token": "secret", "tokenFile": "t" });
        assert_eq!(
            paths(of_document(&json!({ "users": [{ "user": user }] }))),
            ["k Data", "t Data"]
        );
        assert!(
            of_document(&json!({ "certificateAuthority": "-----BEGIN", "path": "/healthz" }))
                .is_empty()
        );
        assert_eq!(
            paths(of_document(&json!({ "kms": { "endpoint": "unix:///s" } }))),
            ["/s Binary"]
        );
        let handlers = of_option(
            "runtime-handler",
            "a=/bin/crun,b=shim=io.kata.v2;config=/k.toml",
        );
        assert_eq!(paths(handlers), ["/bin/crun Binary", "/k.toml Data"]);
        let hosts = json!({ "host": { "https://m": { "ca": "/c", "client": [["/d", ""]] } } });
        assert_eq!(paths(of_hosts(&hosts)), ["/c Data", "/d Data"]);
    }
}
