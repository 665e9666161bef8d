//! Decides which volumes a backup copies, and which of them have to be of the same instant.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::annotation;
use keelson_client::local_volumes::node_of;
use keelson_client::storage::{claim_behind, claim_of};
use keelson_formats::durations;
use keelson_volumes::copier::COPIES_PATHS;
use keelson_volumes::storage::backups::{BACKUP, LAST_BACKUP, MAX_PAUSE};
use keelson_volumes::storage::directories::PROVISIONER;
use keelson_volumes::storage::{PROVISIONED_BY, backups};

use super::record::Record;

/// The longest pause that a claim may ask for, since a tenant's claim holds up the other volumes of
/// its node meanwhile.
const PAUSE_LIMIT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Choice {
    pub wanted: Vec<(PersistentVolume, PersistentVolumeClaim)>,
    /// The volumes that a backup should have, and that cannot be copied.
    pub lacking: Vec<Lacking>,
    /// How many volumes are left out for each reason. A backup is complete without them.
    pub left_out: BTreeMap<&'static str, usize>,
    /// The names of the retained volumes to which no claim is bound. No namespace or claim could
    /// get their data back.
    pub unclaimed: Vec<String>,
    /// The claims that have no volume, as `namespace/name`.
    pub unbound: Vec<String>,
    /// The deleted claims that were backed up, with the volumes that are still kept of them.
    pub deleted: Vec<(String, PersistentVolume)>,
}

pub struct Lacking {
    pub volume: String,
    /// The volume's claim, as `namespace/name`.
    pub claim: String,
    pub reason: String,
}

fn title(namespace: &Option<String>, name: &Option<String>) -> String {
    [namespace, name]
        .map(|part| part.as_deref().unwrap_or_default())
        .join("/")
}

fn opts_out(metadata: &ObjectMeta) -> bool {
    let label = metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(BACKUP))
        .map(String::as_str);
    backups::opts_out(label, annotation(metadata, BACKUP))
}

/// Returns why no node can copy a volume that has been [located](Record::locate), or `None` if its
/// node can.
fn obstacle(volume: &PersistentVolume, nodes: &[Node]) -> Option<String> {
    if annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER) {
        return None;
    }
    let spec = volume.spec.clone().unwrap_or_default();
    if Record::hand_made_path(volume).is_none() {
        return Some(match (spec.csi, spec.nfs) {
            (Some(csi), _) => format!(
                "Keelson cannot copy volumes of the CSI driver {}",
                csi.driver
            ),
            (_, Some(_)) => "Keelson cannot copy NFS volumes".to_owned(),
            _ => "Keelson copies only local and hostPath volumes".to_owned(),
        });
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return Some("Keelson cannot copy a block device that it has not provisioned".to_owned());
    }
    let Some(node) = nodes
        .iter()
        .find(|node| node.metadata.name.as_deref() == node_of(volume))
    else {
        return Some(
            "its node is unknown, because the volume has no nodeAffinity that exactly one node matches".to_owned(),
        );
    };
    let name = node_of(volume).unwrap_or_default();
    annotation(&node.metadata, COPIES_PATHS).is_none().then(|| {
        format!(
            "the node {name} runs an earlier release, which copies no hand-made volume; upgrade it"
        )
    })
}

pub fn choose(
    volumes: Vec<PersistentVolume>,
    claims: Vec<PersistentVolumeClaim>,
    namespaces: &[Namespace],
    nodes: &[Node],
) -> Choice {
    let excluded: HashSet<_> = namespaces
        .iter()
        .filter(|it| opts_out(&it.metadata))
        .map(|it| &it.metadata.name)
        .collect();
    let claims: HashMap<_, _> = claims
        .iter()
        .map(|claim| (&claim.metadata.uid, claim))
        .collect();
    let mut choice = Choice::default();
    let bound: HashSet<_> = volumes
        .iter()
        .filter_map(claim_of)
        .map(|claim| &claim.uid)
        .collect();
    let unbound = claims
        .values()
        .map(|claim| &claim.metadata)
        .filter(|claim| !bound.contains(&claim.uid));
    choice.unbound = unbound
        .map(|claim| title(&claim.namespace, &claim.name))
        .collect();
    for mut volume in volumes {
        Record::locate(&mut volume, nodes);
        let name = volume.metadata.name.clone().unwrap_or_default();
        if let Some(claim) = claim_of(&volume).filter(|claim| !claims.contains_key(&claim.uid))
            && annotation(&volume.metadata, LAST_BACKUP).is_some()
            && volume.metadata.deletion_timestamp.is_none()
        {
            choice
                .deleted
                .push((title(&claim.namespace, &claim.name), volume.clone()));
        }
        let is_retained = volume
            .spec
            .as_ref()
            .is_some_and(|it| it.persistent_volume_reclaim_policy.as_deref() == Some("Retain"));
        let reason = match claim_of(&volume).and_then(|claim| claims.get(&claim.uid).copied()) {
            None => {
                choice.unclaimed.extend(is_retained.then_some(name));
                continue;
            }
            // A generic ephemeral volume ends with its pod.
            Some(claim)
                if claim
                    .metadata
                    .owner_references
                    .iter()
                    .flatten()
                    .any(|owner| owner.kind == "Pod") =>
            {
                "they are ephemeral"
            }
            Some(claim)
                if opts_out(&claim.metadata) || excluded.contains(&claim.metadata.namespace) =>
            {
                "they have opted out"
            }
            Some(claim) => {
                if let Some(reason) = obstacle(&volume, nodes) {
                    let claim = title(&claim.metadata.namespace, &claim.metadata.name);
                    choice.lacking.push(Lacking {
                        volume: name,
                        claim,
                        reason,
                    });
                    continue;
                }
                let mut claim = claim.clone();
                (
                    volume.metadata.managed_fields,
                    claim.metadata.managed_fields,
                ) = (None, None);
                choice.wanted.push((volume, claim));
                continue;
            }
        };
        *choice.left_out.entry(reason).or_default() += 1;
    }
    choice
}

