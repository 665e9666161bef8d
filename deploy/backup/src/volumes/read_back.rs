//! Verifies scheduled backups by reading their data back: at each run all new packs, and a share of
//! the others in turn. A pack's name is its hash.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_terminal::{Error, Result, output};
use keelson_volumes::copier::Kind;

use super::contents::Contents;
use super::record::Record;
use super::repository::{Repository, Rights};
use crate::objects::Objects;
use crate::workspace;

/// Each pack is read again within so many runs.
const RUNS: usize = 28;
/// The queue of a repository that no schedule has read for this long is dropped.
const FORGET_AFTER: SignedDuration = SignedDuration::from_hours(100 * 24);

/// A repository's packs, each with the time at which it was last read, and the least recently read
/// first.
type Queue = Vec<(String, Timestamp)>;

/// Notes in each record since when all of it has been read back, or the damage that makes it
/// partial.
pub async fn read_back(layout: &Layout, objects: &Objects<'_>, contents: &mut Contents) {
    let file = workspace::state(layout).join("read-back.json");
    let mut queues = files::json::<BTreeMap<String, Queue>>(&file).unwrap_or_default();
    for record in contents
        .records
        .iter_mut()
        .filter(|record| record.copied.is_ok())
    {
        if let Err(error) = of_volume(objects, record, &mut queues).await {
            record.add_flaw(format!(
                "it cannot be read back: {error:.1000}",
                error = error.to_string()
            ));
        }
    }
    let now = Timestamp::now();
    queues.retain(|_, queue| {
        queue
            .last()
            .is_some_and(|(_, time)| now.duration_since(*time) < FORGET_AFTER)
    });
    if let Err(error) = files::write(
        &file,
        serde_json::json!(queues).to_string().as_bytes(),
        0o600,
    ) {
        output::warn(format_args!(
            "Warning: the next backup reads the same data back again: {error}"
        ));
    }
}

async fn of_volume(
    objects: &Objects<'_>,
    record: &mut Record,
    queues: &mut BTreeMap<String, Queue>,
) -> Result<()> {
    let (repository, now) = (
        Repository::new(objects, &record.repository, Rights::Read),
        Timestamp::now(),
    );
    // Two schedules may have repositories of the same path at their destinations. The name of a key
    // file is unique.
    let key_file = repository
        .list(Kind::Key)
        .await?
        .into_iter()
        .map(|(id, _)| id)
        .min()
        .unwrap_or_default();
    // An earlier release has stored the queue under the path alone.
    let earlier = queues.remove(&record.repository).unwrap_or_default();
    let queue = queues
        .entry(format!("{}@{key_file:.16}", record.repository))
        .or_insert(earlier);
    let packs = repository
        .list(Kind::Pack)
        .await?
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    for id in take_due(queue, packs) {
        if !repository.is_intact(&id).await? {
            output::warn(format_args!(
                "Warning: the pack {id} of {} is damaged.",
                record.repository
            ));
            repository.retire().await?;
            let damage = record.survey(objects, "").await?.damage;
            record.read_back = (damage.count == 0).then_some(now);
            let error = Error::new("files are damaged, and the next backup copies all anew")
                .listing(damage.lines());
            return if damage.count == 0 {
                Ok(())
            } else {
                Err(error)
            };
        }
        queue.push((id, now));
    }
    record.read_back = queue.first().map(|(_, time)| *time);
    Ok(())
}

/// Returns the packs to read now. These, and the packs that no longer exist, leave the queue.
fn take_due(queue: &mut Queue, mut packs: BTreeSet<String>) -> Vec<String> {
    queue.retain(|(id, _)| packs.remove(id));
    let share = queue.len().div_ceil(RUNS);
    queue
        .drain(..share)
        .map(|(id, _)| id)
        .chain(packs)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_packs_are_read_at_once_and_all_others_in_turn() {
        let (mut queue, packs) = (
            Queue::new(),
            BTreeSet::from_iter((0..2 * RUNS).map(|id| id.to_string())),
        );
        let mut run = || {
            let due = take_due(&mut queue, packs.clone());
            queue.extend(due.iter().map(|id| (id.clone(), Timestamp::UNIX_EPOCH)));
            due
        };
        let first = run();
        assert_eq!(first.len(), packs.len());
        assert_eq!(Vec::from_iter((0..RUNS).flat_map(|_| run())), first);
    }
}
