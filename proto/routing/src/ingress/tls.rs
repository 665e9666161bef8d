//! Finds the certificates that an Ingress asks for, and the hosts that have none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::networking::v1 as api;
use keelson_client::ObjectKey;
use keelson_host_claims::Since;

use super::{HostRule, MAX_PATHS};
use crate::hosts::TlsHosts;
use crate::rule::Rule;

/// An entry without hosts is for those of the rules. With ACME no entry is needed: the Secret is
/// called `NAME-tls`.
pub(super) fn certificates(
    key: &ObjectKey,
    spec: &api::IngressSpec,
    rules: &[(Arc<str>, Arc<Rule>)],
    acme: bool,
) -> Vec<(Arc<str>, ObjectKey)> {
    let implied = [api::IngressTLS::default()];
    let entries = spec
        .tls
        .as_deref()
        .filter(|all| !all.is_empty())
        .unwrap_or(&implied);
    let mut of_rules: BTreeSet<Arc<str>> = rules.iter().map(|(host, _)| host.clone()).collect();
    let mut all = Vec::new();
    for entry in entries {
        let named = entry.secret_name.clone().filter(|name| !name.is_empty());
        let Some(name) = named.or_else(|| acme.then(|| format!("{}-tls", key.name))) else {
            continue;
        };
        let secret = ObjectKey {
            namespace: key.namespace.clone(),
            name: name.into(),
        };
        match entry.hosts.as_deref().unwrap_or_default() {
            [] => all.extend(
                std::mem::take(&mut of_rules)
                    .into_iter()
                    .map(|host| (host, secret.clone())),
            ),
            hosts => all.extend(
                hosts
                    .iter()
                    .map(|host| (host.as_str().into(), secret.clone())),
            ),
        }
    }
    all.truncate(MAX_PATHS);
    all
}

pub(super) fn without_certificate(
    spec: &api::IngressSpec,
    rules: &[HostRule],
) -> BTreeSet<Arc<str>> {
    let entries = spec
        .tls
        .iter()
        .flatten()
        .filter(|entry| entry.secret_name.as_deref().is_none_or(str::is_empty));
    let lists = entries.map(|entry| entry.hosts.as_deref().unwrap_or_default());
    let is_for_all = lists.clone().any(<[String]>::is_empty);
    let named = TlsHosts::new(lists.flatten().map(String::as_str));
    let hosts = rules.iter().map(|(host, _)| host);
    hosts
        .filter(|host| !host.is_empty() && (is_for_all || named.cover(host)))
        .cloned()
        .collect()
}

pub(super) fn open_wildcards(
    hosts: &BTreeMap<Arc<str>, Since>,
    rules: &[HostRule],
) -> BTreeSet<Arc<str>> {
    let (own, names): (Vec<&str>, Vec<&str>) = rules
        .iter()
        .map(|(host, _)| &**host)
        .partition(|host| host.starts_with('*'));
    let own = BTreeSet::from_iter(own);
    let domains: BTreeSet<&str> = names
        .into_iter()
        .filter_map(|host| Some(&host[host.find('.')?..]))
        .collect();
    let is_open = |host: &str| {
        host.strip_prefix('*')
            .is_some_and(|domain| domains.contains(domain))
            && !own.contains(host)
    };
    hosts.keys().filter(|host| is_open(host)).cloned().collect()
}
