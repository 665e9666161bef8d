//! The files against a model, under seeded random changes, crashes and damage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use apiserver_storage::author::Author;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

type State = BTreeMap<Vec<u8>, (i64, Vec<u8>)>;

/// A store whose clock reads its revision.
struct Model {
    /// The expected state at each revision.
    states: Vec<State>,
    changes: Vec<(Record, Vec<u8>)>,
}

impl Model {
    fn random(random: &mut StdRng, revisions: i64) -> Model {
        Model::of_namespaces(random, revisions, &[("", 0)])
    }

    /// Each namespace with the number of random bytes in its values.
    fn of_namespaces(random: &mut StdRng, revisions: i64, namespaces: &[(&str, usize)]) -> Model {
        let mut model = Model {
            states: vec![State::new()],
            changes: Vec::new(),
        };
        for revision in 1..=revisions {
            let (namespace, noise) = namespaces[revision as usize % namespaces.len()];
            let (mut state, key) = (
                model.states[revision as usize - 1].clone(),
                format!("{namespace}/{}", random.random_range(0..8)),
            );
            let (action, value) = match state.remove(key.as_bytes()) {
                Some(_) if random.random_bool(0.3) => (Action::Deleted, Vec::new()),
                old => {
                    let value = format!("value-{revision}")
                        .bytes()
                        .chain((0..noise).map(|_| random.random()))
                        .collect();
                    (
                        if old.is_some() {
                            Action::Updated
                        } else {
                            Action::Created
                        },
                        value,
                    )
                }
            };
            if action != Action::Deleted {
                state.insert(key.clone().into(), (revision, value.clone()));
            }
            let record = Record {
                key: key.into(),
                revision,
                time: revision,
                action: action.into(),
                ..Record::default()
            };
            model.changes.push((record, value));
            model.states.push(state);
        }
        model
    }

    fn begin(&self, archive: &Archive, revision: i64) {
        let (mut segment, mut draft) = (
            NewSegment::create(&archive.directory, &BTreeSet::new(), &archive.keys()).unwrap(),
            Draft::default(),
        );
        for (key, (revision, value)) in &self.states[revision as usize] {
            draft.push(
                Record {
                    key: key.clone().into(),
                    revision: *revision,
                    ..Record::default()
                },
                value,
            );
        }
        let start = Start {
            store: 1,
            revision,
            time: revision,
            follows: revision,
        };
        segment.end_snapshot(draft, start, &archive.keys()).unwrap();
        archive.begin(segment).unwrap();
    }

    fn record(&self, archive: &Archive, through: i64) {
        for (record, value) in
            &self.changes[archive.position().unwrap().through as usize..through as usize]
        {
            archive.append([(record.clone(), &value[..])], record.revision, record.time);
        }
    }
}

struct BeforeTheSlash;

impl Namespaces for BeforeTheSlash {
    fn of_key<'a>(&'a self, key: &'a [u8]) -> &'a str {
        std::str::from_utf8(key).unwrap().split('/').next().unwrap()
    }
}

fn opened(directory: &Path, bounds: Bounds) -> Archive {
    let archive = Archive::new(directory.to_owned(), bounds, Arc::new(BeforeTheSlash));
    archive.set_keys(Keys::from_bytes(&[7; 32]));
    archive.open().unwrap();
    archive
}

fn state(view: &View, when: When) -> Result<State, String> {
    let found = view.moment(when).unwrap()?.state(|_| true).unwrap();
    let found = Window::whole().admit_all(found.into_values().collect());
    let (records, mut state): (Vec<&Readable>, _) = (found.iter().collect(), State::new());
    let add = |index: usize, value: &[u8]| {
        state.insert(
            records[index].record.key.to_vec(),
            (records[index].record.revision, value.to_vec()),
        );
        Ok(())
    };
    view.each_value(&records, add).unwrap();
    Ok(state)
}

const ROOMY: Bounds = Bounds {
    age: 1 << 40,
    bytes: 1 << 30,
};

