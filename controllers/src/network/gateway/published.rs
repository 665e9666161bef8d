//! What the controller keeps in `kube-system`: the state and copies of Secrets for the nodes, and
//! the writes that keep those and its [Services](super::services) current. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Object, ObjectKey, Resource, key_of};
use keelson_host_claims::reservations::{self, Reservations};
use keelson_routing::backend_tls::CaSource;
use keelson_routing::plan::Plan;
use keelson_routing::published::{
    ALL_RESOURCES_KEY, LABEL, NAMESPACE, SOURCE, STATE_KEY, STATE_SECRET, State,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::policies::Used;
use super::view::View;
use super::writes::{Change, Write};

const OWNERS_BYTES: usize = 256 << 10;

pub fn is_ours(meta: &ObjectMeta) -> bool {
    meta.namespace.as_deref() == Some(NAMESPACE)
        && meta
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(LABEL))
}

/// The Secrets and ConfigMaps that the plan names.
#[derive(Default)]
pub struct Needed {
    certificates: BTreeSet<ObjectKey>,
    passwords: BTreeSet<ObjectKey>,
    authorities: BTreeSet<CaSource>,
}

impl Needed {
    pub fn of(plan: &Plan, policies: &Used) -> Needed {
        let of_ingresses = plan
            .ingresses
            .iter()
            .flat_map(|ingress| &ingress.tls)
            .map(|(_, secret)| secret);
        let of_gateways = plan
            .gateways
            .iter()
            .flat_map(|report| &report.listeners)
            .flat_map(|it| &it.certificates);
        let passwords = plan
            .table
            .rules()
            .filter_map(|rule| Some(rule.settings.basic_auth.as_ref()?.secret.clone()));
        let authorities = plan
            .table
            .middlewares()
            .filter_map(|(_, it)| Some(it.client_auth.as_ref()?.secret.clone()));
        Needed {
            certificates: of_ingresses.chain(of_gateways).cloned().collect(),
            passwords: passwords.collect(),
            authorities: authorities
                .map(CaSource::Secret)
                .chain(policies.authorities().cloned())
                .collect(),
        }
    }

    pub fn contains(&self, secret: &ObjectKey) -> bool {
        self.certificates.contains(secret)
            || self.passwords.contains(secret)
            || self.authorities.contains(&CaSource::Secret(secret.clone()))
    }

    pub fn secrets(&self) -> impl Iterator<Item = &ObjectKey> {
        let authorities = self.authorities.iter().filter_map(|source| match source {
            CaSource::Secret(key) => Some(key),
            CaSource::ConfigMap(_) => None,
        });
        self.certificates
            .iter()
            .chain(&self.passwords)
            .chain(authorities)
    }

    pub fn config_maps(&self) -> impl Iterator<Item = &ObjectKey> {
        self.authorities.iter().filter_map(|source| match source {
            CaSource::ConfigMap(key) => Some(key),
            CaSource::Secret(_) => None,
        })
    }

    pub fn has_config_map(&self, key: &ObjectKey) -> bool {
        self.authorities.contains(&CaSource::ConfigMap(key.clone()))
    }
}

/// Objects by their names.
pub type Wanted = BTreeMap<String, Value>;

pub fn metadata(name: &str, source: Option<&ObjectKey>) -> Value {
    let mut metadata = json!({ "name": name, "namespace": NAMESPACE, "labels": { LABEL: "true" } });
    if let Some(source) = source {
        metadata["annotations"] = json!({ SOURCE: source.to_string() });
    }
    metadata
}

/// A copy has only the keys that are in use, so that naming a Secret in an Ingress gives the nodes
/// nothing else of it.
pub fn secrets(needed: &Needed, view: &View, state: &State, reservations: &Reservations) -> Wanted {
    let mut wanted = Wanted::new();
    let mut add = |name: String, source: Option<&ObjectKey>, data| {
        wanted.insert(
            name.clone(),
            json!({ "metadata": metadata(&name, source), "data": data }),
        )
    };
    let name = |what, source: &ObjectKey| {
        format!(
            "gateway-{what}-{}",
            hex::encode(&Sha256::digest(source.to_string())[..16])
        )
    };
    for source in &needed.certificates {
        if let Some(Ok(pair)) = view.secret(source).map(|secret| secret.certificate()) {
            add(
                name("tls", source),
                Some(source),
                json!({ "tls.crt": pair.chain, "tls.key": pair.key }),
            );
        }
    }
    for source in &needed.passwords {
        if let Some(file) = view
            .secret(source)
            .and_then(|secret| secret.passwords.as_ref())
        {
            add(name("auth", source), Some(source), json!({ "auth": file }));
        }
    }
    for source in &needed.authorities {
        if let Ok(own) = view.authorities(source) {
            let source = &source.published();
            add(
                name("ca", source),
                Some(source),
                json!({ "ca.crt": own.certificates, "ca.crl": own.revocations }),
            );
        }
    }
    let [state, reservations] =
        [json!(state), json!(reservations)].map(|it| ByteString(it.to_string().into_bytes()));
    add(
        STATE_SECRET.to_owned(),
        None,
        json!({ STATE_KEY: state, reservations::KEY: reservations, ALL_RESOURCES_KEY: "" }),
    );
    wanted
}

