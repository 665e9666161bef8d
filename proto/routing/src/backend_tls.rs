//! BackendTLSPolicies: which ports of Services the requests of routes reach over TLS, and whom they
//! trust there.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_client::ObjectKey;
use serde::Deserialize;

use crate::cached;
use crate::gateway::core_reference;
use crate::meta::{Document, Meta, Problem, Status, items, text};

cached!(Policy);

/// The copy of a ConfigMap's CA has this before the name of its source. No Secret's name has a
/// slash.
const CONFIG_MAP_PREFIX: &str = "configmap/";

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Policy {
    pub meta: Meta,
    pub targets: Vec<PolicyTarget>,
    /// How backend certificates are validated. If the policy is invalid, no certificate is trusted.
    pub validation: Arc<Validation>,
    pub rejected: Option<Problem>,
    pub unresolved: Option<Problem>,
    pub status: Status,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PolicyTarget {
    pub service: ObjectKey,
    /// The name of a port. None for all.
    pub section: Option<Box<str>>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Validation {
    /// The namespace of the BackendTLSPolicy.
    pub namespace: Arc<str>,
    /// It is sent as the server name. The certificate must have it, unless there are `names`.
    pub hostname: String,
    /// The certificate must have one of them.
    pub names: Vec<AltName>,
    pub authorities: Vec<CaSource>,
    /// The CAs of the node are trusted.
    pub trusts_system: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum AltName {
    Host(String),
    Uri(String),
}

/// An object with the key `ca.crt`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CaSource {
    ConfigMap(ObjectKey),
    Secret(ObjectKey),
}

impl CaSource {
    /// The source that its copy for the nodes names.
    pub fn published(&self) -> ObjectKey {
        match self {
            CaSource::ConfigMap(key) => {
                ObjectKey::new(&key.namespace, &format!("{CONFIG_MAP_PREFIX}{}", key.name))
            }
            CaSource::Secret(key) => key.clone(),
        }
    }
}

impl From<Document> for Policy {
    fn from(
        Document {
            metadata,
            spec,
            status,
            ..
        }: Document,
    ) -> Policy {
        let (meta, validation) = (Meta::from(&metadata), &spec["validation"]);
        let namespace = &meta.key.namespace;
        let local = |reference, kind| {
            core_reference(reference, kind, namespace).filter(|it| it.namespace == *namespace)
        };
        let targets = items(&spec["targetRefs"]).iter().filter_map(|target| {
            Some(PolicyTarget {
                service: local(target, "Service")?,
                section: target["sectionName"].as_str().map(Box::from),
            })
        });
        let (mut authorities, mut unresolved) = (Vec::new(), None);
        for reference in items(&validation["caCertificateRefs"]) {
            let in_secret = || local(reference, "Secret").map(CaSource::Secret);
            match local(reference, "ConfigMap")
                .map(CaSource::ConfigMap)
                .or_else(in_secret)
            {
                Some(source) => authorities.push(source),
                None => {
                    let message = format!(
                        "A CA must be in a ConfigMap or a Secret, not in a {}",
                        reference["kind"]
                    );
                    unresolved = Some(Problem::new("InvalidKind", message));
                }
            }
        }
        let names =
            items(&validation["subjectAltNames"])
                .iter()
                .map(|name| match text(&name["type"]) {
                    "URI" => AltName::Uri(text(&name["uri"]).to_owned()),
                    _ => AltName::Host(text(&name["hostname"]).to_owned()),
                });
        let well_known = text(&validation["wellKnownCACertificates"]);
        let rejected = if !matches!(well_known, "" | "System") {
            Some("wellKnownCACertificates can only be System")
        } else {
            spec["options"]
                .as_object()
                .filter(|all| !all.is_empty())
                .map(|_| "No options are supported")
        };
        authorities.retain(|_| rejected.is_none());
        Policy {
            targets: targets.collect(),
            validation: Arc::new(Validation {
                namespace: namespace.clone(),
                hostname: text(&validation["hostname"]).to_owned(),
                names: names.collect(),
                trusts_system: well_known == "System" && rejected.is_none(),
                authorities,
            }),
            rejected: rejected.map(|why| {
                Problem::new(
                    "Invalid",
                    format!("{why}. Requests to its backends get 502"),
                )
            }),
            status: Status(status),
            unresolved,
            meta,
        }
    }
}

/// The policy that counts for each target.
#[derive(Default)]
pub struct Policies(HashMap<PolicyTarget, Arc<Policy>>);

impl Policies {
    /// `all` are in the order of their names. The oldest counts: all policies of a Service are in
    /// its namespace.
    pub fn of(all: &[Arc<Policy>]) -> Policies {
        let (mut by_age, mut policies) = (Vec::from_iter(all), HashMap::new());
        by_age.sort_by_key(|policy| policy.meta.created);
        for policy in by_age {
            for target in &policy.targets {
                policies
                    .entry(target.clone())
                    .or_insert_with(|| policy.clone());
            }
        }
        Policies(policies)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn of_target(&self, target: &PolicyTarget) -> Option<&Arc<Policy>> {
        self.0.get(target)
    }

    /// One for the port itself goes before one for the whole Service.
    pub fn of_port(&self, service: &ObjectKey, port_name: &str) -> Option<&Arc<Validation>> {
        let of = |section| {
            self.of_target(&PolicyTarget {
                service: service.clone(),
                section,
            })
        };
        Some(&of(Some(port_name.into())).or_else(|| of(None))?.validation)
    }
}
