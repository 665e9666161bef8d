//! `keelson undelete`: ordinary creates by the caller, of what the history has. What exists is left alone, so it can be run again.

use std::collections::HashMap;
use std::time::Duration;

use clap::Args;
use keelson_formats::terminal::quoted;
use keelson_objects::meta;
use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::named::Named;
use super::revive::{self, Fate};
use super::tenancy::{self, Tenancy};
use crate::error::{Error, Result};
use crate::output::{self, Format};
use crate::remote::{self, Remote};

const MANAGER: &str = "keelson-undelete";
/// For a CustomResourceDefinition that was just created to be served.
const ATTEMPTS: usize = 20;
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Create a deleted object again from the history; a namespace with what was in it
#[derive(Args)]
#[group(id = "undelete")]
pub struct UndeleteOptions {
    /// KIND/NAME, such as deployment/web or namespace/shop
    object: String,

    /// List what would be created, and create nothing
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    tenancy: tenancy::Options,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Deleted {
    time: String,
    /// The last one that had the object. An earlier release does not say.
    revision: Option<i64>,
    object: Value,
    contents: Vec<Content>,
    is_partial: bool,
}

#[derive(Deserialize)]
struct Content {
    #[serde(flatten)]
    named: Named,
    object: Option<Value>,
}

#[derive(Serialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub named: Named,
    pub kind: String,
    /// created, exists, skipped, failed; for a dry run, "would be created"; for a revert, reverted or unchanged.
    pub result: &'static str,
    /// What does not come back, or why it failed.
    pub notes: Vec<String>,
}

pub async fn undelete(common: &remote::Options, options: &UndeleteOptions) -> Result<()> {
    remote::split_object(&options.object)?;
    let remote = Remote::connect(common).await?;
    let named = Named::resolve(&remote, &options.object).await?;
    let deleted = remote.get::<Deleted>(&named.route("history/deleted", &[])).await;
    let Deleted { time, revision, object, contents, is_partial } = deleted.map_err(|error| {
        error.hint(
            "`keelson history` shows what is known of it; what is still terminating can be undeleted once it is gone",
        )
    })?;
    let mut tenancy =
        Tenancy::new(&remote, &options.tenancy, &object, revision.map_or(time, |revision| revision.to_string()));
    tenancy.require(&named.namespace).await?;
    let mut restorer = Restorer::new(&remote, options.dry_run);
    let mut first = restorer.restore(&named, object).await?;
    // Only now, since somebody may create the namespace at any moment before.
    let is_namespace = named.is("", "namespaces");
    if is_namespace && first.result == "exists" {
        tenancy.require(&named.name).await?;
    }
    match first.result {
        "failed" => return Err(Error::new(format!("cannot create {}", options.object)).listing(first.notes)),
        "exists" if contents.is_empty() => {
            return Err(Error::new(format!("{} exists", options.object))
                .hint("`keelson history` lists its revisions, and `keelson revert --to` returns to one"));
        }
        _ => {
            first.notes.extend(is_partial.then(|| {
                "objects that you may not list, or that the history has given up, are not restored".to_owned()
            }))
        }
    }
    let (mut outcomes, mut wanted) = (vec![first], Vec::new());
    for Content { named, object } in contents {
        let is_foreign = !is_namespace && !tenancy.allows(&named.namespace).await?;
        let note = match object.as_ref().map(|object| revive::fate(&named, object)) {
            _ if is_foreign => format!("{}; --into-new-namespace restores it", tenancy::reason(&named.namespace)),
            Some(Fate::Restored) => {
                wanted.extend(object.map(|object| (named, object)));
                continue;
            }
            Some(Fate::Derived) => continue,
            Some(Fate::Finished) => "it had finished, and would run again; undelete it by its name for that".to_owned(),
            None => "its value was forgotten".to_owned(),
        };
        let kind = object.as_ref().map(meta::kind).unwrap_or_default().to_owned();
        outcomes.push(Outcome { named, kind, result: "skipped", notes: vec![note] });
    }
    for (named, object) in revive::in_order(wanted) {
        outcomes.push(restorer.restore(&named, object).await?);
    }
    report(&outcomes, common.output)
}

pub fn report(outcomes: &[Outcome], format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(&json!({ "objects": outcomes }))?,
        Format::Text => output::lines(outcomes.iter().flat_map(|Outcome { named, kind, result, notes }| {
            std::iter::once(format!("{} {result}", named.shown(kind)))
                .chain(notes.iter().map(|note| format!("  {note}")))
        }))?,
    }
    match outcomes.iter().filter(|outcome| outcome.result == "failed").count() {
        0 => Ok(()),
        failed => Err(Error::new(format!("{failed} object(s) could not be created"))
            .hint("remove the cause, and run the command again")),
    }
}

pub struct Restorer<'a> {
    remote: &'a Remote,
    is_dry_run: bool,
    /// The new UID of each restored object, by its old one.
    uids: HashMap<String, Value>,
}

