//! Carries over k3s's `registries.yaml` as k3s reads it (`pkg/agent/containerd/config.go`): into a
//! `hosts.toml` for each registry, and the credentials into a Docker `config.json`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use reqwest::Url;
use serde_json::{Value, json};

use super::Settings;
use super::flags::K3S;
use crate::import::object::{items, text};
use crate::import::old::Old;
use crate::import::record;
use crate::import::report::Report;

/// The agent reads these unless it is told others.
const USUAL_DIRECTORIES: [&str; 2] = ["/etc/containerd/certs.d", "/etc/docker/certs.d"];
/// With this flag, a registry that has an entry among the mirrors is never asked itself.
const NO_FALLBACK: &str = "disable-default-registry-endpoint";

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
    let mut credentials = json!({});
    for (host, config) in hosts("configs") {
        match docker_entry(&config["auth"]) {
            Some(_) if host == "*" => report.lose(
                "registry-credentials",
                "The credentials for all registries: name each registry in registries.yaml.",
            ),
            Some(entry) => credentials["auths"][host] = entry,
            None => {}
        }
    }
    if credentials["auths"].is_object() {
        let file = settings.layout.node_state(node).join("agent/config.json");
        settings
            .files
            .push((file, credentials.to_string().into_bytes()));
    }
    let named = BTreeSet::from_iter(hosts("mirrors").chain(hosts("configs")).map(|it| it.0));
    for host in named {
        if host.contains('/') || host.starts_with('.') {
            let why = format!("{}: {host} is not a registry's host", file.display());
            return Err(Error::new(why));
        }
        let mirror = &registries["mirrors"][host];
        let mut endpoints =
            Vec::from_iter(items(mirror, "/endpoint").iter().filter_map(Value::as_str));
        if mirror["rewrite"]
            .as_object()
            .is_some_and(|rules| !rules.is_empty())
        {
            let advice = "Keelson cannot rewrite the names of images. A prefix can stand in the endpoint: https://HOST/v2/PREFIX";
            report.lose(
                "registry-rewrites",
                format!("The mirrors of {host} are dropped: {advice}."),
            );
            endpoints.clear();
        }
        let configs = &registries["configs"];
        if endpoints.is_empty() && configs[host].is_null() {
            if settings.flags.get(K3S, NO_FALLBACK) == Some("true") {
                report.lose(
                    NO_FALLBACK,
                    format!(
                        "Images of {host} come from that registry itself, since no mirror is left."
                    ),
                );
            }
            continue;
        }
        let content = hosts_toml(settings, host, &endpoints, configs)?;
        let directory = if host == "*" { "_default" } else { host };
        settings.keep_file(
            &format!("certs.d/{directory}/hosts.toml"),
            content.into_bytes(),
        );
        let own = record::directory(settings.layout).join("certs.d");
        // Each backup would warn of a directory that is missing.
        let usual = USUAL_DIRECTORIES
            .into_iter()
            .filter(|it| Path::new(it).exists());
        let all = usual.fold(own.display().to_string(), |all, it| format!("{all},{it}"));
        settings.config["nodeagent"]["registry-config-path"] = all.into();
    }
    Ok(())
}

/// Returns the file that has a registry's own settings, and then its mirrors.
fn hosts_toml(
    settings: &mut Settings<'_>,
    host: &str,
    endpoints: &[&str],
    configs: &Value,
) -> Result<String> {
    let mut mirrors = Vec::from_iter(endpoints.iter().filter_map(|it| Endpoint::parse(it)));
    let mut seen = BTreeSet::new();
    mirrors.retain(|mirror| seen.insert(mirror.url.clone()));
    let has_no_fallback =
        configs[host].is_null() && settings.flags.get(K3S, NO_FALLBACK) == Some("true");
    // containerd's format always has a server, so the last mirror stands in for the registry.
    let server = match has_no_fallback {
        true => mirrors.last().cloned(),
        false => Endpoint::parse(host).filter(|_| host != "*"),
    };
    let mut content = match server {
        Some(server) => format!(
            "server = {}\n{}",
            json!(server.url),
            server.settings(settings, configs)?
        ),
        None => tls_settings(settings, &configs[host]["tls"])?,
    };
    for mirror in mirrors {
        content += &format!(
            "\n[host.{}]\n{}",
            json!(mirror.url),
            mirror.settings(settings, configs)?
        );
    }
    Ok(content)
}

#[derive(Clone)]
struct Endpoint {
    /// The key of its entry in `configs`.
    registry: String,
    url: String,
    /// The path stands in place of `/v2`.
    has_path: bool,
}

impl Endpoint {
    /// Returns `None` for what is no URL, which k3s skips too.
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (registry, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let parsed = Url::parse(&format!("https://{registry}")).ok()?;
        let is_loopback = ["localhost", "127.0.0.1", "[::1]"].contains(&parsed.host_str()?);
        let scheme = match scheme {
            "" if is_loopback && parsed.port().is_some() => "http",
            "" => "https",
            given => given,
        };
        let (registry, host) = match registry {
            "docker.io" | "registry-1.docker.io" => ("docker.io", "registry-1.docker.io"),
            other => (other, other),
        };
        let has_path = !["", "/", "/v2"].contains(&path);
        Some(Self {
            registry: registry.to_owned(),
            url: format!("{scheme}://{host}{}", if has_path { path } else { "/v2" }),
            has_path,
        })
    }

    /// Returns its lines of TOML.
    fn settings(&self, settings: &mut Settings<'_>, configs: &Value) -> Result<String> {
        let of_hub = configs
            .get("registry-1.docker.io")
            .filter(|_| self.registry == "docker.io");
        let config = of_hub.unwrap_or(&configs[&self.registry]);
        let tls = tls_settings(settings, &config["tls"])?;
        Ok(if self.has_path {
            tls + "override_path = true\n"
        } else {
            tls
        })
    }
}

/// Keeps the certificates, and returns the lines of TOML that name them.
fn tls_settings(settings: &mut Settings<'_>, tls: &Value) -> Result<String> {
    let mut keep = |key: &str| -> Result<Option<Value>> {
        let Some(path) = tls[key].as_str().filter(|path| !path.is_empty()) else {
            return Ok(None);
        };
        let name = format!("registry-files/{}", path.replace('/', "_"));
        Ok(Some(json!(
            settings.keep_file(&name, files::read(Path::new(path))?)
        )))
    };
    let mut lines = String::new();
    if let Some(ca) = keep("ca_file")? {
        lines += &format!("ca = [{ca}]\n");
    }
    if let Some(certificate) = keep("cert_file")? {
        let key = keep("key_file")?.unwrap_or(certificate.clone());
        lines += &format!("client = [[{certificate}, {key}]]\n");
    }
    if tls["insecure_skip_verify"] == true {
        lines += "skip_verify = true\n";
    }
    Ok(lines)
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
