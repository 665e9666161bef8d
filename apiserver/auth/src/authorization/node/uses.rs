//! What a pod uses, by name.

use apiserver_validation::fields::Fields;
use apiserver_validation::pods::references;
use serde_json::Value;

/// A kind of object that a pod can refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Secret,
    ConfigMap,
    Claim,
    ResourceClaim,
    ServiceAccount,
}

impl Use {
    /// Returns true if the pod refers to the object of this kind that has this name.
    pub fn is_by(self, pod: &Value, name: &str) -> bool {
        let spec = pod.sub("spec");
        match self {
            Use::Secret => references::secrets(spec)
                .iter()
                .any(|reference| reference.name == name),
            Use::ConfigMap => references::config_maps(spec)
                .iter()
                .any(|reference| reference.name == name),
            Use::Claim => spec
                .items("volumes")
                .iter()
                .any(|volume| references::claim(pod, volume).is_some_and(|own| own == name)),
            Use::ResourceClaim => {
                let mut entries = spec
                    .items("resourceClaims")
                    .iter()
                    .chain(pod.sub("status").items("resourceClaimStatuses"));
                entries.any(|entry| entry.text("resourceClaimName") == name)
                    || pod.at(&["status", "extendedResourceClaimStatus", "resourceClaimName"])
                        == name
            }
            Use::ServiceAccount => spec.text("serviceAccountName") == name,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_way_of_use_counts() {
        let pod = json!({ "metadata": { "name": "web" }, "spec": {
            "serviceAccountName": "robot",
            "imagePullSecrets": [{ "name": "s-pull" }],
            "initContainers": [{ "envFrom": [{ "configMapRef": { "name": "c-from" } }, { "secretRef": { "name": "s-from" } }] }],
            "containers": [{ "env": [
                { "name": "A", "valueFrom": { "configMapKeyRef": { "name": "c-env" } } },
                { "name": "B", "valueFrom": { "secretKeyRef": { "name": "s-env" } } },
                { "name": "s-value", "value": "s-value" }] }],
            "volumes": [
                { "name": "1", "configMap": { "name": "c-vol" } }, { "name": "2", "secret": { "secretName": "s-vol" } },
                { "name": "3", "projected": { "sources": [{ "configMap": { "name": "c-proj" } }, { "secret": { "name": "s-proj" } }] } },
                { "name": "4", "csi": { "nodePublishSecretRef": { "name": "s-csi" } } },
                { "name": "5", "persistentVolumeClaim": { "claimName": "data" } }, { "name": "tmp", "ephemeral": {} }],
        } });
        let used: &[(Use, &[&str])] = &[
            (
                Use::Secret,
                &["s-pull", "s-from", "s-env", "s-vol", "s-proj", "s-csi"],
            ),
            (Use::ConfigMap, &["c-from", "c-env", "c-vol", "c-proj"]),
            (Use::Claim, &["data", "web-tmp"]),
            (Use::ServiceAccount, &["robot"]),
        ];
        for (how, names) in used {
            assert!(names.iter().all(|name| how.is_by(&pod, name)), "{how:?}");
            let others = used
                .iter()
                .filter(|(other, _)| other != how)
                .flat_map(|(_, names)| names.iter());
            assert!(
                others
                    .chain(&["s-value", "web"])
                    .all(|name| !how.is_by(&pod, name)),
                "{how:?}"
            );
        }
    }
}
