//! `kubernetes.io/enforce-mountable-secrets`: the pods of such a ServiceAccount use only the
//! Secrets that it lists.
//!
//! Upstream has missed one way of naming a Secret after another (CVE-2023-2728, CVE-2024-3177), and
//! still misses projected and CSI volumes. Here every reference counts that would let the node read
//! the Secret.

use std::collections::HashSet;

use apiserver_validation::fields::Fields;
use apiserver_validation::pods::references;
use apiserver_validation::pods::references::{Origin, Reference};
use keelson_objects::meta;
use serde_json::Value;

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// With `only_ephemeral`, what the pod had before is not checked again.
pub(super) fn check(spec: &Value, account: &Value, only_ephemeral: bool) -> Result<(), String> {
    // What Go's ParseBool takes for true.
    if !matches!(
        meta::annotation(account, ANNOTATION),
        Some("1" | "t" | "T" | "true" | "TRUE" | "True")
    ) {
        return Ok(());
    }
    let names = |list| {
        account
            .items(list)
            .iter()
            .map(|listed| listed.text("name"))
            .collect::<HashSet<_>>()
    };
    let (secrets, pull_secrets) = (names("secrets"), names("imagePullSecrets"));
    for Reference { name, origin } in references::secrets(spec) {
        let is_ephemeral = matches!(
            origin,
            Origin::Environment {
                list: "ephemeralContainers",
                ..
            }
        );
        let (listed, noun) = match origin {
            Origin::ImagePull(_) => (&pull_secrets, "imagePullSecret"),
            Origin::Volume | Origin::Environment { .. } => (&secrets, "secret"),
        };
        if (is_ephemeral || !only_ephemeral) && !listed.contains(name) {
            let (field, account) = (describe(origin), meta::name(account));
            return Err(format!(
                "{field}=\"{name}\" is not allowed because service account {account} does not reference that {noun}"
            ));
        }
    }
    Ok(())
}

fn describe(origin: Origin<'_>) -> String {
    match origin {
        Origin::ImagePull(index) => format!("imagePullSecrets[{index}].name"),
        Origin::Volume => "volume with secret.secretName".to_owned(),
        Origin::Environment {
            list,
            container,
            variable,
        } => {
            let kind = match list {
                "initContainers" => "init container",
                "ephemeralContainers" => "ephemeral container",
                _ => "container",
            };
            let source = variable.map_or_else(
                || "envFrom".to_owned(),
                |variable| format!("envVar {variable}"),
            );
            format!("{kind} {container} with {source} referencing secret.secretName")
        }
    }
}
