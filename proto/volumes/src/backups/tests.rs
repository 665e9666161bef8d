//! Histories of backups, and the states that they lead to.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::backups::{Failure, Ledger, Place, Report, Saved, State};
use crate::standby::{PAIR, REPORT};
use crate::storage::backups::{BACKUP, LAST_BACKUP, READ_BACK};

fn hour(hour: i64) -> Timestamp {
    Timestamp::from_second(hour * 3600).unwrap()
}

fn claim() -> Value {
    json!({ "metadata": { "uid": "claim" } })
}

fn volume(annotations: Value) -> Value {
    let metadata = json!({ "name": "v", "uid": "v", "labels": { "keelson.dev/node": "a" }, "annotations": annotations });
    json!({ "metadata": metadata, "spec": { "claimRef": { "uid": "claim" } } })
}

fn place(location: &str) -> Place {
    Place {
        location: location.to_owned(),
        server: None,
    }
}

fn manual(location: &str, taken: i64) -> Saved {
    Saved {
        place: Some(place(location)),
        snapshot: taken.to_string(),
        taken: hour(taken),
        ..Saved::default()
    }
}

fn scheduled(location: &str, taken: i64) -> Saved {
    Saved {
        is_scheduled: true,
        ..verified(manual(location, taken))
    }
}

fn verified(saved: Saved) -> Saved {
    Saved {
        read_back: Some(hour(9)),
        ..saved
    }
}

fn damaged(saved: Saved) -> Saved {
    Saved {
        damage: Some("a pack".to_owned()),
        ..saved
    }
}

fn ledger_with(backups: impl IntoIterator<Item = Saved>) -> Ledger {
    let mut ledger = Ledger::of(&volume(json!({})));
    backups
        .into_iter()
        .for_each(|saved| ledger.add_backup(saved));
    ledger
}

fn report(volume: &Value) -> Report {
    Report::of(&claim(), Some(volume), None, hour(10))
}

fn state(ledger: &Ledger) -> State {
    report(&volume(ledger.annotations())).state
}

#[test]
fn only_a_verification_of_the_last_backup_counts() {
    let mut ledger = ledger_with([verified(manual("/x", 1)), manual("/x", 2)]);
    ledger.add_verification(verified(manual("/x", 1)));
    ledger.add_verification(verified(manual("/y", 1)));
    assert_eq!(state(&ledger), State::Saved);
    ledger.add_verification(verified(manual("/x", 2)));
    assert_eq!(state(&ledger), State::Verified);
    ledger.add_verification(damaged(manual("/x", 1)));
    assert_eq!(
        state(&ledger),
        State::Saved,
        "the two backups share a repository"
    );
    ledger.add_verification(damaged(manual("/x", 2)));
    assert_eq!(state(&ledger), State::Damaged);
    ledger.add_backup(manual("/y", 0));
    assert_eq!(
        state(&ledger),
        State::Saved,
        "a clock that went back changes nothing"
    );
}

#[test]
fn a_single_backup_may_be_moved_and_a_scheduled_one_is_missed() {
    let gone = Some("its file".to_owned());
    let mut ledger = ledger_with([manual("/x", 1)]);
    ledger.saved[0].missing = gone.clone();
    assert!(
        state(&ledger) == State::Missing && !report(&volume(ledger.annotations())).needs_repair()
    );
    ledger.add_verification(verified(manual("/y", 1)));
    assert_eq!(state(&ledger), State::Verified);

    let mut ledger = ledger_with(
        [scheduled("/s", 1)]
            .into_iter()
            .chain((2..9).map(|it| manual(&format!("/{it}"), it))),
    );
    ledger.saved[0].missing = gone.clone();
    assert_eq!((ledger.saved.len(), state(&ledger)), (4, State::Saved));
    ledger.saved[3].missing = gone;
    assert!(
        state(&ledger) == State::Missing && report(&volume(ledger.annotations())).needs_repair()
    );
}

#[test]
fn a_failure_shows_until_the_next_backup_and_tells_a_tenant_no_detail() {
    let mut ledger = ledger_with([scheduled("/s", 1)]);
    ledger.failure = Some(Failure {
        place: place("/s"),
        is_scheduled: true,
        time: hour(2),
        error: "rival".to_owned(),
    });
    let failed = report(&volume(ledger.annotations()));
    assert!(failed.needs_repair() && failed.to_string().contains("rival"));
    assert!(!json!(failed.redacted()).to_string().contains("rival"));
    ledger.add_backup(scheduled("/s", 3));
    assert_eq!(state(&ledger), State::Verified);
}

#[test]
fn a_copy_has_to_be_recent_and_on_another_disk() {
    let beside = || Saved {
        same_disk_nodes: vec!["a".to_owned()],
        ..manual("/x", 2)
    };
    assert_eq!(state(&ledger_with([])), State::Never);
    assert_eq!(state(&ledger_with([manual("/y", -40)])), State::Old);
    assert_eq!(
        state(&ledger_with([manual("/y", -40), beside()])),
        State::SameDisk
    );
    assert_eq!(
        state(&ledger_with([manual("/y", 1), beside()])),
        State::Saved
    );
    for (ledger, expected) in [
        (ledger_with([]), State::StandbyOnly),
        (ledger_with([beside()]), State::Saved),
    ] {
        let mut annotations = ledger.annotations();
        annotations
            .as_object_mut()
            .unwrap()
            .retain(|_, value| !value.is_null());
        annotations[PAIR] = r#"{"id":"1","node":"b","members":["v"]}"#.into();
        annotations[REPORT] = r#"{"freshness":"current"}"#.into();
        assert_eq!(report(&volume(annotations)).state, expected);
    }
}

#[test]
fn a_backup_of_an_earlier_release_is_unchecked_until_it_is_verified() {
    let mut annotations = ledger_with([scheduled("/s", 1)]).annotations();
    (annotations[LAST_BACKUP], annotations[READ_BACK]) = (json!(hour(5)), json!(hour(4)));
    let volume = volume(annotations);
    let Report {
        state: found,
        taken,
        read_back,
        ..
    } = report(&volume);
    assert_eq!(
        (found, taken, read_back),
        (State::Unchecked, Some(hour(5)), None)
    );
    let mut ledger = Ledger::of(&volume);
    ledger.add_verification(verified(manual("/x", 5)));
    assert_eq!(state(&ledger), State::Verified);
}

#[test]
fn the_ledger_of_another_volume_or_claim_does_not_count() {
    let mut annotations = ledger_with([scheduled("/s", 1)]).annotations();
    let rival = json!({ "metadata": { "uid": "rival", "annotations": annotations } });
    assert_eq!(
        Report::of(&rival, Some(&volume(annotations.clone())), None, hour(2)).state,
        State::NoData
    );
    annotations[LAST_BACKUP] = Value::Null;
    let mut restored = volume(annotations);
    restored["metadata"]["uid"] = "restored".into();
    assert_eq!(report(&restored).state, State::Never);
    let namespace = json!({ "metadata": { "labels": { BACKUP: "false" } } });
    assert_eq!(
        Report::of(&claim(), Some(&restored), Some(&namespace), hour(2)).state,
        State::OptedOut
    );
}
