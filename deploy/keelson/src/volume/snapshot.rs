//! `keelson volume snapshot`, and what other commands need to know about snapshots.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::local_volumes::{image_mode, node_of};
use keelson_client::snapshots::{VolumeSnapshot, VolumeSnapshotContent};
use keelson_client::storage::claim_behind;
use keelson_client::{Client, DeleteOptions, ListOptions, ObjectKey};
use keelson_machine::requests::{POLL, TIMEOUT, retried};
use keelson_terminal::{Error, Result, in_time, say};
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::snapshots::{MAX_TOGETHER, TOGETHER};

use super::claims::{Bound, parse_key};

#[derive(Args)]
pub struct Options {
    /// The PersistentVolumeClaims, or pod/NAME for all of a pod's
    #[arg(value_name = "[NAMESPACE/]CLAIM", required = true)]
    claims: Vec<String>,
    /// The namespace of the pod, and of claims whose names have none
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// The snapshot's name; several are called NAME-CLAIM [default: the claim's name and the time
    /// in UTC]
    #[arg(long)]
    name: Option<String>,
}

pub async fn command(client: &Client, options: &Options) -> Result<()> {
    let claims = named_claims(client, options).await?;
    let namespace = &claims
        .first()
        .ok_or_else(|| Error::new("the pod has no PersistentVolumeClaims"))?
        .namespace;
    let mut nodes = BTreeSet::new();
    for key in &claims {
        let bound = Bound::read(client, key).await?;
        require_sized(&bound)?;
        nodes.extend(node_of(&bound.volume).map(str::to_owned));
    }
    if nodes.len() > 1
        || claims.len() > MAX_TOGETHER
        || claims.iter().any(|key| key.namespace != *namespace)
    {
        let what = format!(
            "only up to {MAX_TOGETHER} claims of one namespace and one node can have snapshots of one instant"
        );
        return Err(Error::new(what)
            .hint("take them by separate commands; `keelson volumes` shows the nodes"));
    }
    let snapshots = plan(&claims, options.name.as_deref(), Timestamp::now());
    create_all(client, namespace, &snapshots).await?;
    say!(
        "Taking {} snapshot(s). That goes on if you interrupt this command.",
        snapshots.len()
    );
    let mut pending = Vec::from_iter(
        snapshots
            .into_iter()
            .filter_map(|snapshot| snapshot.metadata.name),
    );
    while !pending.is_empty() {
        tokio::time::sleep(POLL).await;
        // Each round reads all of them, because they may be waiting for one that has failed.
        for name in std::mem::take(&mut pending) {
            let status = read(client, namespace, &name).await?.status;
            match (status.ready_to_use, status.error) {
                (Some(true), _) => say!("  snapshot {namespace}/{name}: ready"),
                (_, None) => pending.push(name),
                (_, Some(error)) => {
                    return Err(Error::tried(format!("take the snapshot {name}"), error.message).hint(format!(
                        "remove the cause, or give it up: kubectl delete volumesnapshot -n {namespace} {name}"
                    )));
                }
            }
        }
    }
    Ok(())
}

async fn named_claims(client: &Client, options: &Options) -> Result<BTreeSet<ObjectKey>> {
    let mut claims = BTreeSet::new();
    for typed in &options.claims {
        let Some(name) = typed.strip_prefix("pod/") else {
            claims.insert(parse_key(typed, &options.namespace));
            continue;
        };
        let pod = in_time(
            "read the pod",
            TIMEOUT,
            client.namespaced::<Pod>(&options.namespace).get(name),
        )
        .await?;
        let volumes = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        claims.extend(volumes.filter_map(|volume| {
            Some(ObjectKey::new(
                &options.namespace,
                &claim_behind(name, volume)?,
            ))
        }));
    }
    Ok(claims)
}

/// Returns a VolumeSnapshot for each claim.
fn plan(claims: &BTreeSet<ObjectKey>, name: Option<&str>, now: Timestamp) -> Vec<VolumeSnapshot> {
    let names = Vec::from_iter(claims.iter().map(|claim| match name {
        Some(name) if claims.len() == 1 => name.to_owned(),
        Some(name) => format!("{name}-{}", claim.name),
        None => format!("{}-{}", claim.name, now.strftime("%Y%m%d-%H%M%S")),
    }));
    let annotations =
        (claims.len() > 1).then(|| BTreeMap::from([(TOGETHER.to_owned(), names.join(","))]));
    let mut snapshots = Vec::new();
    for (claim, name) in claims.iter().zip(names) {
        let metadata = ObjectMeta {
            name: Some(name),
            annotations: annotations.clone(),
            ..ObjectMeta::default()
        };
        let mut snapshot = VolumeSnapshot::new(metadata);
        snapshot.spec.source.persistent_volume_claim_name = Some(claim.name.to_string());
        snapshots.push(snapshot);
    }
    snapshots
}

