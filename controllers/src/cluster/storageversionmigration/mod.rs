//! The storage version migrator: stores all objects of a resource again, in its present storage
//! version and under the present key.
//!
//! The progress is kept in memory. A new leader begins again, which writes nothing for the objects
//! that are done.

mod definition;
mod run;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use keelson_client::informer::{Event, Informer, InformerOptions};
use keelson_client::{Api, Client, ObjectKey, Patch, key_of};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::framework::{Context, Entry, Error, Reconciler, dynamic, entry, follow};
use crate::objects::{definitions::Definition, meta};
use definition::Stage;
use run::Run;

/// How long a migration waits for its resource to be served.
const DISCOVERY_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// The time that API servers get to see a new storage version, or a new key in the file that they
/// read every second.
const PROPAGATION_DELAY: Duration = Duration::from_secs(3);
const MAX_MESSAGE_BYTES: usize = 4096;

pub const ENTRY: Entry = Entry {
    name: "storage-version-migrator-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let (queue, migrations) = (
        context.queue(),
        context.own_informer(InformerOptions::default()),
    );
    let migrator = Migrator {
        client: context.client.clone(),
        definitions: context.client.dynamic(&Definition::resource(), ""),
        migrations: migrations.clone(),
        under_way: Mutex::default(),
    };
    context.start_workers(ENTRY.name, 1, &queue, Arc::new(migrator));
    context.spawn_vital(ENTRY.name, async move {
        let mut changes = migrations.subscribe();
        while let Some(event) = changes.next().await {
            match event {
                // The spec is immutable, and the report of an error must not cut its own back-off
                // short.
                Event::Applied {
                    old: Some(old),
                    new,
                } if old.metadata.uid == new.metadata.uid => {}
                Event::Applied { new: migration, .. } | Event::Deleted(migration) => {
                    queue.add(key_of(&migration.metadata))
                }
                Event::Resync => follow::all(&migrations, &queue),
            }
        }
    });
}

struct Migrator {
    client: Client,
    definitions: Api<Value>,
    migrations: Informer<StorageVersionMigration>,
    under_way: Mutex<HashMap<ObjectKey, Progress>>,
}

struct Progress {
    migration_uid: String,
    /// The revision of the CustomResourceDefinition for which the run began.
    definition: Option<(Value, Value)>,
    run: Run,
}

impl Reconciler for Migrator {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let mut under_way = self.under_way.lock().await;
        let known = under_way.remove(key);
        let open = self
            .migrations
            .get_key(key)
            .filter(|it| !holds(it, "Succeeded") && !holds(it, "Failed"));
        let Some(migration) = open else {
            return Ok(None);
        };
        let resource = &migration.spec.clone().unwrap_or_default().resource;
        let name = format!("{}.{}", resource.resource, resource.group)
            .trim_end_matches('.')
            .to_owned();
        let definition = self.definitions.find(&name).await?;
        let (migration_uid, revision) = (
            meta::uid(&migration.metadata).to_owned(),
            definition.as_ref().map(definition::revision),
        );

        // After a change of the definition, the objects that are done may have the wrong version.
        let Some(progress) = known
            .filter(|known| known.migration_uid == migration_uid && known.definition == revision)
        else {
            let Some(run) = self.begin(&migration, &name, definition.as_ref()).await? else {
                return Ok(Some(DISCOVERY_INTERVAL));
            };
            under_way.insert(
                key.clone(),
                Progress {
                    migration_uid,
                    definition: revision,
                    run,
                },
            );
            return Ok(Some(Duration::ZERO));
        };
        let run = &mut under_way.entry(key.clone()).or_insert(progress).run;
        let outcome = run.step(&self.client).await;
        let count = format!("{} of {} objects are migrated", run.done(), run.total);
        let (stage, message) = match &outcome {
            Ok(()) => (
                if run.done() == run.total {
                    Stage::Succeeded
                } else {
                    Stage::Running
                },
                count,
            ),
            Err((object, error)) => (
                if is_lasting(error) {
                    Stage::Failed
                } else {
                    Stage::Running
                },
                format!("{count}; {object}: {error}"),
            ),
        };
        if stage != Stage::Running {
            self.mark(definition.as_ref(), stage).await?;
        }
        self.report(&migration, stage, &message, Some(&run.resource_version))
            .await?;
        outcome
            .map(|()| Some(Duration::ZERO))
            .map_err(|(_, error)| error.into())
    }
}

