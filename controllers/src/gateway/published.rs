//! What the controller keeps in `kube-system`: the state and copies of Secrets for the nodes, and the Services that give Gateways
//! addresses of their own. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Object, ObjectKey, Resource, key_of};
use keelson_routing::CONTROLLER;
use keelson_routing::plan::{GatewayReport, Plan};
use keelson_routing::published::{LABEL, NAMESPACE, SOURCE, STATE_KEY, STATE_SECRET, State, service_name};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::view::View;
use super::writes::{Change, Write};

/// As many as an EndpointSlice may have.
const MOST_ENDPOINTS: usize = 1000;

pub fn is_ours(meta: &ObjectMeta) -> bool {
    meta.namespace.as_deref() == Some(NAMESPACE)
        && meta.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL))
}

/// The Secrets that the plan names.
#[derive(Default)]
pub struct Needed {
    certificates: BTreeSet<ObjectKey>,
    passwords: BTreeSet<ObjectKey>,
}

impl Needed {
    pub fn of(plan: &Plan) -> Needed {
        let of_ingresses = plan.ingresses.iter().flat_map(|ingress| &ingress.tls).map(|(_, secret)| secret);
        let of_gateways = plan.gateways.iter().flat_map(|report| &report.listeners).flat_map(|it| &it.certificates);
        let passwords = plan.table.rules().filter_map(|rule| Some(rule.settings.basic_auth.as_ref()?.secret.clone()));
        Needed { certificates: of_ingresses.chain(of_gateways).cloned().collect(), passwords: passwords.collect() }
    }

    pub fn contains(&self, secret: &ObjectKey) -> bool {
        self.certificates.contains(secret) || self.passwords.contains(secret)
    }
}

/// Objects by their names.
pub type Wanted = BTreeMap<String, Value>;

fn metadata(name: &str, source: Option<&ObjectKey>) -> Value {
    let mut metadata = json!({ "name": name, "namespace": NAMESPACE, "labels": { LABEL: "true" } });
    if let Some(source) = source {
        metadata["annotations"] = json!({ SOURCE: source.to_string() });
    }
    metadata
}

/// A copy has only the keys that are in use, so that naming a Secret in an Ingress gives the nodes nothing else of it.
pub fn secrets(needed: &Needed, view: &View, state: &State) -> Wanted {
    let mut wanted = Wanted::new();
    let mut add = |name: String, source, data| {
        wanted.insert(name.clone(), json!({ "metadata": metadata(&name, source), "data": data }))
    };
    let name = |what, source: &ObjectKey| format!("gateway-{what}-{:.32x}", Sha256::digest(source.to_string()));
    for source in &needed.certificates {
        if let Some(Ok(pair)) = view.secret(source).map(|secret| secret.certificate()) {
            add(name("tls", source), Some(source), json!({ "tls.crt": pair.chain, "tls.key": pair.key }));
        }
    }
    for source in &needed.passwords {
        if let Some(file) = view.secret(source).and_then(|secret| secret.passwords.as_ref()) {
            add(name("auth", source), Some(source), json!({ "auth": file }));
        }
    }
    add(STATE_SECRET.to_owned(), None, json!({ STATE_KEY: ByteString(json!(state).to_string().into_bytes()) }));
    wanted
}

pub fn state(secret: &Secret) -> Option<State> {
    serde_json::from_slice(&secret.data.as_ref()?.get(STATE_KEY)?.0).ok()
}

/// Each such Service leads to the gateway of the node at which a connection arrives, which can see the address that was asked for.
pub fn services(plan: &Plan, view: &View) -> [Wanted; 2] {
    let (mut services, mut slices) = (Wanted::new(), Wanted::new());
    for report in plan.gateways.iter().filter(|report| report.rejected.is_none()) {
        let numbers = ports(report);
        let Some(kind) = report.service_type.filter(|_| !numbers.is_empty()) else { continue };
        let name = service_name(&report.gateway.meta.uid);
        let mut metadata = metadata(&name, Some(&report.gateway.meta.key));
        let ports: Vec<Value> =
            numbers.iter().map(|port| json!({ "name": format!("tcp-{port}"), "port": port })).collect();
        let mut spec = json!({ "type": kind, "ports": ports, "internalTrafficPolicy": "Local" });
        if kind == "LoadBalancer" {
            (spec["externalTrafficPolicy"], spec["allocateLoadBalancerNodePorts"]) = ("Local".into(), false.into());
        }
        let is_ipv6 = view.offers.first().is_some_and(|offer| offer.internal[0].is_ipv6());
        let mut families = vec![(name.clone(), is_ipv6)];
        if view.offers.iter().any(|offer| offer.internal.len() > 1) {
            spec["ipFamilyPolicy"] = "PreferDualStack".into();
            families.push((format!("{name}-{}", if is_ipv6 { "ipv4" } else { "ipv6" }), !is_ipv6));
        }
        services.insert(name.clone(), json!({ "metadata": metadata, "spec": spec }));

        metadata["labels"]["kubernetes.io/service-name"] = name.into();
        metadata["labels"]["endpointslice.kubernetes.io/managed-by"] = CONTROLLER.replace('/', "-").into();
        for (name, is_ipv6) in families {
            let serving = view.offers.iter().filter(|offer| numbers.iter().any(|port| offer.serves(*port)));
            let endpoints = serving.filter_map(|offer| {
                let address = offer.internal.iter().find(|address| address.is_ipv6() == is_ipv6)?;
                Some(json!({ "addresses": [address], "nodeName": offer.node, "conditions": { "ready": true } }))
            });
            let endpoints: Vec<Value> = endpoints.take(MOST_ENDPOINTS).collect();
            let family = if is_ipv6 { "IPv6" } else { "IPv4" };
            metadata["name"] = name.clone().into();
            slices.insert(
                name,
                json!({ "metadata": metadata, "addressType": family, "endpoints": endpoints, "ports": ports }),
            );
        }
    }
    [services, slices]
}

fn ports(report: &GatewayReport) -> BTreeSet<u16> {
    report
        .gateway
        .listeners
        .iter()
        .filter(|listener| listener.rejected.is_none())
        .map(|listener| listener.port)
        .collect()
}

/// What is there, as [`writes`] compares it.
pub struct Present(Resource, BTreeMap<ObjectKey, Value>);

impl Present {
    fn of<'a, K: Object>(objects: impl Iterator<Item = &'a Arc<K>>) -> Present {
        let ours = objects.filter(|object| is_ours(object.metadata()));
        Present(Resource::of::<K>(), ours.map(|object| (key_of(object.metadata()), json!(**object))).collect())
    }

    pub fn all<'a>(
        secrets: impl Iterator<Item = &'a Arc<Secret>>,
        services: impl Iterator<Item = &'a Arc<Service>>,
        slices: impl Iterator<Item = &'a Arc<EndpointSlice>>,
    ) -> [Present; 3] {
        [Present::of(secrets), Present::of(services), Present::of(slices)]
    }
}

pub fn writes(Present(resource, mut present): Present, wanted: Wanted) -> Vec<Write> {
    let write = |key, change| Write { resource: resource.clone(), key, change };
    let mut writes = Vec::new();
    for (name, object) in wanted {
        let key = ObjectKey::new(NAMESPACE, &name);
        match present.remove(&key) {
            None => writes.push(write(key, Change::Create(object))),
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
            own.len() == items.len() && own.iter().zip(items).all(|(there, wanted)| has(there, wanted))
        }
        _ => there == wanted,
    }
}
