//! Volumes of types that are gone, and files of a volume that would overwrite each other.

use std::fmt;

use apiserver_validation::Path;
use apiserver_validation::fields::Fields;
use serde_json::Value;

use crate::persistent_volume_claim as claims;

/// The field, how warnings spell it, and what became of it.
const OLD_TYPES: [(&str, &str, &str); 9] = [
    (
        "cephfs",
        "cephfs",
        "deprecated in v1.28, non-functional in v1.31+",
    ),
    (
        "flocker",
        "flocker",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    ("gitRepo", "gitRepo", "deprecated in v1.11"),
    (
        "glusterfs",
        "glusterfs",
        "deprecated in v1.25, non-functional in v1.26+",
    ),
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "deprecated in v1.11, non-functional in v1.16+",
    ),
    (
        "quobyte",
        "quobyte",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
    (
        "rbd",
        "rbd",
        "deprecated in v1.28, non-functional in v1.31+",
    ),
    (
        "scaleIO",
        "scaleIO",
        "deprecated in v1.16, non-functional in v1.22+",
    ),
    (
        "storageos",
        "storageOS",
        "deprecated in v1.22, non-functional in v1.25+",
    ),
];
/// The sources that list their files, and what warnings call them.
const SOURCES: [(&str, &str); 3] = [
    ("configMap", "ConfigMap"),
    ("secret", "Secret"),
    ("downwardAPI", "DownwardAPI"),
];
/// Each file of a volume is compared with each: so many of them at most.
const MAX_FILES: usize = 256;
/// More than the header holds.
const MAX_WARNINGS: usize = 200;

pub fn warn(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    for (index, volume) in spec.items("volumes").iter().enumerate() {
        for (_, shown, fate) in OLD_TYPES.iter().filter(|(field, ..)| volume.present(field)) {
            warnings.push(format!("{path}.volumes[{index}].{shown}: {fate}"));
        }
        if let Some(claim) = volume.sub("ephemeral").get("volumeClaimTemplate") {
            let prefix = format!("{path}.volumes[{index}].ephemeral.volumeClaimTemplate.");
            warnings.extend(claims::warnings_of_spec(claim.sub("spec"), &prefix));
        }
        let name = volume.text("name");
        if volume
            .sub("projected")
            .items("sources")
            .iter()
            .any(|source| source.as_object().is_some_and(|fields| fields.is_empty()))
        {
            warnings.push(format!(
                "volume {name:?} (Projected) has no sources provided"
            ));
        }
        let files: Vec<File<'_>> = files(volume).take(MAX_FILES).collect();
        let pairs = files
            .iter()
            .enumerate()
            .flat_map(|(index, file)| files[..index].iter().map(move |other| (file, other)));
        let room = MAX_WARNINGS.saturating_sub(warnings.len());
        for (file, other) in pairs
            .filter(|(file, other)| file.holds(other) || other.holds(file))
            .take(room)
        {
            let (whose, one, another) = (file.source, file.path, other.path);
            warnings.push(match volume.present("projected") {
                true => format!(
                    "volume {name:?} (Projected): overlapping paths: {one:?} ({whose}) with {another:?} ({})",
                    other.source
                ),
                false => format!("volume {name:?} ({whose}): overlapping paths: {one:?} with {another:?}"),
            });
        }
    }
}

/// What it is called, and its name if it has one.
#[derive(Clone, Copy)]
struct Source<'a>(&'static str, &'a str);

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.1.is_empty() {
            f.write_str(self.0)
        } else {
            write!(f, "{} {:?}", self.0, self.1)
        }
    }
}

struct File<'a> {
    path: &'a str,
    source: Source<'a>,
}

impl File<'_> {
    fn holds(&self, other: &File<'_>) -> bool {
        other
            .path
            .strip_prefix(self.path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

fn files(volume: &Value) -> impl Iterator<Item = File<'_>> {
    let sources = std::iter::once(volume).chain(volume.sub("projected").items("sources"));
    let all = sources.flat_map(|source| {
        let listed = SOURCES.into_iter().flat_map(move |(field, called)| {
            let from = source.sub(field);
            let name = if from.present("secretName") {
                from.text("secretName")
            } else {
                from.text("name")
            };
            from.items("items")
                .iter()
                .map(move |item| (item, Source(called, name)))
        });
        listed.chain([(
            source.sub("serviceAccountToken"),
            Source("ServiceAccountToken", ""),
        )])
    });
    all.map(|(item, source)| File {
        path: item.text("path").trim_end_matches('/'),
        source,
    })
    .filter(|file| !file.path.is_empty())
}
