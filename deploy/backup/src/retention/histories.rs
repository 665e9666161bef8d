//! Plays seeded histories of losses, partial backups, restores, prunes and returning nodes through
//! the pure decisions.
//!
//! The model knows which writes each copy has. The decisions see only records, and must never erase
//! the newest whole copy of anything, nor pass an older copy off as restored.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use keelson_volumes::lineage::{Lineage, Verdict};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const NODES: usize = 3;
const STEPS: usize = 80;

/// A way to decide by names.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Planted {
    AnyDirectoryIsTheVolume,
    FilesAreRanked,
    AllFilesAreOwn,
    AnyLaterCopyContinues,
}

type Writes = BTreeSet<u64>;

#[derive(Clone)]
struct Directory {
    writes: Writes,
    record: Option<Lineage>,
}

#[derive(Clone, Default)]
struct Node {
    is_off: bool,
    disk: BTreeMap<String, Directory>,
    /// What the disk goes back to when the machine is reverted.
    earlier_disk: BTreeMap<String, Directory>,
}

#[derive(Clone)]
struct Claim {
    name: String,
    volume: String,
    node: usize,
    last_restore: Option<u64>,
}

struct World {
    random: StdRng,
    planted: Option<Planted>,
    keep: u16,
    cluster: String,
    store: u64,
    nodes: [Node; NODES],
    claims: Vec<Claim>,
    shelf: Vec<Backup>,
    /// The objects in each backup that was ever taken, by its number.
    objects: Vec<Vec<Claim>>,
    /// The content of each snapshot.
    snapshots: BTreeMap<String, Writes>,
    /// The data of the claims that a person has deleted after a whole backup.
    given_up: Vec<Writes>,
}

fn play(seed: u64, planted: Option<Planted>) -> Result<(), String> {
    let (cluster, store, nodes, claims, shelf, objects, snapshots, given_up) = Default::default();
    let (random, keep) = (StdRng::seed_from_u64(seed), 1 + (seed % 3) as u16);
    let mut world = World {
        random,
        planted,
        keep,
        cluster,
        store,
        nodes,
        claims,
        shelf,
        objects,
        snapshots,
        given_up,
    };
    world.start_cluster();
    (0..STEPS).try_for_each(|step| {
        world
            .step()
            .map_err(|violation| format!("seed {seed}, step {step}: {violation}"))
    })
}

impl World {
    fn step(&mut self) -> Result<(), String> {
        let (index, node) = (
            self.random.random_range(0..self.claims.len()),
            self.random.random_range(0..NODES),
        );
        let Claim {
            volume, node: home, ..
        } = self.claims[index].clone();
        for claim in &self.claims {
            let in_use = Some(&mut self.nodes[claim.node]).filter(|node| !node.is_off);
            if let Some(directory) = in_use.and_then(|node| node.disk.get_mut(&claim.volume)) {
                directory.writes.insert(self.random.random());
            }
        }
        match self.random.random_range(0..100) {
            0..35 => return self.back_up(),
            35..60 => return self.restore(index, node),
            60..68 => self.nodes[node].is_off = true,
            68..80 => self.nodes[node].is_off = false,
            80..84 => drop(self.nodes[home].disk.remove(&volume)),
            84..86 => self.create_if_missing(&volume, home),
            86..89 => self.nodes[node].earlier_disk = self.nodes[node].disk.clone(),
            89..91 => self.nodes[node].disk = self.nodes[node].earlier_disk.clone(),
            91..94 => self.move_volume(index, node),
            94..97 => self.replace_claim(index),
            97..99 => {
                if let Some(backup) = self.any_own_backup() {
                    (self.claims, self.store) = (
                        self.objects[backup.name.number as usize].clone(),
                        self.random.random(),
                    );
                }
            }
            _ => self.start_cluster(),
        }
        Ok(())
    }

    /// New machines get the same schedule.
    fn start_cluster(&mut self) {
        (self.cluster, self.nodes) = (self.new_name(), Default::default());
        self.claims = vec![self.new_claim(), self.new_claim()];
    }

    fn new_name(&mut self) -> String {
        self.random.random::<u64>().to_string()
    }

    fn new_claim(&mut self) -> Claim {
        let claim = Claim {
            name: self.new_name(),
            volume: self.new_name(),
            node: self.random.random_range(0..NODES),
            last_restore: None,
        };
        self.create_if_missing(&claim.volume, claim.node);
        claim
    }

