//! Creates objects of the history again, with their owner references and their field managers.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use keelson_formats::terminal::quoted;
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::Result;
use keelson_volumes::storage::kept::{UNDELETED_FROM, is_kept};
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::managers::{self, ATTEMPTS};
use super::named::{Named, Response, Writer};
use super::outcome::Outcome;
use super::{revive, stopped};

const MANAGER: &str = "keelson-undelete";
/// For a CustomResourceDefinition that was just created to be served.
const WAITS: usize = 20;
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// An error of its methods means that the API server cannot be reached.
pub struct Restorer<'a> {
    remote: &'a Remote,
    writer: Writer,
    /// The new UID of each restored object, by its old one.
    uids: HashMap<String, String>,
    /// The name of a CustomResourceDefinition that was created, and has no object yet.
    new_kind: Option<String>,
    asks_for_volumes: bool,
}

impl Restorer<'_> {
    pub fn new(remote: &Remote, is_dry_run: bool) -> Restorer<'_> {
        Restorer {
            remote,
            writer: Writer {
                manager: MANAGER,
                is_dry_run,
            },
            uids: HashMap::new(),
            new_kind: None,
            asks_for_volumes: true,
        }
    }

    /// For claims whose volumes the caller has prepared.
    pub fn with_volumes_as_named(self) -> Self {
        Restorer {
            asks_for_volumes: false,
            ..self
        }
    }

    /// Creates objects in the order that they need. The outcome of `owner`, which is created among
    /// them, is the first.
    pub async fn restore_all(
        &mut self,
        mut wanted: Vec<(Named, Value)>,
        owner: Option<(&Named, &Value)>,
        mut skipped: Vec<Outcome>,
    ) -> Result<Vec<Outcome>> {
        // The quota of a stopped copy has to be in force before anything else exists.
        for (named, quota) in
            Vec::from_iter(wanted.extract_if(.., |(named, _)| stopped::is_quota(named)))
        {
            skipped.push(self.restore(&named, &quota).await?.unless_failed()?);
            if !self.writer.is_dry_run {
                stopped::await_quota(self.remote, &named.namespace).await?;
            }
        }
        let objects = wanted
            .iter()
            .map(|(_, it)| it)
            .chain(owner.map(|(_, it)| it));
        let awaited: HashSet<String> = objects.map(|it| meta::uid(it).to_owned()).collect();
        let (early, later): (Vec<_>, Vec<_>) = wanted
            .into_iter()
            .partition(|(named, it)| revive::precedes_owner(named, it, &awaited));
        let (mut first, mut unowned, mut outcomes) = (None, Vec::new(), skipped);
        for (named, object) in &early {
            unowned.push(self.restore_unowned(named, object).await?);
        }
        if let Some((named, object)) = owner {
            first = Some(self.restore(named, object).await?.unless_failed()?);
        }
        for (named, object) in revive::in_order(later) {
            let mut outcome = self.restore(&named, &object).await?;
            if named.has_contents() {
                let command = format!("keelson undelete {}", quoted(named.shown(&outcome.kind)));
                outcome
                    .notes
                    .push(format!("`{command}` restores its objects"));
            }
            outcomes.push(outcome);
        }
        for (outcome, (_, object)) in unowned.iter_mut().zip(&early) {
            self.adopt(outcome, object).await?;
        }
        Ok(first.into_iter().chain(unowned).chain(outcomes).collect())
    }

    pub async fn restore(&mut self, named: &Named, earlier: &Value) -> Result<Outcome> {
        let (mut earlier, mut notes) = (earlier.clone(), Vec::new());
        self.reown(named, &mut earlier, &mut notes).await?;
        let (mut outcome, created) = self.write(named, &earlier, notes).await?;
        if let Some(created) = created {
            outcome.notes.extend(
                managers::hand_back(self.remote, named, &earlier, created, self.writer).await?,
            );
        }
        Ok(outcome)
    }

    /// Creates an object before its owners are there. [`adopt`](Self::adopt) has to follow.
    async fn restore_unowned(&mut self, named: &Named, earlier: &Value) -> Result<Outcome> {
        let mut unowned = earlier.clone();
        meta::metadata_mut(&mut unowned).shift_remove("ownerReferences");
        Ok(self.write(named, &unowned, Vec::new()).await?.0)
    }

    /// Finishes what this run has begun, or an earlier one that failed.
    async fn adopt(&self, outcome: &mut Outcome, earlier: &Value) -> Result<()> {
        let (Outcome { named, notes, .. }, mut earlier) = (outcome, earlier.clone());
        let (mut lost_owners, mut rejection) = (Vec::new(), None);
        self.reown(named, &mut earlier, &mut lost_owners).await?;
        for _ in 0..ATTEMPTS {
            let present = named
                .send(self.remote, Method::GET, &earlier, self.writer)
                .await?
                .ok();
            let Some(mut present) =
                present.filter(|it| managers::has(it, MANAGER) && !self.writer.is_dry_run)
            else {
                break;
            };
            // An operator may have been quicker.
            if meta::owner_references(&present).is_empty() {
                present["metadata"]["ownerReferences"] = meta::owner_references(&earlier).into();
            }
            match named
                .send(self.remote, Method::PUT, &present, self.writer)
                .await?
            {
                Ok(owned) => {
                    notes.extend(lost_owners);
                    notes.extend(
                        managers::hand_back(self.remote, named, &earlier, owned, self.writer)
                            .await?,
                    );
                    return Ok(());
                }
                Err((code, error)) => {
                    rejection = Some(format!("its owner references do not come back: {error}"));
                    if code != StatusCode::CONFLICT {
                        break;
                    }
                }
            }
        }
        notes.extend(rejection);
        Ok(())
    }

    /// Also returns the object, if it was stored.
    async fn write(
        &mut self,
        named: &Named,
        earlier: &Value,
        mut notes: Vec<String>,
    ) -> Result<(Outcome, Option<Value>)> {
        let (mut object, is_dry_run) = (earlier.clone(), self.writer.is_dry_run);
        notes.splice(..0, revive::as_new(named, &mut object));
        let asks = self.asks_for_volumes && named.is("", "persistentvolumeclaims");
        let volume = if asks {
            Some(self.ask_for_volume(&mut object).await?)
        } else {
            None
        };
        let result = if is_dry_run {
            "would be created"
        } else {
            "created"
        };
        let mut outcome = Outcome {
            named: named.clone(),
            kind: meta::kind(earlier).to_owned(),
            result,
            notes,
        };
        // A quota or a policy may refuse the request before the server sees that the name is taken.
        let (written, present) = match self.create(named, &mut object, &mut outcome.notes).await? {
            Ok(created) => (Some(created), None),
            Err((code, error)) => match named
                .send(self.remote, Method::GET, &object, self.writer)
                .await?
            {
                Ok(present) => (None, Some(present)),
                Err(_) if code == StatusCode::CONFLICT => (None, Some(Value::Null)),
                // It needs its namespace, its kind or its account, which a dry run has not created.
                Err(_)
                    if is_dry_run
                        && !self.uids.is_empty()
                        && (code == StatusCode::NOT_FOUND
                            || error.to_string().contains("not found")) =>
                {
                    (Some(earlier.clone()), None)
                }
                Err(_) => {
                    return Ok((
                        Outcome {
                            result: "failed",
                            notes: vec![error.to_string()],
                            ..outcome
                        },
                        None,
                    ));
                }
            },
        };
        if let Some((volume, created)) = volume.as_ref().zip(written.as_ref()) {
            // In a dry run whose namespace does not exist, the server could not tell whether the
            // PersistentVolumeClaim gets its volume.
            let is_given = created["spec"]["volumeName"].is_string()
                && (created != earlier || is_kept(volume));
            outcome.notes.push(about_data(created, volume, is_given));
        }
        let uid = written
            .as_ref()
            .or(present.as_ref())
            .map(meta::uid)
            .filter(|uid| !uid.is_empty());
        self.uids
            .extend(uid.map(|uid| (meta::uid(earlier).to_owned(), uid.to_owned())));
        let Some(present) = present else {
            return Ok((outcome, written.filter(|_| !is_dry_run)));
        };
        (outcome.result, outcome.notes) = ("exists", Vec::new());
        // A controller is quicker to make the default account, and gives it no pull secrets or
        // annotations.
        let is_bare =
            meta::annotations(&present).is_none() && present.get("imagePullSecrets").is_none();
        if named.is("", "serviceaccounts") && named.name == "default" && is_bare && !is_dry_run {
            match named
                .send(
                    self.remote,
                    Method::PUT,
                    &revive::as_update(named, object, &present),
                    self.writer,
                )
                .await?
            {
                Ok(updated) => return Ok((Outcome { result, ..outcome }, Some(updated))),
                Err((_, error)) => outcome.notes.push(error.to_string()),
            }
        }
        if meta::uid(&present) == meta::uid(earlier) {
            outcome
                .notes
                .push("it has not gone yet; if it does, run this command again".to_owned());
        }
        Ok((outcome, None))
    }

    async fn create(
        &mut self,
        named: &Named,
        object: &mut Value,
        notes: &mut Vec<String>,
    ) -> Result<Response> {
        let mut sent = named
            .send(self.remote, Method::POST, object, self.writer)
            .await?;
        if self
            .new_kind
            .take_if(|kind| *kind == format!("{}.{}", named.resource, named.group))
            .is_some()
        {
            for _ in 0..WAITS {
                if !matches!(sent, Err((StatusCode::NOT_FOUND, _))) {
                    break;
                }
                tokio::time::sleep(RETRY_AFTER).await;
                sent = named
                    .send(self.remote, Method::POST, object, self.writer)
                    .await?;
            }
        }
        if named.is("", "services") && matches!(sent, Err((StatusCode::UNPROCESSABLE_ENTITY, _))) {
            revive::without_allocations(object);
            notes
                .push("its cluster IP or a node port is taken now, so it gets new ones".to_owned());
            sent = named
                .send(self.remote, Method::POST, object, self.writer)
                .await?;
        }
        if named.is("apiextensions.k8s.io", "customresourcedefinitions") && !self.writer.is_dry_run
        {
            self.new_kind = Some(named.name.clone());
        }
        Ok(sent)
    }

    /// The garbage collector would delete an object whose owners are gone at once.
    async fn reown(
        &self,
        named: &Named,
        object: &mut Value,
        notes: &mut Vec<String>,
    ) -> Result<()> {
        let mut owners = Vec::new();
        for mut owner in meta::owner_references(object).to_vec() {
            let [uid, kind, name] = ["uid", "kind", "name"]
                .map(|field| owner[field].as_str().unwrap_or_default().to_owned());
            let group = meta::split_api_version(meta::api_version(&owner)).0;
            let present = match (
                self.uids.get(&uid),
                self.remote.resolve(&format!("{kind}.{group}/{name}")),
            ) {
                (Some(new), _) => Some(new.clone()),
                (None, resolving) => match resolving.await {
                    Ok(target) => {
                        let namespace = if target.resource.is_namespaced {
                            named.namespace.clone()
                        } else {
                            String::new()
                        };
                        let own = Named {
                            namespace,
                            ..Named::of(target)
                        };
                        let found = own
                            .send(self.remote, Method::GET, &owner, self.writer)
                            .await?;
                        found.ok().map(|it| meta::uid(&it).to_owned())
                    }
                    Err(_) => None,
                },
            };
            match present {
                Some(new) => {
                    managers::follow_owner(object, &uid, &new);
                    owner["uid"] = new.into();
                    owners.push(owner);
                }
                None => notes.push(format!(
                    "its owner, {kind} {name}, is gone or cannot be read, and owns it no longer"
                )),
            }
        }
        meta::metadata_mut(object).insert("ownerReferences".to_owned(), owners.into());
        Ok(())
    }

    /// A claim keeps naming a retained volume. For any other, the API server decides. Returns the
    /// volume, or null if it cannot be read.
    async fn ask_for_volume(&self, claim: &mut Value) -> Result<Value> {
        let Some(name) = claim["spec"]["volumeName"]
            .as_str()
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
        else {
            return Ok(Value::Null);
        };
        let named = Named {
            resource: "persistentvolumes".into(),
            name: name.clone(),
            ..Named::default()
        };
        let volume = named
            .send(self.remote, Method::GET, claim, self.writer)
            .await?
            .unwrap_or_default();
        if let Some(spec) = claim["spec"]
            .as_object_mut()
            .filter(|_| !is_retained(&volume))
        {
            spec.shift_remove("volumeName");
            claim["metadata"]["annotations"][UNDELETED_FROM] = name.into();
        }
        Ok(volume)
    }
}

fn is_retained(volume: &Value) -> bool {
    meta::deletion_timestamp(volume).is_none()
        && volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
}

/// `is_given` says that the new claim names the volume.
fn about_data(claim: &Value, volume: &Value, is_given: bool) -> String {
    let (name, patch) = (
        quoted(meta::name(volume)),
        r#"'{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}'"#,
    );
    let new = if claim["spec"]["dataSourceRef"].is_object() {
        "a new copy of its data source"
    } else {
        "a new, empty volume"
    };
    let lost = format!("the data of its volume does not come back: it gets {new}");
    match is_given {
        _ if is_retained(volume) => {
            format!(
                "its volume still has the data. To bind it again: kubectl patch pv {name} -p {patch}"
            )
        }
        true => "it gets its volume back, with the data".to_owned(),
        false if is_kept(volume) => {
            format!(
                "{lost}. The volume {name} is kept for the earlier namespace; see docs/tasks/storage.md"
            )
        }
        false if volume.is_null() => {
            format!("{lost}. `keelson volumes` may list the old data as a retired copy")
        }
        false => lost,
    }
}
