//! `keelson undelete`: ordinary creates by the caller, of what the history has. What exists is left
//! alone, so it can be run again.

use std::collections::HashSet;

use clap::Args;
use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result};
use serde::Deserialize;
use serde_json::Value;

use super::named::Named;
use super::outcome::{Outcome, report};
use super::restore::Restorer;
use super::revive::{self, Fate};
use super::tenancy::{self, Tenancy};

const PARTIAL: &str = "of what went with it, objects that you may not list, or that the history has given up, are not restored";

/// Create a deleted object again from the history, with what the garbage collector took along; a
/// namespace with what was in it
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

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Deleted {
    time: String,
    /// The last one that had the object.
    revision: Option<i64>,
    pub object: Value,
    contents: Vec<Content>,
    #[serde(default)]
    dependents: Vec<Content>,
    is_partial: bool,
}

#[derive(Deserialize)]
struct Content {
    #[serde(flatten)]
    named: Named,
    object: Option<Value>,
}

pub async fn undelete(common: &keelson_remote::Options, options: &UndeleteOptions) -> Result<()> {
    keelson_remote::split_object(&options.object)?;
    let remote = Remote::connect(common).await?;
    let named = Named::resolve(&remote, &options.object).await?;
    let deleted = remote.get::<Deleted>(&named.route("history/deleted", &[])).await.map_err(|error| {
        error.hint(
            "`keelson history` shows what is known of it; what is still terminating can be undeleted once it is gone",
        )
    })?;
    let moment = deleted
        .revision
        .map_or(deleted.time.clone(), |revision| revision.to_string());
    let mut tenancy = Tenancy::new(&remote, &options.tenancy, &deleted.object, moment);
    tenancy.require(&named.namespace).await?;
    let has_contents = !deleted.contents.is_empty();
    let outcomes = bring_back(&remote, &mut tenancy, &named, deleted, options.dry_run).await?;
    if !has_contents
        && outcomes
            .iter()
            .all(|outcome| matches!(outcome.result, "exists" | "skipped"))
    {
        return Err(Error::new(format!("{} exists", options.object)).hint(
            "`keelson history` lists its revisions, and `keelson revert --to` returns to one",
        ));
    }
    report(&outcomes, common.output)
}

/// The outcome of the object itself is the first.
pub async fn bring_back(
    remote: &Remote,
    tenancy: &mut Tenancy<'_>,
    named: &Named,
    Deleted {
        object,
        contents,
        dependents,
        is_partial,
        ..
    }: Deleted,
    is_dry_run: bool,
) -> Result<Vec<Outcome>> {
    let mut restorer = Restorer::new(remote, is_dry_run);
    // Some dependents come before their owner, and must not be left behind if that is refused.
    let comes_first = !contents.is_empty() || dependents.is_empty();
    let first = match comes_first {
        true => restorer.restore(named, &object).await?,
        false => Restorer::new(remote, true).restore(named, &object).await?,
    };
    let first = first.unless_failed()?;
    // Only now, since somebody may create the namespace at any moment before.
    if named.is("", "namespaces") && first.result == "exists" {
        tenancy.require(&named.name).await?;
    }
    let (wanted, skipped) = choose(tenancy, named, &object, contents, dependents).await?;
    let mut outcomes = Vec::from_iter(comes_first.then_some(first));
    outcomes.extend(
        restorer
            .restore_all(wanted, (!comes_first).then_some((named, &object)), skipped)
            .await?,
    );
    outcomes[0]
        .notes
        .extend(is_partial.then(|| PARTIAL.to_owned()));
    Ok(outcomes)
}

/// The objects to create, and what has to be said about the others.
async fn choose(
    tenancy: &mut Tenancy<'_>,
    of: &Named,
    owner: &Value,
    contents: Vec<Content>,
    dependents: Vec<Content>,
) -> Result<(Vec<(Named, Value)>, Vec<Outcome>)> {
    let (mut wanted, mut taken_along, mut skipped) = (Vec::new(), Vec::new(), Vec::new());
    let mut skip = |named: Named, kind: &str, note: String| {
        skipped.push(Outcome {
            named,
            kind: kind.to_owned(),
            result: "skipped",
            notes: vec![note],
        })
    };
    let all = contents
        .into_iter()
        .map(|it| (it, false))
        .chain(dependents.into_iter().map(|it| (it, true)));
    for (Content { named, object }, is_dependent) in all {
        let Some(object) = object else {
            let or_hidden = if named.is("", "secrets") {
                ", or only a cluster administrator may read it"
            } else {
                ""
            };
            skip(named, "", format!("its value was forgotten{or_hidden}"));
            continue;
        };
        let is_inside = of.is("", "namespaces") && named.namespace == of.name;
        let is_foreign = !is_inside && !tenancy.allows(&named.namespace).await?;
        let note = match revive::fate(&named, &object) {
            Fate::Derived => continue,
            _ if is_foreign => format!("{}; --into-new-namespace restores it", tenancy::reason(&named.namespace)),
            Fate::Restored => {
                if is_dependent { &mut taken_along } else { &mut wanted }.push((named, object));
                continue;
            }
            Fate::LeftToOperator => {
                "it is left to the controller of its owner; undelete it by its name if that does not create it"
                    .to_owned()
            }
            Fate::Finished => "it had finished, and would run again; undelete it by its name for that".to_owned(),
            Fate::Snapshot => "a deleted snapshot cannot come back. For a day, `keelson volumes` lists the data of a sized one, and `keelson volume recover` makes a claim of it".to_owned(),
        };
        skip(named, meta::kind(&object), note);
    }
    let mut restored: HashSet<String> = wanted
        .iter()
        .map(|(_, it)| it)
        .chain([owner])
        .map(|it| meta::uid(it).to_owned())
        .collect();
    for (named, object) in revive::in_order(taken_along) {
        if revive::has_owner_among(&object, &restored) {
            restored.insert(meta::uid(&object).to_owned());
            wanted.push((named, object));
        } else {
            skip(
                named,
                meta::kind(&object),
                "its owner is not restored; undelete it by its name if you need it".to_owned(),
            );
        }
    }
    Ok((wanted, skipped))
}
