//! What protects the cluster's data: each claim as `keelson volumes` has it, and how the servers'
//! automatic backups are doing.

use keelson_objects::keys::{BACKUP_KIND, BACKUP_PROBLEM};
use keelson_objects::meta;
use keelson_remote::{Remote, with_query};
use keelson_terminal::Result;
use serde_json::{Value, json};

use crate::volumes::{self, Claim, List};

/// Takes a valid namespace's name, or an empty one for all. `schedules` is null for a user who may
/// not read the servers' Leases.
pub async fn report(remote: &Remote, namespace: &str) -> Result<Value> {
    let leases = with_query(
        "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases",
        &[("labelSelector", BACKUP_KIND)],
    );
    let (claims, leases) = tokio::join!(
        volumes::claims(remote, namespace),
        remote.get::<List>(&leases)
    );
    let shown = |claim: &Claim| {
        let mut shown = json!(claim);
        shown["isVolumeKnown"] = claim.is_volume_known.into();
        shown
    };
    let schedules = leases
        .ok()
        .map(|leases| Vec::from_iter(leases.items.iter().map(schedule)));
    Ok(json!({ "claims": Vec::from_iter(claims?.iter().map(shown)), "schedules": schedules }))
}

fn schedule(lease: &Value) -> Value {
    json!({
        "name": meta::name(lease),
        "server": lease["spec"]["holderIdentity"],
        "kind": meta::label(lease, BACKUP_KIND),
        "lastGood": lease["spec"]["renewTime"],
        "problem": meta::annotation(lease, BACKUP_PROBLEM).unwrap_or_default(),
    })
}
