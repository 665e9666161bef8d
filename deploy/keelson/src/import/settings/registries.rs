//! Carries over k3s's `registries.yaml`: mirrors into the configuration, credentials into a Docker
//! `config.json`, and the rest into a directory in containerd's format.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use serde_json::{Value, json};

use super::Settings;
use super::flags::K3S;
use crate::import::object::{items, text};
use crate::import::old::Old;
use crate::import::record;
use crate::import::report::Report;

/// The agent reads these unless it is told others.
const USUAL_DIRECTORIES: &str = "/etc/containerd/certs.d,/etc/docker/certs.d";

pub fn carry_over(
    settings: &mut Settings<'_>,
    old: &Old,
    node: &str,
    report: &mut Report,
) -> Result<()> {
    let named = settings
        .flags
        .get(K3S, "private-registry")
        .map(PathBuf::from);
    let file = named.unwrap_or(old.path("/etc/rancher/k3s/registries.yaml"));
    if old.k3s.is_none() || !file.exists() {
        return Ok(());
    }
    let registries = files::yaml(&file)?;
    let hosts = |section: &str| registries[section].as_object().into_iter().flatten();
    let mut host_files = Vec::new();
    for (host, mirror) in hosts("mirrors") {
        let endpoints = Vec::from_iter(
            items(mirror, "/endpoint")
                .iter()
                .filter_map(Value::as_str)
                .map(with_scheme),
        );
        if mirror["rewrite"]
            .as_object()
            .is_some_and(|rules| !rules.is_empty())
        {
            report.problems.insert(format!(
                "The mirrors of {host} are dropped: Keelson cannot rewrite the names of images."
            ));
        } else if host == "*" {
            let tables = endpoints
                .iter()
                .map(|endpoint| format!("[host.{}]\n", json!(endpoint)));
            host_files.push((host, "hosts.toml", String::from_iter(tables).into_bytes()));
        } else if !endpoints.is_empty() {
            settings.config["registry-mirrors"][host] = endpoints.into();
        }
    }
    let mut credentials = json!({});
    for (host, config) in hosts("configs") {
        for (key, name) in [
            ("ca_file", "ca.crt"),
            ("cert_file", "client.cert"),
            ("key_file", "client.key"),
        ] {
            if let Some(path) = config["tls"][key].as_str().filter(|path| !path.is_empty()) {
                host_files.push((host, name, files::read(Path::new(path))?));
            }
        }
        if config["tls"]["insecure_skip_verify"] == true {
            let insecure = &mut settings.config["insecure-registries"];
            *insecure = items(insecure, "")
                .iter()
                .cloned()
                .chain([json!(host)])
                .collect();
        }
        if let Some(entry) = docker_entry(&config["auth"]) {
            credentials["auths"][host] = entry;
        }
    }
    if credentials["auths"].is_object() {
        settings.files.push((
            settings.layout.node_state(node).join("agent/config.json"),
            credentials.to_string().into_bytes(),
        ));
    }
    host_files.retain(|(_, _, content)| !content.is_empty());
    for (host, name, content) in host_files {
        if host.contains('/') || host.starts_with('.') {
            return Err(Error::new(format!(
                "{}: {host} is not a registry's host",
                file.display()
            )));
        }
        settings.keep_file(
            &format!(
                "certs.d/{}/{name}",
                if host == "*" { "_default" } else { host }
            ),
            content,
        );
        let own = record::directory(settings.layout).join("certs.d");
        settings.config["nodeagent"]["registry-config-path"] =
            format!("{},{USUAL_DIRECTORIES}", own.display()).into();
    }
    Ok(())
}

/// k3s takes an endpoint without a scheme for one with TLS.
fn with_scheme(endpoint: &str) -> String {
    if endpoint.contains("://") {
        endpoint.to_owned()
    } else {
        format!("https://{endpoint}")
    }
}

fn docker_entry(auth: &Value) -> Option<Value> {
    // YAML may have read a password as a number.
    let [user, password] =
        ["username", "password"].map(|key| keelson_machine::processes::arguments::text(&auth[key]));
    let basic = if user.is_empty() {
        text(auth, "/auth").to_owned()
    } else {
        STANDARD.encode(format!("{user}:{password}"))
    };
    match text(auth, "/identity_token") {
        "" => (!basic.is_empty()).then(|| json!({ "auth": basic })),
        token => Some(json!({ "auth": basic, "identitytoken": token })),
    }
}
