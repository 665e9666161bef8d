//! Carries over the flags that the user gave to Kubernetes' components, as far as Keelson's accept
//! them.

use std::path::Path;

use keelson_config::k3s;
use keelson_machine::cluster::binary;
use keelson_machine::files;
use serde_json::Value;

use super::Settings;
use super::flags::{Flag, K3S};
use crate::import::old::run;
use crate::import::report::Report;

/// Keelson sets these itself, or they are read elsewhere. Each is a flag with its value, or how
/// flags begin.
const MANAGED: [&str; 33] = [
    "advertise-address=",
    "allocate-node-cidrs=",
    "allow-privileged=true",
    "authentication-kubeconfig=",
    "authorization-kubeconfig=",
    "authorization-mode=Node,RBAC",
    "bind-address=",
    "client-ca-file=",
    "cluster-",
    "controllers=*,bootstrapsigner,tokencleaner",
    "enable-admission-plugins=NodeRestriction",
    "enable-bootstrap-token-auth=",
    "encryption-provider-config",
    "etcd-",
    "kubeconfig=",
    "kubelet-",
    "leader-elect=",
    "metrics-bind-address=",
    "node-cidr-mask-size",
    "node-ip=",
    "proxy-client-",
    "requestheader-",
    "root-ca-file=",
    "secure-port=6443",
    "service-account-issuer=https://kubernetes.default.svc.cluster.local",
    "service-account-key-file=",
    "service-account-private-key-file=",
    "service-account-signing-key-file=",
    "service-cluster-ip-range=",
    "service-node-port-range=",
    "tls-cert-file=",
    "tls-private-key-file=",
    "use-service-account-credentials=",
];
/// These flags of k3s are read elsewhere, are on the Node already, or mean nothing afterwards. Each
/// is how a flag's name begins.
const OF_K3S: [&str; 20] = [
    "advertise-address",
    "agent-token",
    "cluster-",
    "config",
    "data",
    "default-local-storage-path",
    "disable",
    "embedded-registry",
    "etcd-expose-metrics",
    "flannel-",
    "node-",
    "prefer-bundled-bin",
    "private-registry",
    "secrets-encryption",
    "server",
    "service-",
    "tls-san",
    "token",
    "with-node-id",
    "write-kubeconfig",
];

/// `has_files` says whether the files that flags name are on this machine.
pub fn carry_over(
    settings: &mut Settings<'_>,
    binaries: &Path,
    has_files: bool,
    report: &mut Report,
) {
    let flags = std::mem::take(&mut settings.flags.all);
    for flag @ Flag {
        component,
        name,
        value,
    } in &flags
    {
        let outcome = match (*component, name.as_str()) {
            (K3S, "resolv-conf") => carry(settings, "nodeagent", flag, binaries, has_files, false),
            (K3S, _) if OF_K3S.iter().any(|start| name.starts_with(start)) => Ok(()),
            (K3S, _) => Err(k3s::for_key(name)
                .unwrap_or("Keelson has no such setting")
                .trim_start_matches("remove it, and ")),
            _ if is_managed(name, value) => Ok(()),
            (_, "audit-log-path") if is_uninstalled(value) => {
                Err("the audit log is in /var/log/keelson from now on")
            }
            (_, "secure-port") => {
                Err("the API listens on port 6443, so kubeconfigs need that port")
            }
            _ => {
                let is_repeated = flags
                    .iter()
                    .filter(|other| (other.component, &other.name) == (component, name))
                    .count()
                    > 1;
                carry(settings, component, flag, binaries, has_files, is_repeated)
            }
        };
        if let Err(why) = outcome {
            report.problems.insert(format!(
                "The flag --{name} of {component} is dropped: {why}."
            ));
        }
    }
    settings.flags.all = flags;
}

/// Whether a path goes with the old cluster.
fn is_uninstalled(path: &str) -> bool {
    [
        "/etc/kubernetes",
        "/etc/rancher",
        "/var/lib/rancher",
        "/var/lib/kubelet",
    ]
    .iter()
    .any(|start| path.starts_with(start))
}

fn is_managed(name: &str, value: &str) -> bool {
    let flag = format!("{name}={value}");
    MANAGED.iter().any(|known| match known.split_once('=') {
        Some((_, usual)) if !usual.is_empty() => flag == *known,
        _ => flag.starts_with(known),
    })
}

/// Returns why the flag cannot be carried over.
fn carry(
    settings: &mut Settings<'_>,
    component: &str,
    flag: &Flag,
    binaries: &Path,
    has_files: bool,
    is_repeated: bool,
) -> Result<(), &'static str> {
    let Flag { name, value, .. } = flag;
    // If there are several issuers, the first one signs the tokens.
    let is_issuer = name == "service-account-issuer";
    if is_issuer
        && settings
            .config
            .pointer("/apiserver/service-account-issuer")
            .is_some()
    {
        return Err("Keelson has one issuer");
    }
    // A component reads its arguments in their order, and reports a wrong one before the help that
    // ends them.
    let accepts = |word: String| run(binary(binaries, component), [&word, "--help"], None).is_ok();
    let is_accepted =
        accepts(format!("--{name}={value}")) || value == "true" && accepts(format!("--{name}"));
    if !is_accepted {
        return Err("Keelson does not accept it");
    }
    if is_repeated && !is_issuer {
        // A mapping has a key once, and each value may count: an `oidc-required-claim` that is lost
        // lets more users in.
        settings
            .repeated
            .push(format!("--flag={component}=--{name}={value}"));
        return Ok(());
    }
    let mut value = value
        .parse::<bool>()
        .map_or_else(|_| Value::from(value.as_str()), Value::from);
    if let Some(path) = value.as_str().filter(|_| {
        ["file", "config", "-conf"]
            .iter()
            .any(|end| name.ends_with(end))
    }) {
        let content = files::read(Path::new(path))
            .ok()
            .filter(|_| has_files)
            .ok_or("its file cannot be read here")?;
        // A file that no uninstaller deletes stays where the user edits it, and so does one that
        // the system writes.
        if is_uninstalled(path) {
            value = settings
                .keep_file(&format!("{component}-{name}"), content)
                .display()
                .to_string()
                .into();
        }
    }
    settings.config[component][name] = value;
    Ok(())
}