#[test]
fn every_moment_is_the_models_whatever_crashes_tear_off() {
    for seed in 0..10 {
        let (mut random, directory) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
        let (model, archive) = (
            Model::random(&mut random, 120),
            opened(directory.path(), ROOMY),
        );
        model.begin(&archive, 0);
        let mut synced = archive.summaries()[0].bytes;
        for revision in 1..=120 {
            model.record(&archive, revision);
            match random.random_range(0..20) {
                0..6 => archive.flush().unwrap(),
                6 => {
                    model.begin(&archive, revision);
                    synced = archive.summaries().pop().unwrap().bytes;
                }
                7 | 8 => {
                    let (file, length) = archive
                        .file(archive.summaries().pop().unwrap().start.time)
                        .unwrap();
                    file.set_len(random.random_range(synced..=length)).unwrap();
                    if random.random() {
                        file.set_len(length).unwrap();
                    }
                    archive.open().unwrap();
                }
                _ => {}
            }
        }
        model.record(&archive, 120);
        let view = archive.view(None);
        let steps = view.spans.iter().flat_map(|span| {
            view.steps(span, &Filter::ALL, |it| it.revision % 3 == 0)
                .unwrap()
        });
        let steps = Vec::from_iter(steps);
        assert_eq!(steps.len(), 40, "seed {seed}");
        for Step { before, after } in steps {
            let expected =
                model.states[after.record.revision as usize - 1].get(&after.record.key[..]);
            assert_eq!(
                before.map(|it| it.record.revision),
                expected.map(|it| it.0),
                "seed {seed}"
            );
        }
        for (revision, expected) in (0..).zip(&model.states) {
            assert_eq!(
                state(&view, When::Revision(revision)).as_ref(),
                Ok(expected),
                "seed {seed}, revision {revision}"
            );
            assert_eq!(
                state(&view, When::Time(revision)).as_ref(),
                Ok(expected),
                "seed {seed}, time {revision}"
            );
        }
        let expected = model
            .changes
            .iter()
            .rev()
            .filter(|(record, _)| record.key == "/3")
            .map(|(it, _)| it.revision);
        assert!(
            view.of_key(b"/3", 1000)
                .unwrap()
                .iter()
                .map(|found| found.record.revision)
                .eq(expected),
            "seed {seed}"
        );
    }
}

