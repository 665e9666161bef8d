//! Owners that the API server was asked for and does not have, so that each of their dependents
//! need not ask again.
//!
//! What is absent is what a whole reference names in one namespace. The same uid under another kind
//! or name is another lookup: a wrong reference says nothing about the right one. Uids are never
//! used again, so a response holds for good.

use std::collections::HashSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

/// At most twice this many are remembered; upstream remembers 500.
const GENERATION: usize = 500;

#[derive(Debug, Eq, Hash, PartialEq)]
struct Absent {
    /// Empty for kinds that live in no namespace.
    namespace: Box<str>,
    api_version: Box<str>,
    kind: Box<str>,
    name: Box<str>,
    uid: Box<str>,
}

impl Absent {
    fn new(reference: &OwnerReference, namespace: &str) -> Self {
        Self {
            namespace: namespace.into(),
            api_version: reference.api_version.as_str().into(),
            kind: reference.kind.as_str().into(),
            name: reference.name.as_str().into(),
            uid: reference.uid.as_str().into(),
        }
    }
}

/// Two generations, of which the older is dropped whole when the younger is full.
#[derive(Debug, Default)]
pub struct Absences {
    young: HashSet<Absent>,
    old: HashSet<Absent>,
}

impl Absences {
    /// `namespace` is where the owner was looked for: empty if its kind lives in none.
    pub fn remember(&mut self, reference: &OwnerReference, namespace: &str) {
        if self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(Absent::new(reference, namespace));
    }

    /// Whether the owner is known to be absent for a dependent in this namespace.
    pub fn contain(&self, reference: &OwnerReference, namespace: &str) -> bool {
        if self.young.is_empty() {
            return false;
        }
        [namespace, ""].into_iter().any(|namespace| {
            let absent = Absent::new(reference, namespace);
            self.young.contains(&absent) || self.old.contains(&absent)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    fn reference(api_version: &str, kind: &str, name: &str, uid: &str) -> OwnerReference {
        object(json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": uid}))
    }

    #[test]
    fn an_absence_holds_for_the_whole_reference_only() {
        let mut absences = Absences::default();
        absences.remember(&reference("v1", "ConfigMap", "a", "u"), "here");
        absences.remember(&reference("v1", "Node", "n", "w"), "");
        let table = [
            (reference("v1", "ConfigMap", "a", "u"), "here", true),
            (reference("v1", "ConfigMap", "a", "u"), "there", false),
            (reference("v1", "ConfigMap", "a", "u"), "", false),
            (reference("v1", "ConfigMap", "b", "u"), "here", false),
            (reference("v1", "Secret", "a", "u"), "here", false),
            (
                reference("example.com/v1", "ConfigMap", "a", "u"),
                "here",
                false,
            ),
            (reference("v1", "ConfigMap", "a", "v"), "here", false),
            (reference("v1", "Node", "n", "w"), "anywhere", true),
            (reference("v1", "Node", "n", "w"), "", true),
        ];
        for (reference, namespace, known) in table {
            assert_eq!(
                absences.contain(&reference, namespace),
                known,
                "{reference:?} in {namespace:?}"
            );
        }
    }

    #[test]
    fn the_memory_is_bounded_and_keeps_the_latest() {
        let mut absences = Absences::default();
        let numbered = |number: usize| reference("v1", "ConfigMap", "a", &number.to_string());
        (0..10 * GENERATION).for_each(|number| absences.remember(&numbered(number), "here"));
        assert!(absences.young.len() + absences.old.len() <= 2 * GENERATION);
        assert!(
            (9 * GENERATION..10 * GENERATION)
                .all(|number| absences.contain(&numbered(number), "here"))
        );
        assert!(!absences.contain(&numbered(0), "here"));
    }
}
