//! PriorityLevelConfiguration (flowcontrol.apiserver.k8s.io/v1): a share of the server, and its
//! queues.

use apiserver_registry::defaults::flow_control as defaults;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, lists};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::flow_schema::fixed_spec;

/// The fields of `queuing` with their defaults.
const QUEUING: [(&str, i64); 3] = [("queueLengthLimit", 50), ("queues", 64), ("handSize", 8)];

pub fn kind() -> Kind {
    let column = |name, description, read: fn(&Value, i64) -> Value| {
        Column::new(name, "string", description, Cell::Read(read))
    };
    Kind::new(
        "flowcontrol.apiserver.k8s.io",
        "v1",
        "PriorityLevelConfiguration",
        "prioritylevelconfigurations",
    )
    .cluster_scoped()
    .with_generation()
    .columns(vec![
        column("Type", "Whether its requests are limited.", |level, _| {
            level.sub("spec").text("type").into()
        }),
        column(
            "NominalConcurrencyShares",
            "Its share of the server.",
            |level, _| limit(level, "nominalConcurrencyShares"),
        ),
        column("Queues", "How many queues it has.", |level, _| {
            limit(level, "limitResponse/queuing/queues")
        }),
        column(
            "HandSize",
            "How many of them a flow may use.",
            |level, _| limit(level, "limitResponse/queuing/handSize"),
        ),
        column(
            "QueueLengthLimit",
            "How many requests wait in each.",
            |level, _| limit(level, "limitResponse/queuing/queueLengthLimit"),
        ),
        cells::age_column(),
    ])
    .subresource(Subresource::status())
    .strategy(LevelStrategy)
}

fn limit(level: &Value, path: &str) -> Value {
    level
        .pointer(&format!("/spec/limited/{path}"))
        .cloned()
        .unwrap_or_else(|| cells::or_none(""))
}

struct LevelStrategy;

impl Strategy for LevelStrategy {
    fn default(&self, level: &mut Value) {
        for (pointer, shares) in [("/spec/limited", 30), ("/spec/exempt", 0)] {
            if let Some(limits) = level.pointer_mut(pointer) {
                limits.put_if_absent("nominalConcurrencyShares", shares);
                limits.put_if_absent("lendablePercent", 0);
            }
        }
        if let Some(queuing) = level.pointer_mut("/spec/limited/limitResponse/queuing") {
            for (field, default) in QUEUING {
                queuing.put(
                    field,
                    queuing
                        .int(field)
                        .filter(|number| *number != 0)
                        .unwrap_or(default),
                );
            }
        }
    }

    fn prepare_for_create(&self, _context: &Context<'_>, level: &mut Value) {
        level.object("status");
    }

    fn validate(&self, _context: &Context<'_>, level: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (level.sub("spec"), Path::root("spec"), Errors::new());
        let of_type = spec.text("type");
        if (level.sub("metadata").text("name") == "exempt") != (of_type == "Exempt") {
            errors.invalid(
                &path.child("type"),
                of_type,
                "must be 'Exempt' if and only if `name` is 'exempt'",
            );
        }
        let (exempt, limited) = (path.child("exempt"), path.child("limited"));
        if of_type == "Limited" && spec.present("exempt") {
            errors.forbidden(&exempt, "must be nil if the type is Limited");
        }
        match (of_type, spec.get("limited")) {
            ("Exempt", Some(_)) => {
                errors.forbidden(&limited, "must be nil if the type is not Limited")
            }
            ("Exempt", None) => shares(spec.sub("exempt"), &exempt, &mut errors),
            ("Limited", None) => {
                errors.required(&limited, "must not be empty when type is Limited")
            }
            ("Limited", Some(limits)) => {
                shares(limits, &limited, &mut errors);
                response(
                    limits.sub("limitResponse"),
                    &limited.child("limitResponse"),
                    &mut errors,
                );
            }
            _ => errors.not_supported(&path.child("type"), of_type, &["Exempt", "Limited"]),
        }
        fixed_spec(level, &defaults::LEVELS, &mut errors);
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        level: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            lists::keyed(
                level.sub("status"),
                "conditions",
                "type",
                &Path::root("status"),
                errors,
            )
        })
    }
}

fn shares(limits: &Value, path: &Path, errors: &mut Errors) {
    let rules = [
        (
            "nominalConcurrencyShares",
            i64::MAX,
            "must be a non-negative integer",
        ),
        (
            "lendablePercent",
            100,
            "must be between 0 and 100, inclusive",
        ),
        (
            "borrowingLimitPercent",
            i64::MAX,
            "if specified, must be a non-negative integer",
        ),
    ];
    for (field, most, why) in rules {
        if let Some(number) = limits
            .int(field)
            .filter(|number| !(0..=most).contains(number))
        {
            errors.invalid(&path.child(field), number, why);
        }
    }
}

fn response(response: &Value, path: &Path, errors: &mut Errors) {
    let at = path.child("queuing");
    match (response.text("type"), response.get("queuing")) {
        ("Reject", None) => {}
        ("Reject", Some(_)) => errors.forbidden(
            &at,
            "must be nil if limited.limitResponse.type is not Limited",
        ),
        ("Queue", None) => errors.required(
            &at,
            "must not be empty if limited.limitResponse.type is Limited",
        ),
        ("Queue", Some(queuing)) => {
            let number = |field: &str| queuing.int(field).unwrap_or(0);
            for (field, _) in QUEUING.into_iter().filter(|(field, _)| number(field) <= 0) {
                errors.invalid(&at.child(field), number(field), "must be positive");
            }
            if number("handSize") > number("queues") {
                let why = format!("should not be greater than queues ({})", number("queues"));
                errors.invalid(&at.child("handSize"), number("handSize"), why);
            }
        }
        (other, _) => errors.not_supported(&path.child("type"), other, &["Queue", "Reject"]),
    }
}
