//! Writes the objects of another cluster into the store as they are, for `keelson import`.
//!
//! They pass neither admission nor validation: their own API server has accepted them, and a create
//! would replace their UIDs, their status and their managed fields. No server runs yet, so nothing
//! acts on a part of them.
//!
//! Each line of the standard input is a JSON object with the fields `resource`, the plural name,
//! and `object`. `apiserver check-import` only prints, a line each, what would be left out.
//! `apiserver --import` writes, and may be repeated after a crash.

use std::collections::{BTreeSet, HashSet};
use std::io::BufRead;
use std::process::ExitCode;

use apiserver_registry::Registry;
use apiserver_storage::{Store, Write};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use keelson_objects::{meta, time};
use keelson_process::BoxError;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::controllers::{bootstrap, repair};

/// The store commits this many writes together.
const CONCURRENT_WRITES: usize = 256;
/// The size of the writes that are in flight at once. More would wait for the store while their
/// deadline runs.
const CONCURRENT_BYTES: usize = 8 << 20;

#[derive(Deserialize)]
struct Line {
    resource: String,
    object: Value,
}

/// The keys and values for the store, and a sentence for each thing that it cannot have.
#[derive(Default)]
struct Converted {
    pairs: Vec<(String, Value)>,
    losses: BTreeSet<String>,
}

/// Runs `apiserver check-import`. Returns `None` if the arguments ask for something else.
pub(crate) fn check_if_asked() -> Option<ExitCode> {
    std::env::args_os()
        .nth(1)
        .filter(|first| first == "check-import")?;
    Some(match read(std::io::stdin().lock()) {
        Ok(lines) => {
            convert(lines)
                .losses
                .iter()
                .for_each(|loss| println!("{loss}"));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    })
}

/// Creates the keys that the store lacks.
pub(crate) async fn load(store: &Store) -> Result<(), BoxError> {
    let lines = keelson_process::spawn_blocking(|| read(std::io::stdin().lock())).await??;
    let free_bytes = Semaphore::new(CONCURRENT_BYTES);
    let create = async |(key, object): (String, Value)| {
        let value = if object.get("metadata").is_some() {
            apiserver_cache::encode(&object)
        } else {
            object.to_string().into()
        };
        drop(object);
        let reserving = free_bytes.acquire_many(value.len().min(CONCURRENT_BYTES) as u32);
        let _reserved = reserving.await.expect("the semaphore is never closed");
        let write = Write {
            key,
            expected: 0,
            value: Some(value),
            guard: None,
            extra_operations: Vec::new(),
            lease: 0,
        };
        store
            .commit(&write)
            .await
            .map(drop)
            .map_err(|error| format!("cannot write {}: {error}", write.key))
    };
    Ok(stream::iter(convert(lines).pairs)
        .map(create)
        .buffer_unordered(CONCURRENT_WRITES)
        .try_collect()
        .await?)
}

fn read(input: impl BufRead) -> serde_json::Result<Vec<Line>> {
    serde_json::Deserializer::from_reader(input)
        .into_iter()
        .collect()
}

fn convert(mut lines: Vec<Line>) -> Converted {
    add_built_in_classes(&mut lines);
    let definitions = lines
        .iter()
        .filter(|line| line.resource == "customresourcedefinitions");
    let defined: HashSet<String> = definitions
        .map(|line| meta::name(&line.object).to_owned())
        .collect();
    let (registry, mut converted) = (Registry::new(apiserver_kinds::all()), Converted::default());
    for Line {
        resource,
        mut object,
    } in lines
    {
        let api_version = meta::api_version(&object).to_owned();
        let (group, version) = meta::split_api_version(&api_version);
        let Some(kind) = registry.served(group, version, &resource) else {
            if defined.contains(&format!("{resource}.{group}")) {
                converted.pairs.push((
                    format!("/registry/{group}/{resource}/{}", meta::key(&object)),
                    object,
                ));
            } else {
                converted.losses.insert(format!(
                    "The {resource} of {api_version} are left out: Keelson does not serve them."
                ));
            }
            continue;
        };
        let title = format!("{} {}", kind.kind, meta::key(&object));
        if let Err(error) = apiserver_pipeline::conform(&kind, "", &mut object) {
            converted
                .losses
                .insert(format!("{title} is left out: {error}"));
            continue;
        }
        if let Some(schema) = apiserver_schema::builtin().kind(group, version, &kind.kind) {
            let dropped = apiserver_schema::drop_disabled(&mut object, None, schema).into_iter();
            converted.losses.extend(
                dropped.map(|path| {
                    format!("{title} loses {path}: Keelson does not support this field.")
                }),
            );
        }
        if group.is_empty() && resource == "services" {
            converted.pairs.extend(repair::claims_of(&object));
        }
        converted.pairs.push((
            kind.storage_key(meta::namespace(&object), meta::name(&object)),
            object,
        ));
    }
    converted
}

/// Adds the classes of a new cluster whose names are free. None is a default, which would change
/// what the imported objects mean.
fn add_built_in_classes(lines: &mut Vec<Line>) {
    for (group, resource, mut object) in bootstrap::classes() {
        if lines.iter().any(|line| {
            line.resource == resource && meta::name(&line.object) == meta::name(&object)
        }) {
            continue;
        }
        if let Some(annotations) = object["metadata"]["annotations"].as_object_mut() {
            annotations.retain(|key, _| !key.ends_with("/is-default-class"));
        }
        object["apiVersion"] = json!(format!("{group}/v1"));
        meta::set_text(&mut object, "uid", &uuid::Uuid::new_v4().to_string());
        meta::set_text(&mut object, "creationTimestamp", &time::now_seconds());
        lines.push(Line {
            resource: resource.to_owned(),
            object,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn objects_keep_their_identity_and_what_cannot_be_stored_is_named() {
        let line = |resource: &str, api_version: &str, name: &str, spec: Value| {
            let metadata = json!({ "name": name, "namespace": "shop", "uid": "7" });
            let object = json!({ "apiVersion": api_version, "metadata": metadata, "spec": spec });
            Line {
                resource: resource.to_owned(),
                object,
            }
        };
        let ports = json!([{ "port": 80, "nodePort": 30080 }]);
        let service = json!({ "type": "NodePort", "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7"], "ports": ports });
        let Converted { pairs, losses } = convert(vec![
            line("services", "v1", "web", service),
            line("widgets", "example.com/v1", "blue", json!({})),
            line("gadgets", "example.com/v1", "red", json!({})),
            line("pods", "v1", "odd", json!({ "containers": 1 })),
            line(
                "customresourcedefinitions",
                "apiextensions.k8s.io/v1",
                "widgets.example.com",
                json!({}),
            ),
        ]);
        let stored: HashMap<String, Value> = pairs.into_iter().collect();
        assert_eq!(
            stored["/registry/services/specs/shop/web"]["metadata"]["uid"],
            "7"
        );
        assert_eq!(
            stored["/registry/example.com/widgets/shop/blue"]["metadata"]["uid"],
            "7"
        );
        assert!(
            ["/10.43.0.7", "/30080"]
                .iter()
                .all(|claim| stored.keys().any(|key| key.ends_with(claim)))
        );
        assert!(
            !stored["/registry/storageclasses/standard"]
                .to_string()
                .contains("is-default-class")
        );
        let losses = Vec::from_iter(losses);
        assert!(
            losses.len() == 2 && losses[0].contains("shop/odd") && losses[1].contains("gadgets"),
            "{losses:?}"
        );
    }
}
