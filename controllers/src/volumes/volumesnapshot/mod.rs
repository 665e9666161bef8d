//! The snapshot controller for images. [`keelson_volumes::storage::snapshots`] says what it does,
//! and what the agents do.
//!
//! Groups and schedules tie the snapshots of a namespace together, so the keys are namespaces. The
//! empty one stands for the CustomResourceDefinitions and the default class, which are installed
//! when the cluster has an image.

mod caches;
mod contents;
mod installation;
mod schedules;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use caches::{CLUSTER, Caches};
use keelson_client::workqueue::WorkQueue;
use tokio::sync::Mutex;

use super::writes::{Write, Writer};
use crate::framework::{Context, Entry, Error, Reconciler, entry};
use crate::objects::definitions::Definition;

const NAME: &str = "local-volume-snapshot-controller";
pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let state = State {
        caches: Caches::start(&context, NAME, &queue).await,
        taken: HashMap::new(),
    };
    let controller = Controller {
        writer: Writer::new(&context, NAME),
        queue: queue.clone(),
        state: state.into(),
    };
    context.start_workers(NAME, 1, &queue, Arc::new(controller));
}

struct Controller {
    writer: Writer,
    queue: WorkQueue<String>,
    state: Mutex<State>,
}

struct State {
    caches: Caches,
    /// The last [`schedules::Plan::taken`] of each namespace.
    taken: HashMap<String, BTreeSet<String>>,
}

impl Controller {
    async fn install(&self, caches: &Caches) -> Result<(), Error> {
        let api = self.writer.client.dynamic(&Definition::resource(), "");
        for definition in installation::definitions() {
            if !caches.has_definition(keelson_objects::meta::name(&definition)) {
                api.create(&definition).await?;
            }
        }
        if let Some(class) = caches
            .classes()
            .and_then(|classes| installation::missing_class(&classes))
        {
            self.writer.apply(Write::create(&class)).await?;
        }
        Ok(())
    }

    async fn sync(
        &self,
        namespace: &str,
        State { caches, taken }: &mut State,
    ) -> Result<(), Error> {
        caches.wait_for_own_writes().await?;
        let taken_before = taken.remove(namespace).unwrap_or_default();
        let Some(view) = caches.view(namespace) else {
            return Ok(());
        };
        let scheduled = schedules::plan(&view, &taken_before);
        taken.insert(namespace.to_owned(), scheduled.taken);
        // The timer is set here, so that the back-off after a failed write delays no schedule.
        if let Some(delay) = scheduled
            .again
            .into_iter()
            .chain(snapshots::again(&view))
            .min()
        {
            self.queue.add_after(namespace.to_owned(), delay);
        }
        let mut writer = self.writer.clone();
        writer.client = writer.client.noting_writes(&caches.own_writes);
        // The writes do not depend on each other, so one that is rejected does not hold up the
        // rest.
        let mut outcome = Ok(());
        for write in snapshots::plan(&view)
            .into_iter()
            .chain(contents::plan(&view))
            .chain(scheduled.writes)
        {
            outcome = writer.apply(write).await.and(outcome);
        }
        Ok(outcome?)
    }
}

impl Reconciler for Controller {
    type Key = String;

    async fn reconcile(&self, namespace: &String) -> Result<Option<Duration>, Error> {
        let mut state = self.state.lock().await;
        // A watch that has not synced yet queues `CLUSTER` when it has, and that queues the
        // namespaces.
        if !state.caches.follow_definitions() {
            return Ok(None);
        }
        if namespace != CLUSTER {
            return self.sync(namespace, &mut state).await.map(|()| None);
        }
        state
            .caches
            .namespaces()
            .into_iter()
            .for_each(|namespace| self.queue.add(namespace));
        if state.caches.has_image() {
            self.install(&state.caches).await?;
        }
        Ok(None)
    }
}