    /// The directory may be of an earlier release or made by hand, and then has no record.
    fn create_if_missing(&mut self, volume: &str, node: usize) {
        let record = self
            .random
            .random_bool(0.8)
            .then(|| Lineage::new(self.random.random()));
        self.nodes[node]
            .disk
            .entry(volume.to_owned())
            .or_insert(Directory {
                writes: [self.random.random()].into(),
                record,
            });
    }

    /// Deletes a claim, and creates one of the same or another name.
    fn replace_claim(&mut self, index: usize) {
        let name = self.claims[index].name.clone();
        if self.random.random() {
            self.claims[index] = Claim {
                name,
                ..self.new_claim()
            };
            return;
        }
        let volumes = self
            .shelf
            .last()
            .into_iter()
            .flat_map(|backup| &backup.summary.volumes);
        let last = volumes
            .filter(|volume| volume.claim == name)
            .flat_map(|volume| &volume.copy)
            .find(|copy| copy.is_whole);
        self.given_up
            .extend(last.map(|copy| self.snapshots[&copy.snapshot].clone()));
        self.claims[index] = self.new_claim();
    }

    fn move_volume(&mut self, index: usize, to: usize) {
        let Claim {
            volume, node: from, ..
        } = &mut self.claims[index];
        let is_possible = !self.nodes[*from].is_off
            && !self.nodes[to].is_off
            && !self.nodes[to].disk.contains_key(volume);
        if is_possible && let Some(directory) = self.nodes[*from].disk.remove(volume) {
            self.nodes[to].disk.insert(volume.clone(), directory);
            *from = to;
        }
    }

    fn any_own_backup(&mut self) -> Option<Backup> {
        let own = Vec::from_iter(
            self.shelf
                .iter()
                .filter(|backup| backup.summary.cluster == self.cluster),
        );
        (!own.is_empty()).then(|| own[self.random.random_range(0..own.len())].clone())
    }

    fn restore(&mut self, index: usize, other_node: usize) -> Result<(), String> {
        let Some(backup) = self.any_own_backup() else {
            return Ok(());
        };
        let claim = &mut self.claims[index];
        let to = if self.nodes[claim.node].is_off {
            other_node
        } else {
            claim.node
        };
        let Some(copy) = whole_copy(&backup, &claim.volume).filter(|_| !self.nodes[to].is_off)
        else {
            return Ok(());
        };
        let (writes, disk) = (&self.snapshots[&copy.snapshot], &mut self.nodes[to].disk);
        let verdict = disk
            .get(&claim.volume)
            .map(|Directory { record, .. }| match self.planted {
                Some(Planted::AnyDirectoryIsTheVolume) => Verdict::Current,
                _ if to == claim.node => Verdict::at_home(record.as_ref(), &copy.lineage),
                _ => Verdict::elsewhere(record.as_ref(), &copy.lineage, claim.last_restore),
            });
        let has_all = disk
            .get(&claim.volume)
            .is_some_and(|found| found.writes.is_superset(writes));
        match verdict {
            Some(Verdict::Current) if !has_all => {
                return Err("a restore has left an outdated copy in use".to_owned());
            }
            Some(Verdict::Behind) if has_all => {
                return Err("a restore has called a current copy outdated".to_owned());
            }
            Some(Verdict::Current | Verdict::Behind | Verdict::Doubtful) => {}
            Some(Verdict::Leftover) | None => {
                let lineage = copy.lineage.branch(self.random.random());
                claim.last_restore = Some(lineage.id());
                disk.insert(
                    claim.volume.clone(),
                    Directory {
                        writes: writes.clone(),
                        record: Some(lineage),
                    },
                );
            }
        }
        claim.node = to;
        Ok(())
    }

    fn copy(&mut self, Claim { volume, node, .. }: &Claim) -> Option<SavedCopy> {
        let snapshot = self.new_name();
        let directory = Some(&mut self.nodes[*node])
            .filter(|node| !node.is_off)?
            .disk
            .get_mut(volume)?;
        let earlier = Vec::from_iter(
            self.shelf
                .iter()
                .filter_map(|backup| Some(copy_in(backup, volume)?.lineage.clone())),
        );
        let lineage = Lineage::of_next_backup(
            directory.record.as_ref(),
            &earlier,
            false,
            self.random.random(),
        );
        directory.record = Some(lineage.clone());
        directory.writes.insert(self.random.random());
        self.snapshots
            .insert(snapshot.clone(), directory.writes.clone());
        Some(SavedCopy {
            snapshot,
            lineage,
            is_whole: self.random.random_bool(0.85),
            bytes: 0,
        })
    }

