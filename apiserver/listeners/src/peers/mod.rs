//! Which API servers are behind the `kubernetes` Service: those that renew their Lease in
//! kube-system.
//!
//! Each server removes the Leases that it has not seen change for a while, by its own clock, and
//! makes the Service's endpoints of the rest. One that is alone renews nothing, since nobody would
//! read it. A restored store has the Leases of the servers of its backup, which are of an earlier
//! incarnation and count for nothing.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::reach::servers::{SERVERS, published};
use apiserver_cluster::request::Request;
use apiserver_pipeline::Pipeline;
use apiserver_registry::Verb;
use keelson_objects::status::StatusError;
use keelson_objects::virtual_ips::API_ANNOTATION;
use keelson_process::Backoff;
use keelson_process::identity::incarnation::{ANNOTATION as INCARNATION, Component};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::peer_encryption::{self, SAMPLES};

const POLL_EVERY: Duration = Duration::from_secs(2);
const LIFETIME: Duration = Duration::from_secs(9);
/// The end of the process waits no longer for a store that is away.
const LEAVING: Duration = Duration::from_secs(1);
const IDENTITY: &str = "apiserver.kubernetes.io/identity";

/// Group, resource and namespace.
pub(crate) type Collection = (&'static str, &'static str, &'static str);
const LEASES: Collection = ("coordination.k8s.io", "leases", "kube-system");
const SLICES: Collection = ("discovery.k8s.io", "endpointslices", "default");
const ENDPOINTS: Collection = ("", "endpoints", "default");

/// Each server's last renewal as it says it, and when that was first seen here.
type Seen = HashMap<SocketAddr, (Value, Instant)>;

/// Runs until it is dropped.
pub async fn keep(pipeline: &Arc<Pipeline>, virtual_ip: Option<IpAddr>) {
    let own = own_address(pipeline);
    if own.ip().is_loopback() {
        tracing::warn!(%own, "nothing outside this host reaches that address, so the kubernetes Service has no endpoint");
        return std::future::pending().await;
    }
    if own.is_ipv4() != pipeline.settings.service_cidr.addr().is_ipv4() {
        tracing::warn!(%own, "pods cannot use the kubernetes Service: --advertise-address must be of its address family");
    }
    let (mut seen, incarnation) = (Seen::new(), incarnation(pipeline));
    let mut period = Backoff::new(Duration::from_millis(50), POLL_EVERY);
    loop {
        let synced = timeout(
            LIFETIME / 2,
            sync(pipeline, own, virtual_ip, &incarnation, &mut seen),
        )
        .await;
        if !matches!(synced, Ok(Ok(()))) {
            tracing::debug!(
                ?synced,
                "the endpoints of the kubernetes Service stay as they are"
            );
            // The others could not renew either, most likely.
            seen.clear();
        }
        // Soon at first: a new cluster is just getting its namespaces.
        keelson_process::next_poll(period.fail()).await;
    }
}

/// Sends new connections to the other servers, if there are any.
pub async fn leave(pipeline: &Arc<Pipeline>) {
    let (own, incarnation) = (own_address(pipeline), incarnation(pipeline));
    let mut others: Vec<_> = renewals(pipeline).into_keys().collect();
    others.retain(|server| {
        *server != own && annotations_of(pipeline, *server)[INCARNATION] == incarnation
    });
    if others.is_empty() {
        return;
    }
    let left = async {
        remove_lease(pipeline, own).await?;
        publish(pipeline, others, &incarnation).await
    };
    if !matches!(timeout(LEAVING, left).await, Ok(Ok(()))) {
        tracing::info!("this server stays behind the kubernetes Service until its Lease ends");
    }
}

/// Returns the addresses of the API servers that the `kubernetes` Service lists.
pub(crate) fn servers(pipeline: &Arc<Pipeline>) -> Vec<SocketAddr> {
    published(&pipeline.cluster())
}

pub(crate) fn own_address(pipeline: &Pipeline) -> SocketAddr {
    SocketAddr::new(
        pipeline.settings.advertise_address,
        pipeline.settings.secure_port,
    )
}

/// As its annotation has it: null for the first.
fn incarnation(pipeline: &Pipeline) -> Value {
    let own = pipeline
        .settings
        .node_client
        .as_ref()
        .and_then(Component::of_files)
        .filter(|own| own.incarnation > 0);
    json!(own.map(|own| own.incarnation.to_string()))
}

/// An object of those that are not null, or null.
fn annotations<const N: usize>(all: [(&str, Value); N]) -> Value {
    let set: serde_json::Map<_, _> = all
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.to_owned(), value))
        .collect();
    if set.is_empty() {
        Value::Null
    } else {
        set.into()
    }
}

