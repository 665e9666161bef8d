//! Claims that pods use and volumes that claims have are not deleted from under them: a finalizer
//! holds each until nobody needs it.

mod claims;
mod volumes;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::Patch;
use serde_json::json;

pub use claims::ENTRY as CLAIMS;
pub use volumes::ENTRY as VOLUMES;

/// What is to be done about the finalizer of an object.
#[derive(Debug, PartialEq)]
enum Step {
    /// It is missing.
    Protect,
    /// Whoever deleted the object waits for it: is it still used?
    Evaluate,
    Nothing,
}

fn plan(metadata: &ObjectMeta, finalizer: &str) -> Step {
    let is_held = metadata
        .finalizers
        .iter()
        .flatten()
        .any(|present| present == finalizer);
    match (metadata.deletion_timestamp.is_some(), is_held) {
        (true, true) => Step::Evaluate,
        (false, false) => Step::Protect,
        _ => Step::Nothing,
    }
}

/// The same object with the finalizer, or without it.
fn patch(metadata: &ObjectMeta, finalizer: &str, is_held: bool) -> Patch {
    let others = metadata
        .finalizers
        .iter()
        .flatten()
        .filter(|present| *present != finalizer)
        .cloned();
    let mut finalizers: Vec<String> = others.collect();
    finalizers.extend(is_held.then(|| finalizer.to_owned()));
    Patch::Merge(
        json!({"metadata": {"resourceVersion": metadata.resource_version, "finalizers": finalizers}}),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_held_and_who_is_evaluated() {
        let metadata = |is_leaving: bool, finalizers: &[&str]| ObjectMeta {
            deletion_timestamp: is_leaving
                .then(|| crate::objects::meta::time(jiff::Timestamp::UNIX_EPOCH)),
            finalizers: Some(finalizers.iter().map(|one| (*one).to_owned()).collect()),
            ..Default::default()
        };
        let table = [
            (false, &[][..], Step::Protect),
            (false, &["x"], Step::Nothing),
            (true, &["x"], Step::Evaluate),
            (true, &["y"], Step::Nothing),
        ];
        for (is_leaving, finalizers, expected) in table {
            assert_eq!(
                plan(&metadata(is_leaving, finalizers), "x"),
                expected,
                "{is_leaving} {finalizers:?}"
            );
        }
        let Patch::Merge(patch) = patch(&metadata(true, &["y", "x"]), "x", false) else {
            panic!("a merge patch")
        };
        assert_eq!(patch["metadata"]["finalizers"], json!(["y"]));
    }
}
