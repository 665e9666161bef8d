//! Has the nodes keep their older copies of a volume whose own node is lost. Such a copy was
//! released because the volume went on elsewhere, and may now be its last one.

use std::collections::BTreeSet;
use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use keelson_objects::selector::label::Labels as _;
use keelson_objects::{meta, time};
use keelson_volumes::outdated::Held;
use keelson_volumes::storage::directories::NODE;
use serde_json::Value;

use super::survey::{all, ask, is_ready, kinds, withdraw_release};

const POLL: Duration = Duration::from_secs(10);
/// A node counts as lost when it has not been Ready for so many seconds. A reboot must not leave
/// copies that only a person frees.
const LOST_AFTER_SECONDS: i64 = 600;

/// Runs until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    let Some((volumes, nodes)) = kinds(cluster) else {
        return std::future::pending().await;
    };
    let (mut volume_changes, mut orphans, mut done) = (
        cluster.cache().changes(&volumes),
        BTreeSet::new(),
        BTreeSet::new(),
    );
    loop {
        if !cluster
            .cache()
            .snapshot(&volumes)
            .iter()
            .any(|volume| volume.label(NODE).is_some())
        {
            let _ = volume_changes.changed().await;
        }
        tokio::time::sleep(POLL).await;
        let mut machines = all(cluster, &nodes);
        let before = std::mem::replace(&mut orphans, find_orphans(cluster, &volumes, &machines));
        if !orphans.is_subset(&before) {
            done.clear();
        }
        machines.retain(|node| {
            !orphans.is_empty() && is_ready(node) && !done.contains(meta::name(node))
        });
        let copies = ask(cluster, &machines).await;
        for node in &machines {
            let Some(held) = copies.get(meta::name(node)) else {
                continue;
            };
            let mut is_done = true;
            for Held { id, .. } in held
                .iter()
                .filter(|it| it.is_released && it.is_valid() && orphans.contains(&it.volume))
            {
                is_done &= withdraw_release(cluster, node, id.as_deref().unwrap_or_default()).await;
            }
            done.extend(is_done.then(|| meta::name(node).to_owned()));
        }
    }
}

/// Returns the names of the bound volumes whose node is lost or has been removed.
fn find_orphans(cluster: &Cluster, kind: &Kind, nodes: &[Value]) -> BTreeSet<String> {
    let now = time::now().as_second();
    let alive = BTreeSet::from_iter(
        nodes
            .iter()
            .filter(|node| !is_lost(node, now))
            .map(meta::name),
    );
    let volumes = cluster.cache().snapshot(kind);
    let orphans = volumes
        .iter()
        .filter(|volume| volume.label(NODE).is_some_and(|node| !alive.contains(node)));
    let bound = orphans.filter(|volume| {
        volume
            .value()
            .is_ok_and(|it| it.sub("status").text("phase") == "Bound")
    });
    bound.map(|volume| volume.name().to_owned()).collect()
}

fn is_lost(node: &Value, now: i64) -> bool {
    let ready = node
        .sub("status")
        .items("conditions")
        .iter()
        .find(|it| it.text("type") == "Ready");
    let since = ready.and_then(|ready| time::parse(ready.text("lastTransitionTime")));
    !is_ready(node) && since.is_some_and(|since| now - since.as_second() >= LOST_AFTER_SECONDS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_is_lost_ten_minutes_after_it_was_last_ready() {
        for (status, now, expected) in [
            ("Unknown", 600, true),
            ("Unknown", 599, false),
            ("True", 600, false),
        ] {
            let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": "1970-01-01T00:00:00Z"});
            assert_eq!(
                is_lost(&json!({"status": {"conditions": [ready]}}), now),
                expected,
                "{status} {now}"
            );
        }
    }
}