#[test]
fn a_gap_is_no_moment_and_the_oldest_segments_go_first() {
    let (directory, model) = (
        tempfile::tempdir().unwrap(),
        Model::random(&mut StdRng::seed_from_u64(1), 100),
    );
    let archive = opened(directory.path(), Bounds { age: 50, ..ROOMY });
    for (from, through) in [(0, 30), (30, 40), (80, 100)] {
        model.begin(&archive, from);
        model.record(&archive, through);
    }
    let at = |time| state(&archive.view(None), When::Time(time));
    assert!(at(41).unwrap_err().contains("has a gap") && at(101).unwrap_err().contains("ends at"));
    assert_eq!(
        (at(40), at(80)),
        (Ok(model.states[40].clone()), Ok(model.states[80].clone()))
    );
    archive.trim(85, 0).unwrap();
    assert!(at(29).unwrap_err().contains("begins at") && at(35).is_ok());
    archive.trim(85, ROOMY.bytes).unwrap();
    assert!(
        at(35).is_err() && at(90).is_ok(),
        "the newest segment stays"
    );
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn floods_of_ten_times_the_space_shorten_only_their_own_history() {
    let bounds = Bounds {
        bytes: 300_000,
        ..ROOMY
    };
    let namespaces = [
        ("", 0),
        ("quiet", 0),
        ("flood", 10_000),
        ("other-flood", 3000),
    ];
    for seed in 0..3 {
        let (mut random, directory) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
        let (model, archive) = (
            Model::of_namespaces(&mut random, 1200, &namespaces),
            opened(directory.path(), bounds),
        );
        model.begin(&archive, 0);
        for revision in (8..=1200).step_by(8) {
            model.record(&archive, revision);
            archive.flush().unwrap();
            if archive.is_due(revision, bounds.bytes) {
                model.begin(&archive, revision);
            }
            archive.trim(revision, 0).unwrap();
            assert!(
                archive.bytes() <= bounds.bytes,
                "seed {seed}, revision {revision}"
            );
        }
        archive.close().unwrap();
        let view = opened(directory.path(), bounds).view(None);
        assert_eq!(
            view.shortened(),
            BTreeSet::from(["flood", "other-flood"]),
            "seed {seed}"
        );
        assert!(
            view.spans.len() < 10,
            "what is left of the segments is joined"
        );
        for revision in (0..=1200).step_by(7).chain([1200]) {
            let moment = view.moment(When::Revision(revision)).unwrap().unwrap();
            let mut expected = model.states[revision as usize].clone();
            expected.retain(|key, _| !moment.left_out().contains(BeforeTheSlash.of_key(key)));
            assert!(
                state(&view, When::Time(revision)) == Ok(expected),
                "seed {seed}, revision {revision}"
            );
        }
        let of_flood = view.of_namespace("flood");
        assert!(
            state(&of_flood, When::Revision(600))
                .unwrap_err()
                .contains("begins at")
        );
        assert!(state(&of_flood, When::Revision(1200)) == Ok(model.states[1200].clone()));
        let expected = model
            .changes
            .iter()
            .rev()
            .filter(|(it, _)| it.key == "quiet/3")
            .map(|(it, _)| it.revision);
        let found = view.of_namespace("quiet").of_key(b"quiet/3", 1000).unwrap();
        assert!(
            found.iter().map(|found| found.record.revision).eq(expected),
            "seed {seed}"
        );
    }
}

#[test]
fn erased_values_are_gone_from_the_file_and_recording_goes_on() {
    let (directory, model) = (
        tempfile::tempdir().unwrap(),
        Model::random(&mut StdRng::seed_from_u64(2), 60),
    );
    let archive = opened(directory.path(), ROOMY);
    model.begin(&archive, 20);
    model.record(&archive, 40);
    archive.erase(|_, record| record.key == "/3").unwrap();
    model.record(&archive, 60);
    archive.close().unwrap();
    let view = opened(directory.path(), ROOMY).view(None);
    for (revision, mut expected) in model.states.iter().cloned().enumerate().skip(20) {
        expected.retain(|key, (revision, _)| key != b"/3" || *revision > 40);
        assert_eq!(state(&view, When::Revision(revision as i64)), Ok(expected));
    }
}

#[test]
fn damage_is_skipped_and_never_gives_a_wrong_state() {
    let (mut random, directory) = (StdRng::seed_from_u64(3), tempfile::tempdir().unwrap());
    let (model, archive) = (
        Model::random(&mut random, 40),
        opened(directory.path(), ROOMY),
    );
    for begins in [10, 25] {
        model.begin(&archive, begins);
        for revision in [begins + 7, begins + 15] {
            model.record(&archive, revision);
            archive.flush().unwrap();
        }
    }
    let mut paths: Vec<_> = std::fs::read_dir(directory.path())
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    paths.sort();
    let files: Vec<Vec<u8>> = paths
        .iter()
        .map(|path| std::fs::read(path).unwrap())
        .collect();
    for (file, index) in
        (0..2).flat_map(|file| (0..files[file].len()).map(move |index| (file, index)))
    {
        let mut damaged = files.clone();
        match index % 8 {
            0 => damaged[file].truncate(index),
            1 => damaged[file]
                .iter_mut()
                .skip(index)
                .take(40)
                .for_each(|byte| *byte = 0),
            _ => damaged[file][index] ^= 1 << random.random_range(0..8),
        }
        paths
            .iter()
            .zip(damaged)
            .for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
        archive.suspect_damage();
        archive.open().unwrap();
        let view = archive.view(None);
        for revision in [10, 14, 17, 21, 25, 28, 32, 36, 40] {
            let is_in_the_other = if file == 0 {
                revision >= 25
            } else {
                revision <= 25
            };
            for when in [When::Revision(revision), When::Time(revision)] {
                match state(&view, when) {
                    Ok(state) => assert_eq!(
                        state, model.states[revision as usize],
                        "file {file}, byte {index}"
                    ),
                    Err(why) => assert!(!is_in_the_other, "file {file}, byte {index}: {why}"),
                }
            }
        }
    }
}

#[test]
fn damage_under_a_running_server_is_told_from_other_errors() {
    let (directory, model) = (
        tempfile::tempdir().unwrap(),
        Model::random(&mut StdRng::seed_from_u64(4), 20),
    );
    let archive = opened(directory.path(), ROOMY);
    model.begin(&archive, 10);
    let (file, length) = archive.file(10).unwrap();
    file.set_len(length / 2).unwrap();
    assert!(
        archive
            .view(None)
            .of_key(b"/3", 10)
            .is_err_and(|error| Damaged::is_in(&error))
    );
}

/// Each segment is a store's ID, the revision and the records of its snapshot, and its changes. A
/// negative revision is a deletion.
type Life<'a> = &'a [(
    u64,
    i64,
    &'a [(&'static str, i64)],
    &'a [(&'static str, i64)],
)];

/// A snapshot entry that stands for a namespace that was left out because it was too large.
const LEFT_OUT: (&str, i64) = ("ours", 0);

/// The revisions of the key `secret` that somebody sees whose rights depend on the key `grant`.
fn seen_in(life: Life<'_>) -> Vec<i64> {
    let directory = tempfile::tempdir().unwrap();
    let archive = opened(directory.path(), ROOMY);
    let record = |&(key, revision): &(&'static str, i64)| {
        let action = if revision < 0 {
            Action::Deleted
        } else {
            Action::Updated
        };
        Record {
            key: key.into(),
            revision: revision.abs(),
            action: action.into(),
            ..Record::default()
        }
    };
    for (time, &(store, revision, snapshot, changes)) in (1..).zip(life) {
        let left_out = snapshot
            .iter()
            .filter(|it| **it == LEFT_OUT)
            .map(|it| it.0.to_owned())
            .collect();
        let (mut segment, mut draft) = (
            NewSegment::create(&archive.directory, &left_out, &archive.keys()).unwrap(),
            Draft::default(),
        );
        snapshot
            .iter()
            .for_each(|it| draft.push(record(it), b"value"));
        segment
            .end_snapshot(
                draft,
                Start {
                    store,
                    revision,
                    time,
                    follows: revision,
                },
                &archive.keys(),
            )
            .unwrap();
        archive.begin(segment).unwrap();
        for change in changes {
            archive.append([(record(change), &b"value"[..])], change.1.abs(), time);
        }
    }
    let view = archive.view(None);
    let window = Window::of(&view, 2, &[LEFT_OUT.0], |key| key == b"grant").unwrap();
    window
        .admit_all(view.of_key(b"secret", 100).unwrap())
        .iter()
        .rev()
        .map(|found| found.record.revision)
        .collect()
}

