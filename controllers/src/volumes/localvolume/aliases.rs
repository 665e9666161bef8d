//! Aliases of a StorageClass, such as k3s's `local-path`. Nothing here does I/O.
//!
//! The class for an alias is created only when a claim asks for it. Until then the name is free for
//! another provisioner's manifests, which could not change an existing class of that name.

use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_volumes::storage::kept::KEEP_DELETED;
use keelson_volumes::storage::{ALIASES, aliases, directories};

use crate::objects::meta;

const OF_K3S: &str = "local-path";

pub fn names(class: &StorageClass) -> impl Iterator<Item = &str> {
    aliases(meta::annotation(&class.metadata, ALIASES).unwrap_or_default())
}

/// Returns the class for an alias. It is never the default.
pub fn copy(original: &StorageClass, name: &str) -> StorageClass {
    let kept = meta::annotation(&original.metadata, KEEP_DELETED);
    let annotations = kept.map(|period| [(KEEP_DELETED.to_owned(), period.to_owned())].into());
    let metadata = ObjectMeta {
        name: Some(name.to_owned()),
        annotations,
        ..ObjectMeta::default()
    };
    StorageClass {
        metadata,
        ..original.clone()
    }
}

/// Returns advice for the user of a claim whose class neither exists nor is an alias.
pub fn advice(name: &str) -> Option<String> {
    (name == OF_K3S).then(|| {
        let class = directories::CLASS;
        format!("There is no class {name}. An administrator can add it: kubectl annotate storageclass {class} {ALIASES}={name}")
    })
}
