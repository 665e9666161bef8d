//! Which names a kind gets. Within a group each name belongs to the definition that had it first.

use std::collections::HashSet;

use apiserver_kinds::custom_resource_definition::approval;

use super::definition::{Condition, Definition, Names};

/// What the status of a definition has to say.
#[derive(Debug, PartialEq)]
pub struct Naming {
    pub accepted: Names,
    /// The conditions that change.
    pub conditions: Vec<Condition>,
}

/// A quick response for most: the kind has all its names and is served by them.
pub fn is_settled(definition: &Definition) -> bool {
    let is_free = approval::of(&definition.spec.group, "").is_none();
    let is_served = definition.is("NamesAccepted") && definition.is("Established");
    is_free && is_served && definition.spec.names == definition.status.accepted_names
}

/// None: its status says it already. `all` are the definitions of all groups, each with the names
/// that it has now.
pub fn plan<'d>(
    definition: &Definition,
    all: impl IntoIterator<Item = (&'d Definition, &'d Names)>,
) -> Option<Naming> {
    let taken = Taken::by_others(definition, all);
    let had = &definition.status.accepted_names;
    let (accepted, conflict) = settle(&definition.spec.names, had, &taken);
    let mut conditions: Vec<Condition> = Vec::new();
    let mut say = |kind: &str, status: &str, reason: &str, message: &str| {
        let condition = Condition {
            kind: kind.into(),
            status: status.into(),
            reason: reason.into(),
            message: message.into(),
        };
        if definition.condition(kind) != Some(&condition) {
            conditions.push(condition);
        }
    };
    let approved = approval::of(
        &definition.spec.group,
        &definition.metadata.annotations.approval,
    );
    if let Some(approval) = approved {
        say(
            "KubernetesAPIApprovalPolicyConformant",
            approval.status,
            approval.reason,
            &approval.message,
        );
    }
    let is_established = definition.is("Established");
    match conflict {
        Some((reason, message)) => {
            say("NamesAccepted", "False", reason, &message);
            // An established CustomResourceDefinition is still served under the names that it has.
            if !is_established {
                say(
                    "Established",
                    "False",
                    "NotAccepted",
                    "not all names are accepted",
                );
            }
        }
        None => {
            say("NamesAccepted", "True", "NoConflicts", "no conflicts found");
            if !is_established {
                say(
                    "Established",
                    "True",
                    "InitialNamesAccepted",
                    "the initial names have been accepted",
                );
            }
        }
    }
    (accepted != *had || !conditions.is_empty()).then_some(Naming {
        accepted,
        conditions,
    })
}

/// The names that other definitions of the group have.
#[derive(Default)]
struct Taken<'d> {
    resources: HashSet<&'d str>,
    kinds: HashSet<&'d str>,
}

impl<'d> Taken<'d> {
    fn by_others(
        definition: &Definition,
        all: impl IntoIterator<Item = (&'d Definition, &'d Names)>,
    ) -> Taken<'d> {
        let mut taken = Taken::default();
        for (other, names) in all {
            if other.spec.group != definition.spec.group
                || other.metadata.name == definition.metadata.name
            {
                continue;
            }
            taken.resources.extend([&*names.plural, &*names.singular]);
            taken
                .resources
                .extend(names.short_names.iter().map(String::as_str));
            taken.kinds.extend([&*names.kind, &*names.list_kind]);
        }
        taken
    }
}

