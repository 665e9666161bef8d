//! Which providers a key of the store has. A resource's own rule comes first, then that of its
//! group, then `*.*`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::configuration::{Configuration, Pattern};
use super::kms::Kms;
use super::providers::{Provider, Providers};
use crate::encryption::Error;

const ROOT: &str = "/registry/";

/// A built-in resource, and how its keys in the store begin.
pub struct StoredResource {
    pub group: String,
    pub resource: String,
    pub prefix: String,
}

pub(crate) struct Rules {
    /// The first that matches decides.
    by_prefix: Vec<(String, Providers)>,
    /// What `*.*` says of custom resources that no other rule names.
    other_custom: Option<Providers>,
    plugins: Vec<Arc<Kms>>,
}

impl Rules {
    pub(super) fn new(configuration: &Configuration, built_in: &[StoredResource]) -> Rules {
        let (mut named, mut plugins) = (BTreeMap::<Pattern, Providers>::new(), Vec::new());
        for section in &configuration.sections {
            let providers: Vec<_> = section
                .providers
                .iter()
                .map(|config| Arc::new(Provider::new(config)))
                .collect();
            for provider in &providers {
                if let Provider::Kms { kms, .. } = &**provider {
                    plugins.push(kms.clone());
                }
            }
            for pattern in &section.resources {
                // A resource that is named in several sections has the providers of all of them, as
                // upstream has it.
                named
                    .entry(pattern.clone())
                    .or_insert(Providers(Vec::new()))
                    .0
                    .extend(providers.iter().cloned());
            }
        }
        let find = |group: &str, resource: &str| named.get(&Pattern::new(group, resource)).cloned();
        let mut by_prefix = Vec::new();
        for StoredResource {
            group,
            resource,
            prefix,
        } in built_in
        {
            let providers = find(group, resource)
                .or_else(|| find(group, "*"))
                .or_else(|| find("*", "*"));
            by_prefix.extend(providers.map(|providers| (prefix.clone(), providers)));
        }
        // The groups of custom resources are domains. Backwards, since `*` sorts before the names
        // in its group.
        for (Pattern { group, resource }, providers) in
            named.iter().rev().filter(|(it, _)| it.group.contains('.'))
        {
            let prefix = if resource == "*" {
                format!("{ROOT}{group}/")
            } else {
                format!("{ROOT}{group}/{resource}/")
            };
            by_prefix.push((prefix, providers.clone()));
        }
        Rules {
            by_prefix,
            other_custom: find("*", "*"),
            plugins,
        }
    }

    /// None: the key's values are stored as they are.
    pub fn providers(&self, key: &[u8]) -> Option<&Providers> {
        let named = self
            .by_prefix
            .iter()
            .find(|(prefix, _)| key.starts_with(prefix.as_bytes()));
        named
            .map(|(_, providers)| providers)
            .or_else(|| self.other_custom.as_ref().filter(|_| is_custom(key)))
    }

    /// Tries each KMS plugin once, and goes on polling it for as long as these rules live.
    pub(super) async fn start_plugins(&self) {
        futures::future::join_all(self.plugins.iter().map(Kms::start)).await;
    }

    pub(super) fn health(&self) -> Result<(), Error> {
        self.plugins.iter().try_for_each(|plugin| plugin.health())
    }
}

/// Keys that belong to no resource, such as the allocations of node ports, are never encrypted:
/// nobody could rewrite them.
fn is_custom(key: &[u8]) -> bool {
    let group = key
        .strip_prefix(ROOT.as_bytes())
        .and_then(|rest| rest.split(|byte| *byte == b'/').next());
    group.is_some_and(|group| group.contains(&b'.'))
}
