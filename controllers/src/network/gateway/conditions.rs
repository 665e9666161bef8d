//! Conditions as Gateway API has them.

use keelson_routing::CONTROLLER;
use keelson_routing::meta::{Meta, Problem, Status, items};
use serde_json::{Value, json};

/// Makes the conditions of one list.
pub struct Conditions<'a> {
    /// The list as it is stored.
    pub before: &'a Value,
    pub generation: i64,
}

impl Conditions<'_> {
    /// True, with its own type as the reason, unless there is a problem.
    pub fn unless(&self, kind: &str, problem: Option<&Problem>) -> Value {
        match problem {
            Some(problem) => self.make(kind, false, problem.reason, &problem.message),
            None => self.make(kind, true, kind, ""),
        }
    }

    pub fn make(&self, kind: &str, holds: bool, reason: &str, message: &str) -> Value {
        let status = if holds { "True" } else { "False" };
        let same = items(self.before)
            .iter()
            .find(|before| before["type"] == kind && before["status"] == status);
        let now = || {
            jiff::Timestamp::now()
                .strftime("%Y-%m-%dT%H:%M:%SZ")
                .to_string()
                .into()
        };
        let since = same.map_or_else(now, |before| before["lastTransitionTime"].clone());
        json!({ "type": kind, "status": status, "reason": reason, "message": message,
            "observedGeneration": self.generation, "lastTransitionTime": since })
    }

    /// The list of these, and of those of other types that somebody else has set.
    pub fn list(&self, own: impl Into<Vec<Value>>) -> Vec<Value> {
        let mut all = own.into();
        let others: Vec<Value> = items(self.before)
            .iter()
            .filter(|before| all.iter().all(|own| own["type"] != before["type"]))
            .cloned()
            .collect();
        all.extend(others);
        all
    }
}

/// The status of a route or a policy: a list with an entry for each of its Gateways, which names
/// that in a field. Each of `own` is such a reference, with why it does not accept the object. The
/// entries of other controllers stay as they are. None if the stored list is right.
pub fn entries<'a>(
    (meta, status): (&Meta, &Status),
    (list, field): (&str, &str),
    own: impl Iterator<Item = (Value, Option<&'a Problem>)>,
    unresolved: Option<&Problem>,
) -> Option<Value> {
    let (stored, mut all): (Vec<Value>, Vec<Value>) = items(&status.value()[list])
        .iter()
        .cloned()
        .partition(|entry| entry["controllerName"] == CONTROLLER);
    let own = Vec::from_iter(own.map(|(reference, rejected)| {
        let before = stored.iter().find(|entry| entry[field] == reference).map_or(&Value::Null, |it| &it["conditions"]);
        let conditions = Conditions { before, generation: meta.generation };
        let both = [conditions.unless("Accepted", rejected), conditions.unless("ResolvedRefs", unresolved)];
        json!({ field: reference, "controllerName": CONTROLLER, "conditions": conditions.list(both) })
    }));
    (own != stored).then(|| {
        all.extend(own);
        json!({ list: all })
    })
}