type Conflict = (&'static str, String);

/// Takes every name that is free, and tells of the last one that is not.
fn settle(asked: &Names, had: &Names, taken: &Taken<'_>) -> (Names, Option<Conflict>) {
    let mut accepted = Names {
        categories: asked.categories.clone(),
        ..had.clone()
    };
    let claim = |taken: &HashSet<&str>, reason, asked: &str, accepted: &mut String| {
        let refused = rejection(taken, asked, accepted);
        if refused.is_none() {
            asked.clone_into(accepted);
        }
        refused.map(|message| (reason, message))
    };
    let plural = claim(
        &taken.resources,
        "PluralConflict",
        &asked.plural,
        &mut accepted.plural,
    );
    let singular = claim(
        &taken.resources,
        "SingularConflict",
        &asked.singular,
        &mut accepted.singular,
    );
    let new = asked
        .short_names
        .iter()
        .filter(|name| !had.short_names.contains(name));
    let refused: Vec<String> = new
        .filter_map(|name| rejection(&taken.resources, name, ""))
        .collect();
    let short = match &refused[..] {
        [] => {
            accepted.short_names.clone_from(&asked.short_names);
            None
        }
        [alone] => Some(("ShortNamesConflict", alone.clone())),
        several => Some(("ShortNamesConflict", format!("[{}]", several.join(", ")))),
    };
    let kind = claim(
        &taken.kinds,
        "KindConflict",
        &asked.kind,
        &mut accepted.kind,
    );
    let list_kind = claim(
        &taken.kinds,
        "ListKindConflict",
        &asked.list_kind,
        &mut accepted.list_kind,
    );
    (
        accepted,
        list_kind.or(kind).or(short).or(singular).or(plural),
    )
}

fn rejection(taken: &HashSet<&str>, asked: &str, had: &str) -> Option<String> {
    (asked != had && taken.contains(asked)).then(|| format!("{asked:?} is already in use"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn names(plural: &str, short: &str) -> Value {
        let kind = format!(
            "{}{}",
            plural[..1].to_uppercase(),
            &plural[1..plural.len() - 1]
        );
        json!({"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List"),
            "shortNames": [short]})
    }

    fn definition(group: &str, plural: &str, short: &str, status: Value) -> Definition {
        let definition = json!({
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {"group": group, "names": names(plural, short)},
            "status": status,
        });
        Definition::read(definition.to_string().as_bytes()).unwrap()
    }

    fn established(plural: &str, short: &str) -> Value {
        let condition = |kind, reason, message| json!({"type": kind, "status": "True", "reason": reason, "message": message});
        json!({"acceptedNames": names(plural, short), "conditions": [
            condition("NamesAccepted", "NoConflicts", "no conflicts found"),
            condition("Established", "InitialNamesAccepted", "the initial names have been accepted"),
        ]})
    }

    fn plan(definition: &Definition, all: [&Definition; 2]) -> Option<Naming> {
        super::plan(
            definition,
            all.map(|other| (other, &other.status.accepted_names)),
        )
    }

    fn reasons(naming: &Naming) -> Vec<(&str, &str, &str)> {
        naming
            .conditions
            .iter()
            .map(|one| (&*one.kind, &*one.status, &*one.reason))
            .collect()
    }

    #[test]
    fn free_names_are_given_and_taken_ones_are_not() {
        let first = definition("example.com", "widgets", "w", established("widgets", "w"));
        assert_eq!(plan(&first, [&first; 2]), None);

        let other = definition("example.com", "wheels", "wh", Value::Null);
        let naming = plan(&other, [&first, &other]).unwrap();
        assert_eq!(naming.accepted, other.spec.names);
        let expected = [
            ("NamesAccepted", "True", "NoConflicts"),
            ("Established", "True", "InitialNamesAccepted"),
        ];
        assert_eq!(reasons(&naming), expected);

        let late = definition("example.com", "wheels", "w", Value::Null);
        let naming = plan(&late, [&first, &late]).unwrap();
        assert_eq!(
            (&*naming.accepted.plural, naming.accepted.short_names.len()),
            ("wheels", 0)
        );
        assert_eq!(naming.conditions[0].message, "\"w\" is already in use");
        let expected = [
            ("NamesAccepted", "False", "ShortNamesConflict"),
            ("Established", "False", "NotAccepted"),
        ];
        assert_eq!(reasons(&naming), expected);

        let elsewhere = definition("example.org", "wheels", "w", Value::Null);
        assert_eq!(
            plan(&elsewhere, [&first, &elsewhere]).unwrap().accepted,
            elsewhere.spec.names
        );
    }

    #[test]
    fn who_is_served_stays_so_when_a_new_name_is_taken() {
        let first = definition("example.com", "widgets", "w", established("widgets", "w"));
        let second = definition("example.com", "wheels", "w", established("wheels", "wh"));
        let naming = plan(&second, [&first, &second]).unwrap();
        assert_eq!(naming.accepted.short_names, ["wh"]);
        assert_eq!(
            reasons(&naming),
            [("NamesAccepted", "False", "ShortNamesConflict")]
        );
    }
}