#[keelson_process::boxed]
async fn sync(
    pipeline: &Arc<Pipeline>,
    own: SocketAddr,
    virtual_ip: Option<IpAddr>,
    incarnation: &Value,
    seen: &mut Seen,
) -> Result<(), StatusError> {
    let published = annotations_of(pipeline, own);
    let samples = peer_encryption::annotation(&pipeline.store, &published).await;
    let wanted = annotations([
        (API_ANNOTATION, json!(virtual_ip)),
        (INCARNATION, incarnation.clone()),
        (SAMPLES, json!(samples)),
    ]);
    if !renewals(pipeline).into_keys().eq([own]) || published != wanted {
        let mut lease = json!({
            "metadata": { "name": lease_name(own), "labels": { IDENTITY: "kube-apiserver" } },
            "spec": {
                "holderIdentity": own.to_string(),
                "leaseDurationSeconds": LIFETIME.as_secs(),
                "renewTime": format!("{:.6}", jiff::Timestamp::now()),
            },
        });
        if !wanted.is_null() {
            lease["metadata"]["annotations"] = wanted;
        }
        put(pipeline, LEASES, lease, &["/metadata/annotations", "/spec"]).await?;
        pipeline.cluster().caught_up().await?;
    }
    let mut before = std::mem::take(seen);
    for (server, renewal) in renewals(pipeline) {
        let unchanged = before
            .remove(&server)
            .filter(|(known, _)| *known == renewal && server != own);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| since);
        if since.elapsed() < LIFETIME
            && annotations_of(pipeline, server)[INCARNATION] == *incarnation
        {
            seen.insert(server, (renewal, since));
        } else {
            tracing::warn!(%server, "an API server is gone, and leaves the kubernetes Service");
            remove_lease(pipeline, server).await?;
        }
    }
    publish(pipeline, seen.keys().copied().collect(), incarnation).await
}

fn renewals(pipeline: &Arc<Pipeline>) -> HashMap<SocketAddr, Value> {
    let Some(leases) = pipeline.cluster().snapshot(LEASES.0, LEASES.1) else {
        return HashMap::new();
    };
    let leases = leases
        .in_namespace(LEASES.2)
        .filter_map(|entry| entry.value().ok());
    let renewal = |lease: Value| {
        let server = lease["spec"]["holderIdentity"].as_str()?.parse().ok()?;
        (lease["metadata"]["name"] == lease_name(server))
            .then(|| (server, lease["spec"]["renewTime"].clone()))
    };
    leases.filter_map(renewal).collect()
}

/// Servers tell each other by their Leases, so that all write the same EndpointSlice.
fn annotations_of(pipeline: &Arc<Pipeline>, server: SocketAddr) -> Value {
    let lease = pipeline
        .cluster()
        .cached(LEASES.0, LEASES.1, LEASES.2, &lease_name(server));
    lease
        .and_then(|lease| lease.value().ok())
        .map_or(Value::Null, |lease| {
            lease["metadata"]["annotations"].clone()
        })
}

fn lease_name(server: SocketAddr) -> String {
    format!("apiserver-{}-{}", server.ip(), server.port()).replace(['.', ':'], "-")
}

