//! The checks that the level `restricted` adds: a pod must give up what it does not need.

use std::collections::BTreeSet;

use apiserver_validation::fields::Fields;
use serde_json::Value;

use super::baseline;
use super::labels::Version;
use super::pod::{Pod, Violation, named, users, violation};

const VOLUME_TYPES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

pub fn privilege_escalation(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let who =
        pod.containers_where(|context| context.flag("allowPrivilegeEscalation") != Some(false))?;
    violation(
        "allowPrivilegeEscalation != false",
        format!("{who} must set securityContext.allowPrivilegeEscalation=false"),
    )
}

pub fn capabilities(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let keeping = pod.containers_where(|context| {
        context
            .sub("capabilities")
            .strings("drop")
            .all(|name| name != "ALL")
    });
    let keeping =
        keeping.map(|who| format!("{who} must set securityContext.capabilities.drop=[\"ALL\"]"));
    let details = Vec::from_iter(
        keeping
            .into_iter()
            .chain(baseline::added_beyond(pod, &["NET_BIND_SERVICE"])),
    );
    (!details.is_empty()).then(|| Violation {
        reason: "unrestricted capabilities",
        detail: details.join("; "),
    })
}

pub fn volumes(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let (mut names, mut types) = (Vec::new(), BTreeSet::new());
    for volume in pod
        .spec
        .items("volumes")
        .iter()
        .filter(|volume| !VOLUME_TYPES.contains(&type_of(volume)))
    {
        names.push(volume.text("name"));
        types.insert(type_of(volume));
    }
    let detail = || {
        format!(
            "{} {}",
            users("volume", &names),
            named("restricted volume type", &Vec::from_iter(&types))
        )
    };
    (!names.is_empty()).then(|| Violation {
        reason: "restricted volume types",
        detail: detail(),
    })
}

/// A valid volume has one field beside its name.
fn type_of(volume: &Value) -> &str {
    let mut fields = volume.as_object().into_iter().flatten();
    fields
        .find(|(field, source)| *field != "name" && !source.is_null())
        .map_or("unknown", |(field, _)| field.as_str())
}

pub fn non_root(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    if let Some(who) = pod.contexts_where(|context| context.flag("runAsNonRoot") == Some(false)) {
        return violation(
            REASON,
            format!("{who} must not set securityContext.runAsNonRoot=false"),
        );
    }
    let who = without(pod, "runAsNonRoot")?;
    violation(
        REASON,
        format!("pod or {who} must set securityContext.runAsNonRoot=true"),
    )
}

pub fn root_user(pod: &Pod<'_>, _: Version) -> Option<Violation> {
    let who = pod.contexts_where(|context| context.int("runAsUser") == Some(0))?;
    violation("runAsUser=0", format!("{who} must not set runAsUser=0"))
}

pub fn seccomp(pod: &Pod<'_>, version: Version) -> Option<Violation> {
    baseline::seccomp(pod, version).or_else(|| {
        let who = without(pod, "seccompProfile")?;
        let wanted = "securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
        violation("seccompProfile", format!("pod or {who} must set {wanted}"))
    })
}

/// The containers that neither set the field nor inherit it.
fn without(pod: &Pod<'_>, field: &str) -> Option<String> {
    pod.containers_where(|context| !context.present(field) && !pod.context().present(field))
}