    fn back_up(&mut self) -> Result<(), String> {
        let mut volumes = Vec::new();
        for claim in &self.claims.clone() {
            volumes.push(Volume {
                name: claim.volume.clone(),
                claim: claim.name.clone(),
                copy: self.copy(claim),
            });
        }
        let is_whole = volumes
            .iter()
            .all(|volume| volume.copy.as_ref().is_some_and(|copy| copy.is_whole));
        let (number, extent) = (
            self.objects.len() as u32,
            if is_whole {
                Extent::Volumes
            } else {
                Extent::Partial
            },
        );
        let name = Name {
            number,
            time: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(6 * i64::from(number)),
            extent,
        };
        let mut summary = Summary {
            cluster: self.cluster.clone(),
            store: self.store,
            volumes,
            ..Summary::default()
        };
        summary.last_copies = Some(last_snapshots(&self.shelf, &summary));
        self.objects.push(self.claims.clone());
        self.shelf.push(Backup {
            file: name.file("keelson_a_"),
            name,
            summary,
        });
        self.prune()
    }

    fn prune(&mut self) -> Result<(), String> {
        let mut seen = self.shelf.clone();
        for Backup { summary, .. } in &mut seen {
            match self.planted {
                Some(Planted::FilesAreRanked) => summary.volumes.clear(),
                Some(Planted::AllFilesAreOwn) => summary.cluster.clone_from(&self.cluster),
                Some(Planted::AnyLaterCopyContinues) => {
                    summary.last_copies = None;
                    summary
                        .volumes
                        .iter_mut()
                        .flat_map(|it| &mut it.copy)
                        .for_each(|copy| copy.lineage = Lineage::new(1));
                }
                _ => {}
            }
        }
        let expired = plan(
            &seen,
            &self.cluster,
            self.keep,
            Periods {
                days: self.keep - 1,
                ..Periods::default()
            },
        )
        .expired;
        let gone = Vec::from_iter(
            self.shelf
                .extract_if(.., |backup| expired.contains(&backup.file)),
        );
        if gone
            .iter()
            .any(|backup| backup.summary.cluster != self.cluster)
        {
            return Err("a backup of another cluster is deleted".to_owned());
        }
        let content = |backups: &[Backup]| {
            let copies = backups
                .iter()
                .flat_map(|backup| &backup.summary.volumes)
                .flat_map(|volume| &volume.copy);
            Vec::from_iter(
                copies
                    .filter(|copy| copy.is_whole)
                    .map(|copy| &self.snapshots[&copy.snapshot]),
            )
        };
        let remaining = Vec::from_iter(content(&self.shelf).into_iter().chain(&self.given_up));
        match content(&gone)
            .iter()
            .all(|writes| remaining.iter().any(|other| other.is_superset(writes)))
        {
            true => Ok(()),
            false => Err("the newest whole copy is deleted".to_owned()),
        }
    }
}

fn copy_in<'a>(backup: &'a Backup, volume: &str) -> Option<&'a SavedCopy> {
    backup
        .summary
        .volumes
        .iter()
        .find(|it| it.name == volume)?
        .copy
        .as_ref()
}

fn whole_copy<'a>(backup: &'a Backup, volume: &str) -> Option<&'a SavedCopy> {
    copy_in(backup, volume).filter(|copy| copy.is_whole)
}

#[test]
fn a_thousand_histories_lose_no_newest_copy() {
    assert_eq!((0..1000).try_for_each(|seed| play(seed, None)), Ok(()));
}

#[test]
fn deciding_by_names_is_found() {
    for (planted, expected) in [
        (Planted::AnyDirectoryIsTheVolume, "an outdated copy"),
        (Planted::FilesAreRanked, "the newest whole copy"),
        (Planted::AllFilesAreOwn, "another cluster"),
        (Planted::AnyLaterCopyContinues, "the newest whole copy"),
    ] {
        let found = (0..1000)
            .try_for_each(|seed| play(seed, Some(planted)))
            .unwrap_err();
        assert!(found.contains(expected), "{planted:?}: {found}");
    }
}