#[test]
fn a_window_ends_where_rights_changed_that_a_restore_has_brought_back() {
    let first = (
        1,
        0,
        &[][..],
        &[("secret", 1), ("grant", 2), ("secret", 3), ("secret", 4)][..],
    );
    let backup = &[("grant", 2), ("secret", 3)][..];
    let restored = (2, 100, backup, &[("secret", 101)][..]);
    let revoked = (
        1,
        4,
        &[("grant", 2), ("secret", 4)][..],
        &[("grant", -5), ("grant", 6), ("secret", 7)][..],
    );
    let later = (
        1,
        7,
        &[("grant", 6), ("secret", 7)][..],
        &[("secret", 8)][..],
    );
    assert_eq!(
        seen_in(&[first, revoked, later]),
        [3, 4, 7, 8],
        "without a restore"
    );
    assert_eq!(
        seen_in(&[first, restored]),
        [3, 4, 3, 101],
        "the rights never changed"
    );
    assert_eq!(seen_in(&[first, revoked, later, restored]), [3, 4, 3, 101]);
    assert_eq!(
        seen_in(&[first, later, restored]),
        [3, 4, 3, 101],
        "they changed in a gap"
    );
    assert!(
        seen_in(&[first, revoked, later, (2, 100, &[LEFT_OUT], &[])]).is_empty(),
        "the restored rights are unknown"
    );
    let changed = (2, 100, backup, &[("grant", 101)][..]);
    let again = (3, 200, &[("grant", 101), ("secret", 3)][..], &[][..]);
    assert_eq!(
        seen_in(&[first, revoked, changed, again]),
        [3, 4, 3],
        "a second restore, of a later backup"
    );
    let forward = (3, 200, &[("grant", 6), ("secret", 7)][..], &[][..]);
    assert!(
        !seen_in(&[first, revoked, restored, forward]).contains(&101),
        "the later tenant is back"
    );
}

#[test]
fn a_filter_finds_its_changes_without_reading_other_blocks() {
    let (directory, mut model) = (
        tempfile::tempdir().unwrap(),
        Model::random(&mut StdRng::seed_from_u64(0), 30),
    );
    for (record, _) in &mut model.changes {
        let user = if [4, 25].contains(&record.revision) {
            "jane"
        } else {
            "system:kube-scheduler"
        };
        record.author = Author {
            user: user.into(),
            ..Author::default()
        }
        .encode_to_vec()
        .into();
        // A step of another action reads the blocks before it for the key's earlier state.
        record.set_action(Action::Created);
    }
    // One writer's clock is ahead.
    model.changes[2].0.time = 22;
    let archive = opened(directory.path(), ROOMY);
    model.begin(&archive, 0);
    for through in [10, 20, 30] {
        model.record(&archive, through);
        archive.flush().unwrap();
    }
    archive.open().unwrap();
    let mut view = archive.view(None);
    let found = |view: &View, times, is_deliberate_only| {
        let steps = view.steps(
            &view.spans[0],
            &Filter {
                times,
                is_deliberate_only,
            },
            |_| true,
        );
        steps
            .map(|steps| Vec::from_iter(steps.iter().map(|step| step.after.record.revision)))
            .ok()
    };
    // The block in the middle becomes unreadable.
    Arc::make_mut(&mut view.segments[0]).blocks[2]
        .head
        .index_sum ^= 1;
    assert_eq!(found(&view, 0..=99, true), Some(vec![4, 25]));
    assert_eq!(found(&view, 9..=10, false), Some(vec![9, 10]));
    assert_eq!(found(&view, 21..=22, false), Some(vec![3, 21, 22]));
    assert_eq!(
        [found(&view, 10..=11, false), found(&view, 20..=21, false)],
        [None, None]
    );

    // An earlier release wrote heads that rule nothing out.
    let mut view = archive.view(None);
    for block in &mut Arc::make_mut(&mut view.segments[0]).blocks {
        (block.head.latest, block.head.is_routine) = Default::default();
    }
    assert_eq!(found(&view, 4..=25, true), Some(vec![4, 25]));
}
