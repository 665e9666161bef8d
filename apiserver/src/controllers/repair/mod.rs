//! Holds the claims on cluster addresses and node ports against the Services, and puts them right.
//!
//! Requests claim in the transaction that writes the Service, so nothing goes wrong by itself: this
//! is for what people delete, edit or bring back from a backup. Each repair commits only while the
//! Service is as it was checked.

mod plan;
mod things;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::{Entry, Snapshot};
use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_kinds::ip_address;
use apiserver_kinds::service::holdings::Held;
use apiserver_storage::{Condition, Outcome, Write};
use apiserver_validation::fields::Fields;
use keelson_objects::status::StatusError;
use keelson_objects::time;
use plan::{Claim, Holder, Mistake, mistakes};
use serde_json::{Value, json};
use things::{Addresses, NodePorts, Things};

/// Upstream's interval.
const POLL_EVERY: Duration = Duration::from_secs(3 * 60);

/// Syncs now and then until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    loop {
        if let Err(error) = sync(cluster).await {
            tracing::warn!(%error, "the claims on cluster addresses and node ports could not be checked");
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn sync(cluster: &Cluster) -> Result<(), StatusError> {
    // the claims first: then one that is missing or too many is so for a Service that is seen
    let Some(addresses) = cluster.snapshot("networking.k8s.io", "ipaddresses") else {
        return Ok(());
    };
    let ports = port_claims(cluster).await?;
    cluster.caught_up().await?;
    let Some(services) = cluster.snapshot("", "services") else {
        return Ok(());
    };
    // there may be many, and requests are not to wait for them
    let read =
        keelson_process::spawn_blocking(move || (holders(&services), address_claims(&addresses)))
            .await;
    let ((with_addresses, with_ports), addresses) = read.map_err(StatusError::internal)?;
    let ranges = apiserver_kinds::service::addresses::ranges(cluster, |_| true).collect();
    put_right(cluster, &Addresses(ranges), &with_addresses, &addresses).await?;
    put_right(
        cluster,
        &NodePorts(cluster.settings().node_ports),
        &with_ports,
        &ports,
    )
    .await
}

/// Returns the store's keys and values that reserve a Service's addresses and node ports.
pub fn claims_of(service: &Value) -> Vec<(String, Value)> {
    fn claim<T: Things>(thing: &str, holder: &Holder) -> (String, Value) {
        (
            format!("{}{thing}", T::PREFIX),
            T::claim(thing, holder, &time::now_seconds()),
        )
    }
    let [namespace, name] =
        ["namespace", "name"].map(|field| service.sub("metadata").text(field).to_owned());
    let (holder, held) = (
        Holder {
            namespace,
            name,
            ..Holder::default()
        },
        Held::of(service),
    );
    let addresses = held
        .addresses
        .iter()
        .map(|address| claim::<Addresses>(address, &holder));
    addresses
        .chain(
            held.ports
                .iter()
                .map(|port| claim::<NodePorts>(&port.to_string(), &holder)),
        )
        .collect()
}

fn address_claims(addresses: &Snapshot) -> Vec<Claim> {
    let claim = |address: &Value, revision| {
        let parent = address.at(&["spec", "parentRef"]);
        let is_service = parent.text("group").is_empty() && parent.text("resource") == "services";
        let name = |field| {
            if is_service {
                parent.text(field).to_owned()
            } else {
                String::new()
            }
        };
        let thing = address
            .at(&["metadata", "name"])
            .as_str()
            .unwrap_or_default()
            .to_owned();
        Claim {
            thing,
            namespace: name("namespace"),
            name: name("name"),
            revision,
        }
    };
    addresses
        .iter()
        .filter_map(|entry| Some((entry.value().ok()?, entry.revision())))
        .filter(|(address, _)| {
            address
                .at(&["metadata", "labels"])
                .text(ip_address::MANAGED_BY)
                == ip_address::ALLOCATOR
        })
        .map(|(address, revision)| claim(&address, revision))
        .collect()
}

async fn port_claims(cluster: &Cluster) -> Result<Vec<Claim>, StatusError> {
    let prefix = NodePorts::PREFIX;
    let claim = |pair: keelson_grpc::mvccpb::KeyValue| {
        let thing = std::str::from_utf8(&pair.key)
            .ok()?
            .strip_prefix(prefix)?
            .to_owned();
        let value: Value = serde_json::from_slice(&pair.value).unwrap_or_default();
        let (namespace, name) = value.text("service").split_once('/').unwrap_or_default();
        Some(Claim {
            thing,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            revision: pair.mod_revision,
        })
    };
    let mut claims = Vec::new();
    cluster
        .store()
        .pages_with_prefix(prefix, 0)
        .for_each(|pair| claims.extend(claim(pair)))
        .await?;
    Ok(claims)
}

/// The Services with their addresses, and the same with their node ports.
fn holders(services: &Snapshot) -> (Vec<Holder>, Vec<Holder>) {
    let read = |entry: &Arc<Entry>| {
        let service = entry.value().ok()?;
        let held = Held::of(&service);
        let holder = |things| Holder {
            namespace: entry.namespace().to_owned(),
            name: entry.name().to_owned(),
            uid: service.sub("metadata").text("uid").to_owned(),
            revision: entry.revision(),
            things,
        };
        Some((
            holder(held.addresses),
            holder(held.ports.iter().map(i64::to_string).collect()),
        ))
    };
    services.iter().filter_map(read).unzip()
}

async fn put_right<T: Things>(
    cluster: &Cluster,
    things: &T,
    holders: &[Holder],
    claims: &[Claim],
) -> Result<(), StatusError> {
    for mistake in mistakes(holders, claims, |thing| things.fits(thing)) {
        if let Some(write) = repair::<T>(cluster, &mistake)
            && let Outcome::Refused { .. } = cluster.store().commit(&write).await?
        {
            // somebody was quicker
            continue;
        }
        let Some((reason, message)) = things.words(&mistake) else {
            tracing::info!(?mistake, "releasing an allocation that no Service uses");
            continue;
        };
        tracing::warn!(reason, message);
        tell(cluster, T::REPORTER, &mistake, reason, &message).await;
    }
    Ok(())
}

/// None where only people can help.
fn repair<T: Things>(cluster: &Cluster, mistake: &Mistake<'_>) -> Option<Write> {
    let services = cluster.registry().served_resource("", "services")?;
    let unchanged = |namespace: &str, name: &str, revision| {
        (!name.is_empty()).then(|| Condition {
            key: services.storage_key(namespace, name),
            revision,
        })
    };
    let (thing, expected, value, guard) = match mistake {
        Mistake::Outside { .. } | Mistake::Twice { .. } => return None,
        Mistake::Unclaimed {
            holder,
            thing,
            claim,
        } => {
            let value = T::claim(thing, holder, &time::now_seconds()).to_string();
            let guard = unchanged(&holder.namespace, &holder.name, holder.revision);
            (
                *thing,
                claim.map_or(0, |claim| claim.revision),
                Some(value.into()),
                guard,
            )
        }
        Mistake::Leaked { claim, owner } => {
            let revision = owner.map_or(0, |owner| owner.revision);
            (
                claim.thing.as_str(),
                claim.revision,
                None,
                unchanged(&claim.namespace, &claim.name, revision),
            )
        }
    };
    Some(Write {
        key: format!("{}{thing}", T::PREFIX),
        expected,
        value,
        guard,
        extra_operations: Vec::new(),
        lease: 0,
    })
}

/// An event, which says the same for as long as it lives: its name follows from what it says.
async fn tell(
    cluster: &Cluster,
    reporter: &str,
    mistake: &Mistake<'_>,
    reason: &str,
    message: &str,
) {
    let (namespace, object) = match mistake {
        Mistake::Outside { holder, .. }
        | Mistake::Twice { holder, .. }
        | Mistake::Unclaimed { holder, .. } => {
            let Holder {
                namespace,
                name,
                uid,
                ..
            } = holder;
            let object = json!({ "apiVersion": "v1", "kind": "Service", "namespace": namespace, "name": name, "uid": uid });
            (namespace.as_str(), object)
        }
        Mistake::Leaked { claim, .. } => {
            let object = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress", "name": claim.thing });
            ("default", object)
        }
    };
    let mut hasher = DefaultHasher::new();
    (reporter, reason, message, object.text("uid")).hash(&mut hasher);
    let name = format!(
        "{}.{:016x}",
        object.text("name").replace(':', "-"),
        hasher.finish()
    );
    let now = time::now_seconds();
    let event = json!({
        "metadata": { "name": name, "namespace": namespace },
        "involvedObject": object,
        "type": "Warning",
        "reason": reason,
        "message": message,
        "source": { "component": reporter },
        "reportingComponent": reporter,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    });
    let Some(kind) = cluster.registry().served("", "v1", "events") else {
        return;
    };
    match cluster
        .call(Request::to_create(&kind, namespace, &name, &event))
        .await
    {
        Err(error) if !error.is_already_exists() => {
            tracing::warn!(%error, reason, "an event is not written")
        }
        _ => {}
    }
}
