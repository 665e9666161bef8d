//! Event (events.k8s.io/v1): the events of the core group under newer names, and with stricter
//! rules for new ones.

use apiserver_registry::{Context, Kind, Strategy, Translation};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::event;

/// Own names, with those of the core group.
const NAMES: &[(&str, &str)] = &[
    ("regarding", "involvedObject"),
    ("note", "message"),
    ("reportingController", "reportingComponent"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
];

const TRANSLATION: Translation = Translation {
    stored: ("", "v1"),
    from_stored: |event| renamed(event, |own, stored| (stored, own)),
    to_stored: |event| renamed(event, |own, stored| (own, stored)),
    fields: &[
        ("regarding.kind", "involvedObject.kind"),
        ("regarding.namespace", "involvedObject.namespace"),
        ("regarding.name", "involvedObject.name"),
        ("regarding.uid", "involvedObject.uid"),
        ("regarding.apiVersion", "involvedObject.apiVersion"),
        (
            "regarding.resourceVersion",
            "involvedObject.resourceVersion",
        ),
        ("regarding.fieldPath", "involvedObject.fieldPath"),
        ("reportingController", "reportingComponent"),
    ],
};

pub fn kind() -> Kind {
    Kind::new("events.k8s.io", "v1", "Event", "events")
        .short_names(&["ev"])
        .columns(event::columns())
        .strategy(EventStrategy)
        .translation(TRANSLATION)
}

type Pair = (&'static str, &'static str);

fn renamed(mut event: Value, from_and_to: fn(&'static str, &'static str) -> Pair) -> Value {
    for (own, stored) in NAMES {
        let (from, to) = from_and_to(own, stored);
        if let Some(value) = event.remove_field(from) {
            event.put(to, value);
        }
    }
    event
}

struct EventStrategy;

/// What an event may not change once it is there.
const FIXED: &[&str] = &[
    "regarding",
    "reason",
    "note",
    "deprecatedSource",
    "deprecatedFirstTimestamp",
    "deprecatedLastTimestamp",
    "deprecatedCount",
    "type",
    "eventTime",
    "action",
    "related",
    "reportingController",
    "reportingInstance",
];

impl Strategy for EventStrategy {
    fn validate(&self, _context: &Context<'_>, event: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let name = event.sub("metadata").text("name");
        if !name.is_empty() {
            errors.messages(
                &Path::root("metadata").child("name"),
                name,
                keelson_objects::names::dns1123_subdomain(name),
            );
        }
        validate_series(event, &mut errors);
        if !event.present("eventTime") {
            errors.required(&Path::root("eventTime"), "");
        }
        let kind = event.text("type");
        if !["Normal", "Warning"].contains(&kind) {
            errors.invalid(
                &Path::root("type"),
                "",
                format!("has invalid value: {kind}"),
            );
        }
        let is_set = |field: &&(&str, &str)| match event.sub(field.0) {
            Value::Null => false,
            Value::Object(source) => source.values().any(|value| value != ""),
            value => *value != 0,
        };
        for (_, stored) in NAMES
            .iter()
            .filter(|(own, _)| own.starts_with("deprecated"))
            .filter(is_set)
        {
            errors.invalid(&Path::root(stored), "", "needs to be unset");
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        event: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        if event.sub("series") != old.sub("series") {
            validate_series(event, &mut errors);
        }
        for field in FIXED {
            let stored = NAMES
                .iter()
                .find(|(own, _)| own == field)
                .map_or(*field, |(_, stored)| stored);
            errors.immutable(&Path::root(stored), event.sub(field), old.sub(field));
        }
        errors.into_vec()
    }

    fn allow_create_on_update(&self) -> bool {
        true
    }
}

fn validate_series(event: &Value, errors: &mut Errors) {
    let series = event.sub("series");
    if series.is_null() {
        return;
    }
    if series.int("count").unwrap_or(0) < 2 {
        errors.invalid(&Path::root("series.count"), "", "should be at least 2");
    }
    if !series.present("lastObservedTime") {
        errors.required(&Path::root("series.lastObservedTime"), "");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_names_are_of_one_event() {
        let own = json!({"metadata": {"name": "e"}, "regarding": {"kind": "Pod"}, "note": "n", "deprecatedCount": 3,
            "series": {"count": 2}, "reportingController": "c"});
        let stored = json!({"metadata": {"name": "e"}, "involvedObject": {"kind": "Pod"}, "message": "n", "count": 3,
            "series": {"count": 2}, "reportingComponent": "c"});
        assert_eq!((TRANSLATION.to_stored)(own.clone()), stored);
        assert_eq!((TRANSLATION.from_stored)(stored), own);
    }
}
