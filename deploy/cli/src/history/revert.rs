//! `keelson revert`: an ordinary update by the caller, with an earlier revision from the history.

use clap::Args;
use keelson_formats::terminal::quoted;
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result};
use keelson_volumes::storage::loss;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::managers::{self, ATTEMPTS};
use super::named::{Named, Writer};
use super::outcome::{Outcome, report};
use super::revive;
use super::tenancy::{self, Tenancy};
use super::undelete::{Deleted, bring_back};

const MANAGER: &str = "keelson-revert";
/// The most fields that a dry run names.
const MAX_FIELDS: usize = 10;

/// Set an object back to one of its earlier revisions
#[derive(Args)]
#[group(id = "revert")]
pub struct RevertOptions {
    /// KIND/NAME, such as deployment/web
    object: String,

    /// One of the revisions that `keelson history KIND/NAME` lists
    #[arg(long, value_name = "REVISION")]
    to: u64,

    /// Say what would change, and change nothing
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    tenancy: tenancy::Options,
}

pub async fn revert(common: &keelson_remote::Options, options: &RevertOptions) -> Result<()> {
    keelson_remote::split_object(&options.object)?;
    let remote = Remote::connect(common).await?;
    let named = Named::resolve(&remote, &options.object).await?;
    let earlier = remote
        .get::<Value>(&named.route("history/object", &[("revision", &options.to.to_string())]))
        .await;
    let earlier = earlier.map_err(|error| {
        error.hint(format!(
            "`keelson history {}` lists its revisions",
            quoted(&options.object)
        ))
    })?;
    let namespace = if named.is("", "namespaces") {
        &named.name
    } else {
        &named.namespace
    };
    let mut tenancy = Tenancy::new(&remote, &options.tenancy, &earlier, options.to.to_string());
    tenancy.require(namespace).await?;
    if let Some(outcome) = update(
        &remote,
        &named,
        &earlier,
        Writer {
            manager: MANAGER,
            is_dry_run: options.dry_run,
        },
    )
    .await?
    {
        return report(&[outcome], common.output);
    }
    let mut deleted = Deleted::default();
    if !named.has_contents() {
        // The history may have the revision, and not the deletion.
        let last = remote
            .get::<Deleted>(&named.route("history/deleted", &[]))
            .await
            .ok();
        deleted = last
            .filter(|last| meta::uid(&last.object) == meta::uid(&earlier))
            .unwrap_or_default();
    }
    deleted.object = earlier;
    report(
        &bring_back(&remote, &mut tenancy, &named, deleted, options.dry_run).await?,
        common.output,
    )
}

/// None: the object does not exist.
async fn update(
    remote: &Remote,
    named: &Named,
    earlier: &Value,
    writer: Writer,
) -> Result<Option<Outcome>> {
    for _ in 0..ATTEMPTS {
        let present = match named.send(remote, Method::GET, earlier, writer).await? {
            Ok(present) => present,
            Err((StatusCode::NOT_FOUND, _)) => return Ok(None),
            Err((_, error)) => return Err(error),
        };
        let mut wanted = revive::as_update(named, earlier.clone(), &present);
        let kept = keep_data(&present, &mut wanted);
        let written = match named.send(remote, Method::PUT, &wanted, writer).await? {
            Ok(written) => written,
            Err((StatusCode::CONFLICT, _)) => continue,
            Err((StatusCode::UNPROCESSABLE_ENTITY, error)) => {
                return Err(error.hint(
                    "if the field cannot be changed, delete the object and run this command again",
                ));
            }
            Err((_, error)) => return Err(error),
        };
        let mut outcome = outcome(named, &present, &written, writer.is_dry_run);
        outcome.notes.extend(kept.map(str::to_owned));
        if !writer.is_dry_run {
            outcome
                .notes
                .extend(managers::hand_back(remote, named, earlier, written, writer).await?);
        }
        return Ok(Some(outcome));
    }
    Err(Error::new(format!(
        "{} keeps changing",
        named.shown(meta::kind(earlier))
    ))
    .hint("run the command again"))
}

/// No history brings a volume's data back, so what would delete it is not reverted. Returns the
/// note that says so.
fn keep_data(present: &Value, wanted: &mut Value) -> Option<&'static str> {
    let (fields, note): (&[&str], _) = if loss::deletes_claims(present, wanted) {
        let note = "its replicas stay as they are: with whenScaled: Delete, going back would delete volumes. `kubectl scale` does that";
        (&["replicas", "ordinals"], note)
    } else if loss::reclaims(present, wanted) {
        (
            &["persistentVolumeReclaimPolicy"],
            "it stays retained: it is Released, so going back would delete its data",
        )
    } else {
        return None;
    };
    fields
        .iter()
        .for_each(|field| wanted["spec"][field] = present["spec"][field].clone());
    Some(note)
}