/// Groups the volumes that one pod uses together, such as a database's tables and its log.
pub fn groups(records: Vec<Record>, pods: &[Pod]) -> Vec<Vec<Record>> {
    let mut group_of: HashMap<String, usize> = records.iter().map(Record::title).zip(0..).collect();
    let mut groups: Vec<Vec<Record>> = records.into_iter().map(|record| vec![record]).collect();
    for pod in pods {
        let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name]
            .map(|it| it.as_deref().unwrap_or_default());
        let claims = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten())
            .filter_map(|it| claim_behind(name, it));
        let used = Vec::from_iter(
            claims.filter_map(|claim| group_of.get(&format!("{namespace}/{claim}")).copied()),
        );
        let Some(first) = used.first().copied() else {
            continue;
        };
        for other in used.into_iter().filter(|other| *other != first) {
            // A pod that names volumes of two nodes never runs.
            if groups[other].first().map(Record::node) == groups[first].first().map(Record::node) {
                let moved = std::mem::take(&mut groups[other]);
                group_of.extend(moved.iter().map(|record| (record.title(), first)));
                groups[first].extend(moved);
            }
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}

/// Returns the shortest pause that a claim of the group asks for, or `default` if none asks. An
/// invalid value is ignored.
pub fn max_pause(group: &[Record], default: Duration) -> Duration {
    let asked = group.iter().filter_map(|record| {
        durations::parse(annotation(&record.claim.metadata, MAX_PAUSE)?.trim()).ok()
    });
    asked
        .min()
        .map_or(default, |asked| asked.min(PAUSE_LIMIT.max(default)))
}

#[cfg(test)]
mod tests {
    use keelson_volumes::copier::Key;
    use keelson_volumes::storage::directories::NODE;
    use serde_json::{Value, from_value, json};

    use super::*;

    fn record(name: &str, node: &str, mut metadata: Value) -> Record {
        (metadata["name"], metadata["uid"]) = (name.into(), name.into());
        metadata
            .as_object_mut()
            .unwrap()
            .entry("namespace")
            .or_insert("shop".into());
        let volume = json!({"metadata": {"labels": {NODE: node}, "annotations": {PROVISIONED_BY: PROVISIONER}}, "spec": {"claimRef": {"uid": name}}});
        let (volume, claim) = (
            from_value(volume).unwrap(),
            from_value(json!({"metadata": metadata})).unwrap(),
        );
        Record {
            volume,
            claim,
            repository: String::new(),
            key: Key(String::new()),
            copied: Err(String::new()),
            read_back: None,
        }
    }

    #[test]
    fn only_a_clear_no_leaves_a_volume_out() {
        let mut records = [
            record("foreign", "a", json!({})),
            record("typo", "a", json!({"annotations": {BACKUP: "flase"}})),
            record("annotated", "a", json!({"annotations": {BACKUP: "false"}})),
            record(
                "inside",
                "a",
                json!({"namespace": "cache", "annotations": {BACKUP: "true"}}),
            ),
        ];
        records[0].volume.metadata.annotations = None;
        let (volumes, claims) = records
            .into_iter()
            .map(|record| (record.volume, record.claim))
            .unzip();
        let cache = from_value(json!({"metadata": {"name": "cache", "labels": {BACKUP: "false"}}}))
            .unwrap();
        let choice = choose(volumes, claims, &[cache], &[]);
        assert_eq!(
            Vec::from_iter(
                choice
                    .wanted
                    .iter()
                    .map(|(_, claim)| claim.metadata.name.as_deref())
            ),
            [Some("typo")]
        );
        assert_eq!(choice.left_out, [("they have opted out", 2)].into());
        assert_eq!(
            Vec::from_iter(choice.lacking.iter().map(|it| &it.claim)),
            ["shop/foreign"]
        );
    }

    #[test]
    fn volumes_that_pods_connect_are_copied_together() {
        let pod = |namespace: &str, claims: [&str; 2]| {
            let volumes = claims
                .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
            from_value(json!({"metadata": {"namespace": namespace}, "spec": {"containers": [], "volumes": volumes}}))
                .unwrap()
        };
        let records = [("1", "a"), ("2", "a"), ("3", "a"), ("4", "a"), ("5", "b")]
            .map(|(name, node)| record(name, node, json!({})));
        let pods = [
            pod("shop", ["2", "3"]),
            pod("shop", ["1", "3"]),
            pod("other", ["1", "4"]),
            pod("shop", ["4", "5"]),
        ];
        let names = |group: &Vec<Record>| String::from_iter(group.iter().map(Record::claim_name));
        assert_eq!(
            Vec::from_iter(groups(records.into(), &pods).iter().map(names)),
            ["123", "4", "5"]
        );
    }

    #[test]
    fn a_claim_sets_its_own_pause() {
        for (asked, seconds) in [
            (["", "x"], 10),
            (["1m", ""], 60),
            (["1m", "0"], 0),
            (["9h", "9h"], 600),
        ] {
            let group =
                asked.map(|value| record("c", "a", json!({"annotations": {MAX_PAUSE: value}})));
            assert_eq!(
                max_pause(&group, Duration::from_secs(10)).as_secs(),
                seconds,
                "{asked:?}"
            );
        }
    }
}
