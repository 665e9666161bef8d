//! Clients that go on writing through every API server, and remember what was acknowledged.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keelson_harness::{Api, Result, eventually};
use serde_json::json;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TIMEOUT: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(250);

/// They stop when this is dropped.
pub struct Writers {
    /// Each with the number of the server that acknowledged it.
    names: Arc<Mutex<Vec<(usize, String)>>>,
}

impl Writers {
    /// Starts a writer for each server, in the calling thread's network namespace.
    pub fn start(admin: &Api, servers: &[String]) -> Writers {
        let writers = Writers {
            names: Arc::default(),
        };
        for (server, address) in servers.iter().enumerate() {
            let (api, names) = (admin.at(address, TIMEOUT), Arc::downgrade(&writers.names));
            std::thread::spawn(move || {
                for name in (0..u32::MAX).map(|number| format!("written-{server}-{number}")) {
                    let written =
                        api.call("POST", MAPS, Some(&json!({ "metadata": { "name": name } })));
                    match names.upgrade() {
                        Some(names) => names
                            .lock()
                            .expect("no writer panics")
                            .extend(written.map(|_| (server, name))),
                        None => return,
                    }
                    std::thread::sleep(PACE);
                }
            });
        }
        writers
    }

    fn acknowledged(&self) -> Vec<(usize, String)> {
        self.names.lock().expect("no writer panics").clone()
    }

    /// Waits until each of these servers has acknowledged a write that began after this call.
    pub fn go_on(&self, servers: &[usize]) -> Result<()> {
        let before = self.acknowledged().len();
        eventually("writes go on", || {
            let since = self.acknowledged().split_off(before);
            let stuck = servers
                .iter()
                .find(|server| since.iter().filter(|(by, _)| by == *server).count() < 2);
            stuck.map_or(Ok(()), |server| {
                Err(format!("not through server {server}").into())
            })
        })
    }

    /// Demands that `kubectl` shows every write that any server acknowledged; returns their number.
    pub fn none_is_lost(&self, kubectl: impl Fn(&str) -> Result<String>) -> Result<usize> {
        let acknowledged = self.acknowledged();
        let listed = eventually("the server responds", || {
            kubectl("get configmaps --output=name")
        })?;
        let found: HashSet<&str> = listed
            .lines()
            .filter_map(|line| line.strip_prefix("configmap/"))
            .collect();
        let lost: Vec<_> = acknowledged
            .iter()
            .filter(|(_, name)| !found.contains(name.as_str()))
            .collect();
        if lost.is_empty() {
            Ok(acknowledged.len())
        } else {
            Err(format!("acknowledged and lost: {lost:?}").into())
        }
    }
}
