//! When each claim of an object was made: an annotation that only the API server writes.
//!
//! It is a JSON object from the names of claims to times. Claims that it does not name were made at
//! the time under `latest`, so most objects have only that. The claims of an object without the
//! annotation are as old as the object.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

use crate::names::{Claims, Kind};

pub const ANNOTATION: &str = "keelson.dev/claimed-at";
const LATEST: &str = "latest";
/// The earliest claims are named first. One that does not fit counts as the latest, which takes
/// nothing from anybody else.
const MAX_RECORD_BYTES: usize = 32 << 10;
/// What an entry takes beside the name of its claim.
const ENTRY_BYTES: usize = 33;

/// When a claim was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Since {
    microseconds: i64,
    is_recorded: bool,
}

impl Since {
    /// False for a claim from before claims were recorded.
    pub fn is_recorded(self) -> bool {
        self.is_recorded
    }

    /// To compare it with the time of an object's creation, which has no fraction.
    pub fn in_seconds(self) -> Since {
        Since {
            microseconds: self.microseconds - self.microseconds.rem_euclid(1_000_000),
            is_recorded: false,
        }
    }

    /// Combines two times for a claim that needs both parts, such as an address and a port. The
    /// later time counts.
    pub fn and(self, other: Since) -> Since {
        Since {
            microseconds: self.microseconds.max(other.microseconds),
            is_recorded: self.is_recorded || other.is_recorded,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Record {
    created: i64,
    latest: i64,
    earlier: BTreeMap<String, i64>,
}

fn microseconds(time: &str) -> Option<i64> {
    time.parse().ok().map(Timestamp::as_microsecond)
}

fn annotation(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][ANNOTATION].as_str()
}

impl Record {
    pub fn of(meta: &ObjectMeta) -> Record {
        let created = meta
            .creation_timestamp
            .as_ref()
            .map_or(0, |time| time.0.as_microsecond());
        Record::read(
            created,
            meta.annotations
                .as_ref()
                .and_then(|all| all.get(ANNOTATION))
                .map(String::as_str),
        )
    }

    fn of_json(object: &Value) -> Record {
        let created = object["metadata"]["creationTimestamp"]
            .as_str()
            .and_then(microseconds);
        Record::read(created.unwrap_or_default(), annotation(object))
    }

    fn read(created: i64, text: Option<&str>) -> Record {
        let written: BTreeMap<String, String> = text
            .and_then(|it| serde_json::from_str(it).ok())
            .unwrap_or_default();
        // Earlier releases let anybody write the annotation. Nothing in it is better than having
        // none.
        let times = written
            .into_iter()
            .filter_map(|(name, time)| Some((name, microseconds(&time)?.max(created))));
        let mut earlier: BTreeMap<String, i64> = times.collect();
        Record {
            created,
            latest: earlier.remove(LATEST).unwrap_or(created),
            earlier,
        }
    }

    pub fn since(&self, claim: &str) -> Since {
        let microseconds = self.earlier.get(claim).copied().unwrap_or(self.latest);
        Since {
            microseconds,
            is_recorded: microseconds != self.created,
        }
    }
}

fn set(object: &mut Value, record: Option<&str>) {
    if annotation(object) == record {
        return;
    }
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    let annotations = metadata.entry("annotations").or_insert(Value::Null);
    match (record, annotations.as_object_mut()) {
        (Some(record), Some(all)) => drop(all.insert(ANNOTATION.to_owned(), record.into())),
        (Some(record), None) => *annotations = serde_json::json!({ ANNOTATION: record }),
        (None, Some(all)) if all.len() > 1 => all.retain(|name, _| name != ANNOTATION),
        (None, _) => metadata.retain(|field, _| field != "annotations"),
    }
}

/// Undoes what a client or a webhook has done to the record of a stored object.
pub fn keep(object: &mut Value, old: &Value) {
    if Kind::of(old).is_some() {
        set(object, annotation(old));
    }
}

/// Dates the claims of an object that is about to be stored: those that `old` did not make are made
/// `now`.
pub fn stamp(object: &mut Value, old: Option<&Value>, now: Timestamp) {
    let Some(kind) = Kind::of(object) else { return };
    let (claims, before) = (
        Claims::of(kind, object),
        old.map(|old| (Claims::of(kind, old), old)),
    );
    if let Some((_, old)) = before.as_ref().filter(|(before, _)| *before == claims) {
        return set(object, annotation(old));
    }
    let kept = before.filter(|(before, _)| before.scope == claims.scope);
    let (known, record) = match kept {
        Some((before, old)) => (before.names, Record::of_json(old)),
        None => (
            BTreeSet::new(),
            Record {
                created: Record::of_json(object).created,
                ..Record::default()
            },
        ),
    };
    // The time of creation itself stands for "not recorded".
    let now = now.as_microsecond().max(record.created + 1);
    let date = |name: &String| {
        if known.contains(name) {
            record.since(name).microseconds
        } else {
            now
        }
    };
    let text = write(
        claims
            .names
            .iter()
            .map(|name| (date(name), name.as_str()))
            .collect(),
    );
    set(object, text.as_deref());
}

/// None if there are no claims.
fn write(dated: BTreeSet<(i64, &str)>) -> Option<String> {
    let (latest, mut size) = (dated.last()?.0, 0);
    let earlier = dated.into_iter().take_while(|(time, name)| {
        size += name.len() + ENTRY_BYTES;
        *time < latest && size <= MAX_RECORD_BYTES
    });
    let entries = [(latest, LATEST)]
        .into_iter()
        .chain(earlier)
        .map(|(time, name)| {
            (
                name.to_owned(),
                format!(
                    "{:.6}",
                    Timestamp::from_microsecond(time).unwrap_or(Timestamp::MAX)
                ),
            )
        });
    Some(entries.collect::<Value>().to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::host;

    fn ingress(class: &str, hosts: &[&str], forged: Option<&str>) -> Value {
        let rules: Vec<Value> = hosts.iter().map(|host| json!({ "host": host })).collect();
        let mut object = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": { "creationTimestamp": "1970-01-01T00:00:10Z" },
            "spec": { "ingressClassName": class, "rules": rules } });
        set(&mut object, forged);
        object
    }

    fn stamped(mut object: Value, old: Option<&Value>, second: i64) -> Value {
        stamp(
            &mut object,
            old,
            Timestamp::from_second(second).expect("a time"),
        );
        object
    }

    /// Returns when the object claimed a host, in seconds, and whether that time is recorded.
    fn date(object: &Value, name: &str) -> (i64, bool) {
        let since = Record::of_json(object).since(&host(name));
        (since.microseconds / 1_000_000, since.is_recorded)
    }

    const FORGED: Option<&str> =
        Some(r#"{"latest":"1970-01-01T00:00:01Z","host b":"1970-01-01T00:00:01Z"}"#);

    #[test]
    fn a_claim_keeps_its_date_for_as_long_as_it_is_made_without_a_break() {
        let first = stamped(ingress("ours", &["a"], FORGED), None, 10);
        assert_eq!(
            annotation(&first),
            Some(r#"{"latest":"1970-01-01T00:00:10.000001Z"}"#)
        );
        let second = stamped(ingress("ours", &["b", "a"], FORGED), Some(&first), 20);
        assert_eq!(
            [date(&second, "a"), date(&second, "b")],
            [(10, true), (20, true)]
        );
        assert_eq!(
            annotation(&stamped(
                ingress("ours", &["a", "b"], None),
                Some(&second),
                30
            )),
            annotation(&second)
        );
        let without = stamped(ingress("ours", &["b"], None), Some(&second), 30);
        let again = stamped(ingress("ours", &["a", "b"], None), Some(&without), 40);
        assert_eq!(
            [date(&again, "a"), date(&again, "b")],
            [(40, true), (20, true)]
        );
        assert_eq!(
            date(
                &stamped(ingress("other", &["a", "b"], None), Some(&again), 50),
                "b"
            ),
            (50, true)
        );
        assert_eq!(
            stamped(ingress("ours", &[], FORGED), Some(&again), 50),
            ingress("ours", &[], None)
        );
    }

    #[test]
    fn what_was_written_under_an_earlier_release_is_worth_no_more_than_no_record() {
        for planted in [None, FORGED, Some("{"), Some(r#"{"latest":"soon"}"#)] {
            let old = ingress("ours", &["a"], planted);
            assert_eq!(
                stamped(old.clone(), Some(&old), 20),
                old,
                "nothing is written for an unchanged object"
            );
            let edited = stamped(ingress("ours", &["a", "b"], planted), Some(&old), 20);
            assert_eq!(
                [date(&old, "a"), date(&edited, "a"), date(&edited, "b")],
                [(10, false), (10, false), (20, true)]
            );
        }
    }

    #[test]
    fn a_record_is_bounded_and_errs_only_against_its_own_object() {
        let hosts: Vec<String> = (0..10_000)
            .map(|number| format!("{number:05}.example"))
            .collect();
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        let first = stamped(ingress("ours", &hosts[1..], None), None, 20);
        let second = stamped(ingress("ours", &hosts, None), Some(&first), 30);
        assert!(annotation(&second).is_some_and(|text| text.len() <= MAX_RECORD_BYTES + 100));
        assert_eq!(
            [0, 1, 9999].map(|index| date(&second, hosts[index]).0),
            [30, 20, 30]
        );
    }
}