impl Migrator {
    /// Lists the objects, or returns `None` if their resource is not served.
    async fn begin(
        &self,
        migration: &StorageVersionMigration,
        name: &str,
        definition: Option<&Value>,
    ) -> Result<Option<Run>, Error> {
        let served = dynamic::discover(&self.client).await?;
        let Some(resource) = served
            .iter()
            .find(|it| it.qualified_name() == name && it.supports("list") && it.supports("patch"))
        else {
            if Timestamp::now().duration_since(meta::created(&migration.metadata))
                > DISCOVERY_TIMEOUT
            {
                let message =
                    format!("the server has no resource {name} that can be listed and patched");
                self.mark(definition, Stage::Failed).await?;
                self.report(migration, Stage::Failed, &message, None)
                    .await?;
            }
            return Ok(None);
        };
        self.mark(definition, Stage::Running).await?;
        tokio::time::sleep(PROPAGATION_DELAY).await;
        let listed = Run::list(&self.client, resource.to_client()).await;
        let message = listed.as_ref().map_or_else(
            |error| format!("cannot list {name}: {error}"),
            |_| "The migration is running".to_owned(),
        );
        self.report(migration, Stage::Running, &message, None)
            .await?;
        Ok(Some(listed?))
    }

    async fn mark(&self, definition: Option<&Value>, stage: Stage) -> Result<(), Error> {
        if let Some(definition) = definition {
            let name = keelson_objects::meta::name(definition);
            self.definitions
                .patch_status(name, &definition::status_patch(definition, stage))
                .await?;
        }
        Ok(())
    }

    async fn report(
        &self,
        migration: &StorageVersionMigration,
        stage: Stage,
        message: &str,
        listed_at: Option<&str>,
    ) -> Result<(), Error> {
        let message = &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        let condition = |name: &str, status: &str, reason: &str| {
            let before =
                conditions_of(migration).find(|it| it.type_ == name && it.status == status);
            let since = before.map_or_else(
                || meta::time(Timestamp::now()),
                |before| before.last_transition_time.clone(),
            );
            json!({"type": name, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
        };
        let completed = condition("Running", "False", "MigrationCompleted");
        let conditions = match stage {
            Stage::Running => vec![condition("Running", "True", "MigrationRunning")],
            Stage::Succeeded => vec![
                completed,
                condition("Succeeded", "True", "StorageVersionMigrationSucceeded"),
            ],
            Stage::Failed => vec![
                completed,
                condition("Failed", "True", "StorageVersionMigrationFailed"),
            ],
        };
        let recorded = migration
            .status
            .as_ref()
            .and_then(|status| status.resource_version.as_deref());
        let status = json!({"conditions": conditions, "resourceVersion": recorded.or(listed_at)});
        let patch = Patch::Strategic(
            json!({"metadata": {"uid": migration.metadata.uid}, "status": status}),
        );
        self.client
            .all::<StorageVersionMigration>()
            .patch_status(meta::name(&migration.metadata), &patch)
            .await?;
        Ok(())
    }
}

fn conditions_of(migration: &StorageVersionMigration) -> impl Iterator<Item = &Condition> {
    migration
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .flatten()
}

fn holds(migration: &StorageVersionMigration, name: &str) -> bool {
    conditions_of(migration).any(|condition| condition.type_ == name && condition.status == "True")
}

/// Returns true if validation or admission has rejected the write, so that another attempt would
/// end in the same way.
fn is_lasting(error: &keelson_client::Error) -> bool {
    error
        .status()
        .is_some_and(|status| matches!(status.code(), 400 | 403 | 413 | 422))
}
