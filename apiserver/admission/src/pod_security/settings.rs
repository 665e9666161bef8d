//! PodSecurityConfiguration: the standards of namespaces without labels, and who and what is
//! exempt.

use keelson_objects::names;
use serde::Deserialize;

use super::labels::{LEVELS, Level, Standard, Standards, VERSIONS, Version};
use crate::configuration::Configuration;

const API_VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    defaults: Defaults,
    exemptions: Exemptions,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Defaults {
    enforce: String,
    enforce_version: String,
    audit: String,
    audit_version: String,
    warn: String,
    warn_version: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Exemptions {
    pub usernames: Vec<String>,
    pub namespaces: Vec<String>,
    pub runtime_classes: Vec<String>,
}

pub(super) fn read(configuration: &Configuration) -> Result<(Standards, Exemptions), String> {
    let File {
        defaults,
        exemptions,
    } = configuration.parse_versioned(&API_VERSIONS, "PodSecurityConfiguration")?;
    let check = |field: &str, list: &[String], rule: fn(&str) -> Vec<String>| {
        let mut problems = list
            .iter()
            .flat_map(|name| rule(name).into_iter().map(move |why| (name, why)));
        problems.next().map_or(Ok(()), |(name, why)| {
            Err(format!("exemptions.{field}: {name:?}: {why}"))
        })
    };
    check("namespaces", &exemptions.namespaces, names::dns1123_label)?;
    check(
        "runtimeClasses",
        &exemptions.runtime_classes,
        names::dns1123_subdomain,
    )?;
    if exemptions.usernames.iter().any(String::is_empty) {
        return Err("exemptions.usernames: username must not be empty".to_owned());
    }
    let standards = Standards {
        enforce: standard("enforce", &defaults.enforce, &defaults.enforce_version)?,
        audit: standard("audit", &defaults.audit, &defaults.audit_version)?,
        warn: standard("warn", &defaults.warn, &defaults.warn_version)?,
    };
    Ok((standards, exemptions))
}

fn standard(mode: &str, level: &str, version: &str) -> Result<Standard, String> {
    let level = if level.is_empty() {
        Some(Level::default())
    } else {
        Level::parse(level)
    };
    let version = if version.is_empty() {
        Some(Version::default())
    } else {
        Version::parse(version)
    };
    Ok(Standard {
        level: level.ok_or_else(|| format!("defaults.{mode}: {LEVELS}"))?,
        version: version.ok_or_else(|| format!("defaults.{mode}-version: {VERSIONS}"))?,
    })
}
