//! Recognizes the updates of objects that make a controller delete a volume's data.

use std::ops::Range;

use serde_json::Value;

fn ordinals(set: &Value) -> Range<i64> {
    let first = set["spec"]["ordinals"]["start"].as_i64().unwrap_or(0);
    first..first.saturating_add(set["spec"]["replicas"].as_i64().unwrap_or(1))
}

/// Returns true if updating a StatefulSet from `present` to `updated` makes its controller delete
/// this claim.
pub fn scales_away(present: &Value, updated: &Value, claim: &str) -> bool {
    let Some((start, ordinal)) = claim.rsplit_once('-') else {
        return false;
    };
    let mut templates = present["spec"]["volumeClaimTemplates"]
        .as_array()
        .into_iter()
        .flatten();
    let name = |object: &Value| {
        object["metadata"]["name"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    deletes_claims(present, updated)
        && ordinal
            .parse()
            .is_ok_and(|it| ordinals(present).contains(&it) && !ordinals(updated).contains(&it))
        && templates.any(|template| format!("{}-{}", name(template), name(present)) == start)
}

/// Returns true if updating a StatefulSet from `present` to `updated` makes its controller delete
/// any claim.
pub fn deletes_claims(present: &Value, updated: &Value) -> bool {
    let (before, after) = (ordinals(present), ordinals(updated));
    updated["kind"] == "StatefulSet"
        && updated["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete"
        && present["spec"]["volumeClaimTemplates"][0].is_object()
        && !before.is_empty()
        && (before.start < after.start || before.end > after.end)
}

/// Returns true if the update lets a released PersistentVolume be reclaimed that was retained until
/// now.
pub fn reclaims(present: &Value, updated: &Value) -> bool {
    let is_retained = |volume: &Value| volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain";
    updated["kind"] == "PersistentVolume"
        && present["status"]["phase"] == "Released"
        && updated["spec"]["claimRef"].is_object()
        && is_retained(present)
        && !is_retained(updated)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_claims_of_ordinals_that_go_are_deleted() {
        let set = |start: i64, replicas: i64, policy: &str| {
            let spec = json!({
                "ordinals": { "start": start },
                "replicas": replicas,
                "persistentVolumeClaimRetentionPolicy": { "whenScaled": policy },
                "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            });
            json!({ "kind": "StatefulSet", "metadata": { "name": "db" }, "spec": spec })
        };
        let lost = |updated: Value| {
            let claims = ["data-db-0", "data-db-1", "data-db-2", "data-other-1"].into_iter();
            Vec::from_iter(
                claims.filter(|claim| scales_away(&set(0, 2, "Retain"), &updated, claim)),
            )
        };
        assert_eq!(lost(set(0, 1, "Delete")), ["data-db-1"]);
        assert_eq!(lost(set(1, 2, "Delete")), ["data-db-0"]);
        assert!(lost(set(0, 1, "Retain")).is_empty() && lost(set(0, 3, "Delete")).is_empty());
    }
}