/// Returns the owners of contested hosts, with as many hosts of each owner as fit. Tenants decide
/// how many there are, and the state must stay writable. After a restart, a host that was left out
/// is decided by the dates of its claims.
pub fn owners(plan: &Plan) -> BTreeMap<String, String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut in_turns: Vec<_> = plan
        .contested
        .iter()
        .map(|(host, owner)| {
            (
                *counts
                    .entry(owner)
                    .and_modify(|count| *count += 1)
                    .or_default(),
                host,
                owner,
            )
        })
        .collect();
    // Lists of several guests count for no one namespace, so they come last.
    in_turns.sort_unstable_by_key(|&(turn, host, owner)| (owner.contains(','), turn, host));
    let mut size = 0;
    let fitting = in_turns.into_iter().take_while(|(_, host, owner)| {
        size += host.len() + owner.len() + r#""":"","#.len();
        size <= OWNERS_BYTES
    });
    fitting
        .map(|(_, host, owner)| (host.clone(), owner.clone()))
        .collect()
}

pub fn state(secret: &Secret) -> Option<State> {
    serde_json::from_slice(&secret.data.as_ref()?.get(STATE_KEY)?.0).ok()
}

/// What is there, as [`writes`] compares it.
pub struct Present(Resource, BTreeMap<ObjectKey, Value>);

impl Present {
    fn of<'a, K: Object>(objects: impl Iterator<Item = &'a Arc<K>>) -> Present {
        let ours = objects.filter(|object| is_ours(object.metadata()));
        Present(
            Resource::of::<K>(),
            ours.map(|object| (key_of(object.metadata()), json!(**object)))
                .collect(),
        )
    }

    pub fn all<'a>(
        secrets: impl Iterator<Item = &'a Arc<Secret>>,
        services: impl Iterator<Item = &'a Arc<Service>>,
        slices: impl Iterator<Item = &'a Arc<EndpointSlice>>,
    ) -> [Present; 3] {
        [
            Present::of(secrets),
            Present::of(services),
            Present::of(slices),
        ]
    }
}

pub fn writes(Present(resource, mut present): Present, wanted: Wanted) -> Vec<Write> {
    let write = |key, change| Write {
        resource: resource.clone(),
        key,
        change,
    };
    let mut writes = Vec::new();
    for (name, mut object) in wanted {
        let key = ObjectKey::new(NAMESPACE, &name);
        match present.remove(&key) {
            None => {
                // A null removes an annotation in a patch, and would make an empty one here.
                if let Some(Value::Object(annotations)) =
                    object.pointer_mut("/metadata/annotations")
                {
                    annotations.retain(|_, value| !value.is_null());
                }
                writes.push(write(key, Change::Create(object)));
            }
            Some(there) if !has(&there, &object) => writes.push(write(key, Change::Merge(object))),
            Some(_) => {}
        }
    }
    writes.extend(present.into_keys().map(|key| write(key, Change::Delete)));
    writes
}

/// Whether an object has all that is wanted of it, beside its defaults.
fn has(there: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields.iter().all(|(name, value)| has(&there[name], value)),
        Value::Array(items) => {
            let own = keelson_routing::meta::items(there);
            own.len() == items.len()
                && own
                    .iter()
                    .zip(items)
                    .all(|(there, wanted)| has(there, wanted))
        }
        _ => there == wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenants_contested_hosts_neither_fill_the_state_nor_push_out_anothers() {
        let mut plan = Plan::default();
        plan.contested.extend(
            (0..100_000).map(|number| (format!("{number}.a.example"), "greedy".to_owned())),
        );
        plan.contested
            .insert("z.example".to_owned(), "modest".to_owned());
        let owners = owners(&plan);
        assert!(
            owners.contains_key("z.example") && json!(owners).to_string().len() <= OWNERS_BYTES + 2
        );
    }
}
