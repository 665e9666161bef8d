//! Gives each flag of the old cluster the fate that the [`table`] has for it. Any other flag of a
//! component is carried over if Keelson's accepts it.

use std::path::Path;

use keelson_machine::cluster::binary;
use keelson_machine::files;
use serde_json::Value;

use super::Settings;
use super::flags::{Flag, K3S};
use super::table::{self, Fate};
use crate::import::old::run;
use crate::import::report::Report;

/// These directories go with the old cluster.
const UNINSTALLED: [&str; 4] = [
    "/etc/kubernetes",
    "/etc/rancher",
    "/var/lib/rancher/k3s",
    "/var/lib/kubelet",
];

/// `has_files` says whether the files that flags name are on this machine.
pub fn carry_over(
    settings: &mut Settings<'_>,
    binaries: &Path,
    has_files: bool,
    report: &mut Report,
) {
    let flags = std::mem::take(&mut settings.flags.all);
    for flag in &flags {
        let (component, name, value) = (flag.component, flag.name.as_str(), flag.value.as_str());
        let title = |name: &str| match component {
            K3S => name.to_owned(),
            _ => format!("{component}/{name}"),
        };
        let row = table::find(component, name, value);
        let outcome = match (row.map(|(fate, _)| fate), name) {
            (Some(Fate::Carried), _) => Ok(()),
            (_, "resolv-conf") if !has_files => Ok(()),
            (Some(Fate::Moot(why)), _) => {
                report.moot.entry(why).or_default().push(title(name));
                Ok(())
            }
            (Some(Fate::Changed(how)), _) => {
                report.problems.insert(format!("{}: {how}.", title(name)));
                Ok(())
            }
            (Some(Fate::Lost(_)), _) if value == "false" => Ok(()),
            (Some(Fate::Lost(advice)), _) => Err(advice),
            (Some(Fate::OfAgent), _) => {
                carry(settings, "nodeagent", flag, binaries, has_files, false)
            }
            (None, _) if component == K3S => Err("this release of Keelson does not know it"),
            (None, "audit-log-path") if is_uninstalled(value) => {
                let why = "the audit log is in /var/log/keelson from now on";
                report.moot.entry(why).or_default().push(title(name));
                Ok(())
            }
            (None, _) => {
                let is_same = |other: &&Flag| other.component == component && other.name == name;
                let is_repeated = flags.iter().filter(is_same).count() > 1;
                carry(settings, component, flag, binaries, has_files, is_repeated)
            }
        };
        if let Err(why) = outcome {
            let loss = match row {
                Some((Fate::Lost(_), first)) => first,
                _ => name,
            };
            // The values of other flags may be secret.
            let shown = match loss {
                "feature-gates" => value,
                _ => name,
            };
            report.lose(&title(loss), format!("{shown}: {why}."));
        }
    }
    settings.flags.all = flags;
}

fn is_uninstalled(path: &str) -> bool {
    UNINSTALLED.iter().any(|start| path.starts_with(start))
}

/// Returns true if a file names another, which the old cluster's uninstaller deletes.
pub fn names_uninstalled(content: &[u8]) -> bool {
    let content = String::from_utf8_lossy(content);
    let mut lines = content.lines().filter(|it| !it.trim().starts_with('#'));
    lines.any(|line| UNINSTALLED.iter().any(|path| line.contains(path)))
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
        return Err(
            "Keelson has no such flag, or not this value. Check that you can do without it",
        );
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
        if names_uninstalled(&content) {
            return Err(
                "its file names another in the old cluster's directories, so move that first",
            );
        }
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