fn own_request(
    pipeline: &Pipeline,
    verb: Verb,
    collection: Collection,
    name: &str,
) -> Result<Request, StatusError> {
    let (group, resource, namespace) = collection;
    let kind = pipeline
        .registry
        .served(group, "v1", resource)
        .ok_or_else(StatusError::no_such_resource)?;
    Ok(Request::own(verb, &kind, namespace, name))
}

#[keelson_process::boxed]
async fn remove_lease(pipeline: &Arc<Pipeline>, server: SocketAddr) -> Result<(), StatusError> {
    let request = own_request(pipeline, Verb::Delete, LEASES, &lease_name(server))?;
    pipeline.cluster().remove(&request).await
}

#[keelson_process::boxed]
async fn publish(
    pipeline: &Arc<Pipeline>,
    mut servers: Vec<SocketAddr>,
    incarnation: &Value,
) -> Result<(), StatusError> {
    servers.sort_unstable();
    let Some(&first) = servers.first() else {
        return Ok(());
    };
    let all: Vec<String> = servers.iter().map(SocketAddr::to_string).collect();
    let virtual_ip_of = |server: &SocketAddr| {
        annotations_of(pipeline, *server)[API_ANNOTATION]
            .as_str()?
            .parse::<IpAddr>()
            .ok()
    };
    let virtual_ip = json!(servers.iter().find_map(virtual_ip_of));
    let annotations = annotations([
        (SERVERS, json!(all.join(","))),
        (API_ANNOTATION, virtual_ip),
        (INCARNATION, incarnation.clone()),
    ]);
    // A slice has one port and one family.
    servers.retain(|server| (server.port(), server.is_ipv4()) == (first.port(), first.is_ipv4()));
    let each = |shape: fn(String) -> Value| {
        servers
            .iter()
            .map(|server| shape(server.ip().to_string()))
            .collect::<Value>()
    };
    let ports = json!([{ "name": "https", "port": first.port(), "protocol": "TCP" }]);
    let slice = json!({
        "metadata": {
            "name": "kubernetes",
            "labels": { "kubernetes.io/service-name": "kubernetes" },
            "annotations": annotations,
        },
        "addressType": if first.is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": each(|ip| json!({ "addresses": [ip], "conditions": { "ready": true } })),
        "ports": ports,
    });
    let endpoints = json!({
        "metadata": { "name": "kubernetes", "labels": { "endpointslice.kubernetes.io/skip-mirror": "true" } },
        "subsets": [{ "addresses": each(|ip| json!({ "ip": ip })), "ports": ports }],
    });
    put(
        pipeline,
        SLICES,
        slice,
        &["/metadata/annotations", "/endpoints", "/ports"],
    )
    .await?;
    put(pipeline, ENDPOINTS, endpoints, &["/subsets"]).await
}

/// Makes the object, or these parts of it as they are wanted.
pub(crate) async fn put(
    pipeline: &Arc<Pipeline>,
    collection: Collection,
    wanted: Value,
    parts: &[&str],
) -> Result<(), StatusError> {
    let ((group, resource, namespace), cluster) = (collection, pipeline.cluster());
    let name = wanted["metadata"]["name"].as_str().unwrap_or_default();
    let mut request = own_request(pipeline, Verb::Create, collection, name)?;
    let Some(known) = cluster.cached(group, resource, namespace, name) else {
        request.body.bytes = wanted.to_string().into();
        return cluster.call(request).await.map(drop);
    };
    let known = known.value()?;
    if parts
        .iter()
        .all(|part| known.pointer(part) == wanted.pointer(part))
    {
        return Ok(());
    }
    let change = |object: &mut Value| {
        for part in parts {
            let field = part
                .split('/')
                .skip(1)
                .fold(&mut *object, |within, key| &mut within[key]);
            *field = wanted.pointer(part).cloned().unwrap_or_default();
        }
        Ok(())
    };
    cluster
        .modify(&request, &request.kind, namespace, name, change)
        .await
        .map(drop)
}