/// Creates all snapshots or none, because a part of a group would wait for the rest forever.
async fn create_all(client: &Client, namespace: &str, snapshots: &[VolumeSnapshot]) -> Result<()> {
    let api = client.namespaced::<VolumeSnapshot>(namespace);
    // This also waits for the kind, which is defined a moment after the cluster's first sized
    // volume.
    let present = retried("list the VolumeSnapshots", async || {
        api.list(&ListOptions::default()).await
    })
    .await?
    .items;
    let names = Vec::from_iter(
        snapshots
            .iter()
            .filter_map(|snapshot| snapshot.metadata.name.as_deref()),
    );
    if let Some(taken) = present
        .iter()
        .filter_map(|it| it.metadata.name.as_deref())
        .find(|name| names.contains(name))
    {
        return Err(
            Error::new(format!("the snapshot {taken} exists already")).hint("give another --name")
        );
    }
    for (index, snapshot) in snapshots.iter().enumerate() {
        if let Err(error) = in_time("create a VolumeSnapshot", TIMEOUT, api.create(snapshot)).await
        {
            for created in &names[..index] {
                if api
                    .delete(created, &DeleteOptions::default())
                    .await
                    .is_err()
                {
                    say!("Delete the VolumeSnapshot {created}, which will never be ready.");
                }
            }
            return Err(error);
        }
    }
    Ok(())
}

pub(super) fn require_sized(Bound { key, volume, .. }: &Bound) -> Result<()> {
    let error = Error::new(format!(
        "{key} is not a sized volume, and Keelson has snapshots only of those"
    ));
    match (image_mode(volume), node_of(volume)) {
        (Some(_), _) => Ok(()),
        (None, Some(_)) => {
            Err(error.hint(format!("convert it first: keelson volume convert {key}")))
        }
        (None, None) => Err(error.hint("use the snapshots of its own driver")),
    }
}

pub(super) async fn read(client: &Client, namespace: &str, name: &str) -> Result<VolumeSnapshot> {
    let api = client.namespaced::<VolumeSnapshot>(namespace);
    retried("read the snapshot", async || api.find(name).await)
        .await?
        .ok_or_else(|| {
            Error::new(format!("the snapshot {namespace}/{name} was not found")).hint(format!(
                "`kubectl get volumesnapshots -n {namespace}` lists them"
            ))
        })
}

/// Describes each snapshot whose data is on the node.
pub async fn on_node(client: &Client, node: &str) -> Result<Vec<String>> {
    let contents = match client
        .all::<VolumeSnapshotContent>()
        .list(&ListOptions::labels(format!("{NODE}={node}")))
        .await
    {
        // A cluster that has never had a sized volume lacks the kind.
        Err(error) if error.is_not_found() => Vec::new(),
        listed => {
            listed
                .map_err(|error| Error::tried("list the snapshots", error))?
                .items
        }
    };
    let staying = contents
        .into_iter()
        .filter(|content| content.metadata.deletion_timestamp.is_none());
    let snapshots = staying.map(|content| content.spec.volume_snapshot_ref);
    Ok(snapshots
        .filter_map(|it| Some(format!("snapshot {}/{}", it.namespace?, it.name?)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_of_several_claims_name_each_other() {
        for (claims, name, expected) in [
            (&["a"][..], Some("s"), "s"),
            (&["a"], None, "a-19700101-000000"),
            (&["b", "a", "b"], Some("s"), "s-a,s-b"),
        ] {
            let claims = claims
                .iter()
                .map(|claim| parse_key(claim, "shop"))
                .collect();
            let snapshots = plan(&claims, name, Timestamp::UNIX_EPOCH);
            assert_eq!(
                Vec::from_iter(snapshots.iter().filter_map(|it| it.metadata.name.clone()))
                    .join(","),
                expected
            );
            for snapshot in &snapshots {
                let together = snapshot
                    .metadata
                    .annotations
                    .as_ref()
                    .map(|all| all[TOGETHER].as_str());
                assert_eq!(together, (snapshots.len() > 1).then_some(expected));
            }
        }
    }
}
