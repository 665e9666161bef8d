//! PriorityClass (scheduling.k8s.io/v1): names for priorities.

pub use apiserver_registry::defaults::priority_classes::SYSTEM;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

const SYSTEM_PREFIX: &str = "system-";
const HIGHEST_OF_USERS: i64 = 1_000_000_000;

pub fn kind() -> Kind {
    Kind::new(
        "scheduling.k8s.io",
        "v1",
        "PriorityClass",
        "priorityclasses",
    )
    .cluster_scoped()
    .short_names(&["pc"])
    .columns(vec![
        cells::name_column(),
        Column::new(
            "Value",
            "integer",
            "The priority of its pods.",
            Cell::Read(|class, _| cells::count(class, &["value"])),
        ),
        Column::new(
            "Global-Default",
            "boolean",
            "Whether pods that name no class are of this one.",
            Cell::Read(|class, _| class.flag("globalDefault").unwrap_or(false).into()),
        ),
        cells::age_column(),
        Column::new(
            "PreemptionPolicy",
            "string",
            "Whether its pods may preempt pods of lower priority.",
            Cell::Path(&["preemptionPolicy"]),
        )
        .wide(),
    ])
    .strategy(ClassStrategy)
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    /// It stays the first generation.
    fn prepare_for_create(&self, _context: &Context<'_>, class: &mut Value) {
        keelson_objects::meta::set_generation(class, 1);
    }

    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(class, errors))
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        class: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        if class.int("value").unwrap_or(0) != old.int("value").unwrap_or(0) {
            errors.forbidden(&Path::root("value"), "may not be changed in an update.");
        }
        let policy = |class: &Value| class.sub("preemptionPolicy").clone();
        errors.immutable(
            &Path::root("preemptionPolicy"),
            &policy(class),
            &policy(old),
        );
        errors.into_vec()
    }
}

fn validate(class: &Value, errors: &mut Errors) {
    let metadata = Path::root("metadata");
    let (name, value) = (
        class.sub("metadata").text("name"),
        class.int("value").unwrap_or(0),
    );
    if name.starts_with(SYSTEM_PREFIX) {
        let problem = match SYSTEM.iter().find(|(known, _, _)| *known == name) {
            None => Some(format!("{name} is not a known system priority class")),
            Some((_, expected, _)) if *expected != value => {
                Some(format!("value of {name} PriorityClass must be {expected}"))
            }
            Some(_) if class.flag("globalDefault") == Some(true) => Some(format!(
                "globalDefault of {name} PriorityClass must be false"
            )),
            Some(_) => None,
        };
        if let Some(problem) = problem {
            let detail = format!(
                "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use only. error: {problem}"
            );
            errors.forbidden(&metadata.child("name"), detail);
        }
    } else if value > HIGHEST_OF_USERS {
        let detail =
            format!("maximum allowed value of a user defined priority is {HIGHEST_OF_USERS}");
        errors.forbidden(&Path::root("value"), detail);
    }
    let policy = class.text("preemptionPolicy");
    errors.one_of_in_order(
        &Path::root("preemptionPolicy"),
        policy,
        &["PreemptLowerPriority", "Never"],
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn system_classes_are_fixed() {
        let table = [
            ("gold", 1000, ""),
            ("system-node-critical", 2_000_001_000, ""),
            (
                "system-node-critical",
                5,
                "value of system-node-critical PriorityClass must be 2000001000",
            ),
            (
                "system-mine",
                5,
                "system-mine is not a known system priority class",
            ),
            (
                "gold",
                1_000_000_001,
                "maximum allowed value of a user defined priority is 1000000000",
            ),
        ];
        for (name, value, expected) in table {
            let class =
                json!({"metadata": {"name": name}, "value": value, "preemptionPolicy": "Never"});
            let mut errors = Errors::new();
            validate(&class, &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").ends_with(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }
}
