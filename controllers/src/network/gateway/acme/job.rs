//! One step for one record, as a task. It may be dropped at any point, and the next begins with
//! what the record says.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_client::Error;
use keelson_client::events::EventRecorder;
use keelson_routing::sources::Watcher;
use tokio::sync::watch;

use super::account::Accounts;
use super::dns::Pace;
use super::record::{Record, Records};
use super::settings::Settings;

/// The state that all jobs share.
pub struct Shared {
    pub watcher: Watcher,
    pub events: EventRecorder,
    pub records: Records,
    pub accounts: Accounts,
    /// The challenges that the nodes have been given.
    pub published: watch::Sender<BTreeMap<String, String>>,
    pub is_port_80_open: watch::Sender<bool>,
    pub pace: Pace,
}

pub struct Job {
    /// The name of the job's record.
    pub name: String,
    pub settings: Arc<Settings>,
    pub shared: Arc<Shared>,
}

impl Job {
    pub fn record(&self) -> Record {
        self.shared.records.get(&self.name)
    }

    pub fn change(&self, change: impl FnOnce(&mut Record)) {
        self.shared.records.change(&self.name, change);
    }

    /// Returns when the change is stored.
    pub async fn commit(&self, change: impl FnOnce(&mut Record)) -> Result<(), Error> {
        self.change(change);
        self.shared.records.save(&self.name).await
    }
}
