//! A client that writes through the virtual IP, one object after the other, and the record of what
//! was acknowledged to it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use keelson_harness::{Api, Result, eventually};
use serde_json::{Value, json};

use crate::scenarios::operations::MARKED;

const PACE: Duration = Duration::from_millis(200);
/// Even numbers are written to the first, and odd ones to the second.
const PATHS: [&str; 2] = [
    "/api/v1/namespaces/default/configmaps",
    "/api/v1/namespaces/default/secrets",
];

#[derive(Default)]
struct Record {
    /// None: the writer pauses.
    api: Option<Api>,
    is_writing: bool,
    next: u64,
    acknowledged: BTreeSet<u64>,
    /// The writes that the cluster must have (`kept`), and the writes that it must not have
    /// (`undone`).
    kept: BTreeSet<u64>,
    undone: BTreeSet<u64>,
    revision: u64,
    last_error: String,
    violation: Option<String>,
}

/// What a backup must hold, and the writes that were under way while it was taken.
pub struct Moment {
    kept: BTreeSet<u64>,
    doubtful: RangeInclusive<u64>,
}

/// The writer ends when this is dropped.
pub struct Ledger(Arc<Mutex<Record>>);

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().expect("the writer does not panic")
}

fn write_next(record: &Mutex<Record>) {
    let (api, number) = {
        let mut record = lock(record);
        let Some(api) = record.api.clone() else {
            return;
        };
        (record.is_writing, record.next) = (true, record.next + 1);
        (api, record.next)
    };
    let value = if number % 2 == 0 {
        number.to_string()
    } else {
        MARKED.to_owned()
    };
    let object =
        json!({ "metadata": { "name": format!("written-{number}") }, "data": { "value": value } });
    let response = api.call("POST", PATHS[number as usize % 2], Some(&object));
    let mut record = lock(record);
    record.is_writing = false;
    match response {
        Err(error) => record.last_error = error.to_string(),
        Ok(stored) => {
            let revision = stored["metadata"]["resourceVersion"]
                .as_str()
                .and_then(|text| text.parse().ok())
                .unwrap_or(0);
            if revision <= record.revision || revision >= 1 << 53 {
                record.violation = Some(format!(
                    "written-{number} has the revision {revision}, after {}",
                    record.revision
                ));
            }
            record.revision = revision;
            record.acknowledged.insert(number);
            record.kept.insert(number);
        }
    }
}

impl Ledger {
    /// Starts the writer in the calling thread's network namespace. The writer is paused at first.
    pub fn start() -> Ledger {
        let ledger = Ledger(Arc::default());
        let record = Arc::downgrade(&ledger.0);
        std::thread::spawn(move || {
            while let Some(record) = record.upgrade() {
                write_next(&record);
                std::thread::sleep(PACE);
            }
        });
        ledger
    }

    /// Returns when two more writes have been acknowledged.
    pub fn write_through(&self, api: Api) -> Result<()> {
        let before = self.acknowledged();
        lock(&self.0).api = Some(api);
        eventually("writes are acknowledged", || {
            match self.acknowledged() >= before + 2 {
                true => Ok(()),
                false => Err(lock(&self.0).last_error.clone().into()),
            }
        })
    }

    /// Returns when no write is under way.
    pub fn pause(&self) -> Result<()> {
        lock(&self.0).api = None;
        eventually("the writer pauses", || {
            if lock(&self.0).is_writing {
                Err("it writes".into())
            } else {
                Ok(())
            }
        })
    }

    pub fn acknowledged(&self) -> usize {
        lock(&self.0).acknowledged.len()
    }

    /// Notes what a copy of the store holds that `take` makes.
    pub fn around(&self, take: impl FnOnce() -> Result<()>) -> Result<Moment> {
        let (kept, first) = {
            let record = lock(&self.0);
            (record.kept.clone(), record.next)
        };
        take()?;
        Ok(Moment {
            kept,
            doubtful: first..=lock(&self.0).next,
        })
    }

    /// The cluster has gone back to that copy. The writer must be pausing.
    pub fn go_back(&self, moment: &Moment) {
        let mut record = lock(&self.0);
        record.undone = record
            .acknowledged
            .difference(&moment.kept)
            .copied()
            .filter(|number| !moment.doubtful.contains(number))
            .collect();
        record.kept = moment.kept.clone();
    }

    /// Compares what a server lists with the record. Only a failure to list is tried again.
    pub fn check(&self, list: impl Fn(&str) -> Result<Value>) -> Result<()> {
        let kept = lock(&self.0).kept.clone();
        let mut found = BTreeSet::new();
        for path in PATHS {
            for object in eventually("the server lists", || list(path))?["items"]
                .as_array()
                .ok_or("a list has items")?
            {
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                let Some(number) = name.strip_prefix("written-") else {
                    continue;
                };
                if object["data"]["value"] != number && object["data"]["value"] != MARKED {
                    return Err(format!("this is not what was written: {object}").into());
                }
                found.insert(number.parse::<u64>()?);
            }
        }
        let mut record = lock(&self.0);
        let (lost, back): (Vec<_>, Vec<_>) = (
            kept.difference(&found).collect(),
            record.undone.intersection(&found).collect(),
        );
        if !lost.is_empty() || !back.is_empty() {
            return Err(
                format!("acknowledged and lost: {lost:?}; undone and back: {back:?}").into(),
            );
        }
        // What was in doubt and has been read must stay.
        record.kept.extend(found);
        record
            .violation
            .take()
            .map_or(Ok(()), |violation| Err(violation.into()))
    }
}