impl Restorer<'_> {
    pub fn new(remote: &Remote, is_dry_run: bool) -> Restorer<'_> {
        Restorer { remote, is_dry_run, uids: HashMap::new() }
    }

    /// An error means that the API server cannot be reached.
    pub async fn restore(&mut self, named: &Named, mut object: Value) -> Result<Outcome> {
        let (uid, kind) = (meta::uid(&object).to_owned(), meta::kind(&object).to_owned());
        let mut notes = revive::as_new(named, &mut object);
        self.reown(named, &mut object, &mut notes).await?;
        if named.is("", "persistentvolumeclaims") {
            notes.push(self.rebind(&mut object).await?);
        }
        let mut outcome = Outcome { named: named.clone(), kind, result: "created", notes };
        let sent =
            if self.is_dry_run { Ok(Value::Null) } else { self.create(named, &mut object, &mut outcome.notes).await? };
        let present = match sent {
            Ok(created) if !self.is_dry_run => Some(created),
            Ok(_) | Err((StatusCode::CONFLICT, _)) => {
                let present = named.send(self.remote, Method::GET, &object, MANAGER).await?.ok();
                if present.is_none() && self.is_dry_run {
                    outcome.result = "would be created";
                } else {
                    (outcome.result, outcome.notes) = ("exists", Vec::new());
                }
                present
            }
            Err((_, error)) => {
                (outcome.result, outcome.notes) = ("failed", vec![error.to_string()]);
                return Ok(outcome);
            }
        };
        self.uids.insert(uid, present.as_ref().map(|it| it["metadata"]["uid"].clone()).unwrap_or_default());
        // A controller is quicker to make the default account, and gives it no pull secrets or annotations.
        let is_bare = |it: &Value| meta::annotations(it).is_none() && it.get("imagePullSecrets").is_none();
        let is_default = named.is("", "serviceaccounts") && named.name == "default" && outcome.result == "exists";
        if let Some(present) = present.filter(|it| is_default && is_bare(it) && !self.is_dry_run) {
            let update = revive::as_update(named, object, &present);
            match named.send(self.remote, Method::PUT, &update, MANAGER).await? {
                Ok(_) => outcome.result = "created",
                Err((_, error)) => outcome.notes.push(error.to_string()),
            }
        }
        Ok(outcome)
    }

    async fn create(
        &self,
        named: &Named,
        object: &mut Value,
        notes: &mut Vec<String>,
    ) -> Result<Result<Value, (StatusCode, Error)>> {
        let mut sent = named.send(self.remote, Method::POST, object, MANAGER).await?;
        for _ in 0..ATTEMPTS {
            match &sent {
                Err((StatusCode::NOT_FOUND, _)) if self.uids.len() == 1 && named.group.contains('.') => {
                    tokio::time::sleep(RETRY_AFTER).await
                }
                Err((StatusCode::UNPROCESSABLE_ENTITY, _)) if named.is("", "services") && notes.is_empty() => {
                    if let Ok(present) = named.send(self.remote, Method::GET, object, MANAGER).await? {
                        return Ok(Err((StatusCode::CONFLICT, Error::new(format!("{} exists", meta::name(&present))))));
                    }
                    revive::without_allocations(object);
                    notes.push("its cluster IP or a node port is taken now, so it gets new ones".to_owned());
                }
                _ => break,
            }
            sent = named.send(self.remote, Method::POST, object, MANAGER).await?;
        }
        Ok(sent)
    }

    /// The garbage collector would delete an object whose owners are gone at once.
    async fn reown(&self, named: &Named, object: &mut Value, notes: &mut Vec<String>) -> Result<()> {
        let mut owners = Vec::new();
        for mut owner in meta::owner_references(object).to_vec() {
            let [uid, kind, name] =
                ["uid", "kind", "name"].map(|field| owner[field].as_str().unwrap_or_default().to_owned());
            let group = meta::split_api_version(meta::api_version(&owner)).0;
            let present = match (self.uids.get(&uid), self.remote.resolve(&format!("{kind}.{group}/{name}"))) {
                (Some(new), _) => Some(new.clone()),
                (None, resolving) => match resolving.await {
                    Ok(target) => {
                        let namespace =
                            if target.resource.is_namespaced { named.namespace.clone() } else { String::new() };
                        let own = Named { namespace, ..Named::of(target) };
                        let found = own.send(self.remote, Method::GET, &owner, MANAGER).await?;
                        found.ok().map(|it| it["metadata"]["uid"].clone())
                    }
                    Err(_) => None,
                },
            };
            match present {
                Some(uid) => {
                    owner["uid"] = uid;
                    owners.push(owner);
                }
                None => {
                    notes.push(format!("its owner, {kind} {name}, is gone or cannot be read, and owns it no longer"))
                }
            }
        }
        meta::metadata_mut(object).insert("ownerReferences".to_owned(), owners.into());
        Ok(())
    }

    /// A claim keeps its volume if that was retained. Returns what the user has to know.
    async fn rebind(&self, claim: &mut Value) -> Result<String> {
        let name = claim["spec"]["volumeName"].as_str().unwrap_or_default().to_owned();
        let volume = Named { resource: "persistentvolumes".into(), name: name.clone(), ..Named::default() };
        let found =
            if name.is_empty() { None } else { volume.send(self.remote, Method::GET, claim, MANAGER).await?.ok() };
        let is_retained = |it: &Value| {
            meta::deletion_timestamp(it).is_none() && it["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        };
        if found.as_ref().is_some_and(is_retained) {
            let patch = r#"'{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}'"#;
            let name = quoted(name);
            return Ok(format!("its volume still has the data. To bind it again: kubectl patch pv {name} -p {patch}"));
        }
        if let Some(spec) = claim["spec"].as_object_mut() {
            spec.shift_remove("volumeName");
        }
        Ok("the data of its volume does not come back: it gets a new, empty volume".to_owned())
    }
}