fn outcome(named: &Named, present: &Value, written: &Value, is_dry_run: bool) -> Outcome {
    let (mut fields, mut notes) = (Vec::new(), Vec::new());
    differences("", present, written, &mut fields);
    if is_dry_run && !fields.is_empty() {
        let more = fields
            .get(MAX_FIELDS)
            .map(|_| format!(" and {} more", fields.len() - MAX_FIELDS));
        notes.push(format!(
            "it changes {}{}",
            fields[..fields.len().min(MAX_FIELDS)].join(", "),
            more.unwrap_or_default()
        ));
    }
    if let [Some(before), Some(after)] =
        [present, written].map(|object| object["spec"]["replicas"].as_i64())
        && before != after
    {
        notes.push(format!("its replicas change from {before} to {after}"));
    }
    let owner = meta::controller(written)
        .and_then(|owner| owner["kind"].as_str().zip(owner["name"].as_str()));
    notes.extend(
        owner.map(|(kind, name)| format!("{kind} {name} controls it, and may change it back")),
    );
    let result = match (fields.is_empty(), is_dry_run) {
        (true, _) => "unchanged",
        (false, true) => "would be reverted",
        (false, false) => "reverted",
    };
    Outcome {
        named: named.clone(),
        kind: meta::kind(written).to_owned(),
        result,
        notes,
    }
}

/// The paths alone, since the values may be secret.
fn differences(path: &str, before: &Value, after: &Value, found: &mut Vec<String>) {
    const BOOKKEEPING: [&str; 3] = [
        "metadata.generation",
        "metadata.managedFields",
        "metadata.resourceVersion",
    ];
    match (before, after) {
        _ if before == after || BOOKKEEPING.contains(&path) => {}
        (Value::Object(old), Value::Object(new)) => {
            for name in old
                .keys()
                .chain(new.keys().filter(|name| !old.contains_key(*name)))
            {
                let below = if path.is_empty() {
                    name.clone()
                } else {
                    format!("{path}.{name}")
                };
                differences(&below, &before[name], &after[name], found);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                differences(&format!("{path}[{index}]"), old, new, found);
            }
        }
        _ => found.push(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_would_delete_a_volume_is_not_reverted() {
        let set = |replicas: i64| {
            let policy = json!({ "whenScaled": "Delete" });
            let spec = json!({ "replicas": replicas, "persistentVolumeClaimRetentionPolicy": policy, "volumeClaimTemplates": [{}] });
            json!({ "kind": "StatefulSet", "spec": spec })
        };
        let volume = |policy: &str| {
            let spec = json!({ "persistentVolumeReclaimPolicy": policy, "claimRef": {} });
            json!({ "kind": "PersistentVolume", "spec": spec, "status": { "phase": "Released" } })
        };
        let reverted = |present: Value, mut wanted: Value| {
            (
                keep_data(&present, &mut wanted).is_some(),
                wanted["spec"].take(),
            )
        };
        assert_eq!(reverted(set(2), set(1)).1["replicas"], 2);
        assert_eq!(reverted(set(2), set(3)), (false, set(3)["spec"].take()));
        assert_eq!(
            reverted(volume("Retain"), volume("Delete")),
            (true, volume("Retain")["spec"].take())
        );
    }

    #[test]
    fn a_change_of_the_replicas_is_told_and_a_dry_run_names_the_fields() {
        let object = |replicas: i64, image: &str| json!({ "metadata": { "generation": replicas }, "spec": { "replicas": replicas, "containers": [{ "image": image }] } });
        let told = |written: Value, is_dry_run| {
            let Outcome { result, notes, .. } =
                outcome(&Named::default(), &object(5, "b"), &written, is_dry_run);
            (result, notes.join("; "))
        };
        assert_eq!(told(object(5, "b"), true), ("unchanged", String::new()));
        assert_eq!(
            told(object(5, "a"), true),
            (
                "would be reverted",
                "it changes spec.containers[0].image".to_owned()
            )
        );
        assert!(
            told(object(2, "b"), false)
                .1
                .starts_with("its replicas change from 5 to 2")
        );
    }
}
