//! Mutating plugins see an object once, and once more where a webhook or a policy has changed it
//! after they saw it.
//!
//! The server's own run again in any case. Of the others those do that ask for it, have run before,
//! and were followed by a change.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

#[derive(Default)]
pub struct Rounds {
    is_second: bool,
    is_second_needed: bool,
    /// The reinvocation state of each plugin, keyed by plugin name.
    callers: HashMap<&'static str, Caller>,
}

/// What one plugin remembers of those that it calls.
#[derive(Default)]
struct Caller {
    /// The object as the plugin left it.
    left: Value,
    /// The webhooks or policies that have run, and ask for reinvocation if the object changes after
    /// them.
    done: HashSet<String>,
    again: HashSet<String>,
}

impl Caller {
    fn changed(&mut self) {
        self.again.extend(self.done.drain());
    }
}

impl Rounds {
    /// True if there is one.
    pub(super) fn begin_second(&mut self) -> bool {
        self.is_second = self.is_second_needed;
        self.is_second
    }

    pub fn is_second(&self) -> bool {
        self.is_second
    }

    /// A plugin begins to call others with the object.
    pub fn begin(&mut self, plugin: &'static str, object: &Value) {
        let caller = self.callers.entry(plugin).or_default();
        if self.is_second && caller.left != *object {
            caller.changed();
        }
    }

    /// Whether one of them is to be called in this round.
    pub fn wants(&self, plugin: &'static str, id: &str) -> bool {
        !self.is_second
            || self
                .callers
                .get(plugin)
                .is_some_and(|caller| caller.again.contains(id))
    }

    /// It was called, and has changed the object or not. `is_repeatable`: it wants to see later
    /// changes.
    pub fn called(
        &mut self,
        plugin: &'static str,
        id: &str,
        has_changed: bool,
        is_repeatable: bool,
    ) {
        let caller = self.callers.entry(plugin).or_default();
        if has_changed {
            caller.changed();
            self.is_second_needed = true;
        }
        if is_repeatable {
            caller.done.insert(id.to_owned());
        }
    }

    /// The plugin has called all.
    pub fn end(&mut self, plugin: &'static str, object: &Value) {
        let caller = self.callers.entry(plugin).or_default();
        if !self.is_second && !caller.done.is_empty() {
            caller.left = object.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const HOOKS: &str = "hooks";

    #[test]
    fn who_was_followed_by_a_change_is_called_again() {
        let mut rounds = Rounds::default();
        let object = json!({});
        rounds.begin(HOOKS, &object);
        rounds.called(HOOKS, "early", false, true);
        rounds.called(HOOKS, "once", false, false);
        rounds.called(HOOKS, "changes", true, true);
        rounds.called(HOOKS, "late", false, true);
        rounds.end(HOOKS, &object);
        assert!(rounds.begin_second());
        rounds.begin(HOOKS, &object);
        let again = ["early", "once", "changes", "late"].map(|id| rounds.wants(HOOKS, id));
        assert_eq!(again, [true, false, false, false]);
    }

    #[test]
    fn a_change_by_the_servers_own_plugins_counts_for_all() {
        let mut rounds = Rounds::default();
        rounds.begin(HOOKS, &json!({}));
        rounds.called(HOOKS, "changes", true, true);
        rounds.end(HOOKS, &json!({"a": 1}));
        assert!(rounds.begin_second());
        rounds.begin(HOOKS, &json!({"a": 2}));
        assert!(rounds.wants(HOOKS, "changes"));
    }

    #[test]
    fn without_a_change_there_is_one_round() {
        let mut rounds = Rounds::default();
        rounds.begin(HOOKS, &json!({}));
        rounds.called(HOOKS, "quiet", false, true);
        assert!(!rounds.begin_second());
    }
}
