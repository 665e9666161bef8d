//! Whom this machine can ask about later incarnations beside its servers, and whom it has yet to
//! tell. All of it is learned again if the file is lost.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use keelson_machine::cluster::{Layout, Server};
use keelson_machine::files;
use keelson_machine::pki::Pairs;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};

const MAX_WORKERS: usize = 16;
/// A worker that has not called for so long makes room for another.
const SILENCE: Duration = Duration::from_secs(3600);
const MAX_UNTOLD: usize = 10_000;

/// A worker has the ports of a server in its slot, so [`Server`] says where any machine is.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contacts {
    /// Machines that may not have heard of the latest incarnation.
    pub untold: Vec<Server>,
    /// The Nodes of a new incarnation's store are yet to be added to `untold`.
    pub must_list_nodes: bool,
    /// On a server: some of the workers. They know of a restore also while the restored server is
    /// away.
    pub workers: Vec<Server>,
    /// On a worker: what its servers say of the cluster.
    pub cluster_id: Option<String>,
    pub virtual_ip: Option<IpAddr>,
}

fn file(layout: &Layout) -> PathBuf {
    layout.configuration().join("contacts.json")
}

impl Contacts {
    pub fn load(layout: &Layout) -> Contacts {
        files::json_or_default(&file(layout)).unwrap_or_default()
    }

    /// Writes only if something changes.
    pub fn change(layout: &Layout, change: impl FnOnce(&mut Contacts)) -> Result<()> {
        let _alone = Pairs::lock(layout)?;
        let before: Contacts = files::json_or_default(&file(layout))?;
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(());
        }
        files::write(
            &file(layout),
            &serde_json::to_vec(&after).expect("addresses are always JSON"),
            0o600,
        )
    }

    pub(super) fn remove(layout: &Layout) -> Result<()> {
        files::remove(&file(layout))
    }

    pub fn tell(&mut self, machines: impl IntoIterator<Item = Server>) {
        self.untold.extend(machines);
        self.untold.sort_unstable();
        self.untold.dedup();
        self.untold.truncate(MAX_UNTOLD);
    }
}

/// A worker of this server's incarnation has shown its certificate.
pub fn note_worker(layout: &Layout, worker: Server) {
    static LAST_CALLS: Mutex<BTreeMap<Server, Instant>> = Mutex::new(BTreeMap::new());
    let (mut last_calls, now) = (
        LAST_CALLS.lock().unwrap_or_else(PoisonError::into_inner),
        Instant::now(),
    );
    let noted = Contacts::change(layout, |contacts| {
        contacts.untold.retain(|machine| *machine != worker);
        if !contacts.workers.contains(&worker) {
            contacts
                .workers
                .retain(|known| now < *last_calls.entry(*known).or_insert(now) + SILENCE);
            contacts.workers.push(worker);
            contacts.workers.truncate(MAX_WORKERS);
        }
        last_calls.insert(worker, now);
        last_calls.retain(|known, _| contacts.workers.contains(known));
    });
    if let Err(error) = noted {
        tracing::debug!(%error, "cannot remember a worker");
    }
}
