//! A pod or a template as the checks look at it, and the words in which they say what they found.

use std::collections::BTreeSet;
use std::fmt::Display;

use apiserver_validation::fields::Fields;
use serde_json::Value;

pub struct Violation {
    /// The same for all pods that fail a check in this way.
    pub reason: &'static str,
    pub detail: String,
}

pub fn violation(reason: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { reason, detail })
}

pub struct Pod<'a> {
    pub metadata: &'a Value,
    pub spec: &'a Value,
}

/// The parts of a pod (the pod itself, or containers) that set a forbidden value, and those values.
pub struct Setters {
    pub pod: bool,
    pub containers: Vec<String>,
    pub values: BTreeSet<String>,
}

impl<'a> Pod<'a> {
    pub fn of(object: &'a Value) -> Pod<'a> {
        Pod {
            metadata: object.sub("metadata"),
            spec: object.sub("spec"),
        }
    }

    pub fn containers(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        let spec = self.spec;
        ["initContainers", "containers", "ephemeralContainers"]
            .into_iter()
            .flat_map(move |list| spec.items(list))
    }

    pub fn images(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.containers().map(|container| container.text("image"))
    }

    pub fn context(&self) -> &'a Value {
        self.spec.sub("securityContext")
    }

    pub fn is_windows(&self) -> bool {
        self.spec.sub("os").text("name") == "windows"
    }

    pub fn has_user_namespace(&self) -> bool {
        self.spec.flag("hostUsers") == Some(false)
    }

    /// The containers in which `find` finds values; None if there are none.
    pub fn containers_with(&self, find: impl Fn(&'a Value) -> Vec<String>) -> Option<Setters> {
        self.gather(Vec::new(), find)
    }

    /// The pod and the containers in whose security context `find` finds values; None if there are
    /// none.
    pub fn contexts_with(&self, find: impl Fn(&'a Value) -> Vec<String>) -> Option<Setters> {
        self.gather(find(self.context()), |container| {
            find(container.sub("securityContext"))
        })
    }

    /// `containers "a", "b"`, of those whose security context is wrong; None if there are none.
    pub fn containers_where(&self, is_wrong: impl Fn(&'a Value) -> bool) -> Option<String> {
        self.containers_with(|container| mark(is_wrong(container.sub("securityContext"))))
            .map(|found| found.who())
    }

    /// The same with the pod itself.
    pub fn contexts_where(&self, is_wrong: impl Fn(&'a Value) -> bool) -> Option<String> {
        self.contexts_with(|context| mark(is_wrong(context)))
            .map(|found| found.who())
    }

    fn gather(
        &self,
        of_pod: Vec<String>,
        find: impl Fn(&'a Value) -> Vec<String>,
    ) -> Option<Setters> {
        let mut found = Setters {
            pod: !of_pod.is_empty(),
            containers: Vec::new(),
            values: BTreeSet::from_iter(of_pod),
        };
        for container in self.containers() {
            let values = find(container);
            if !values.is_empty() {
                found.containers.push(container.text("name").to_owned());
                found.values.extend(values);
            }
        }
        (!found.values.is_empty()).then_some(found)
    }
}

/// A value for what has none worth telling.
fn mark(is_wrong: bool) -> Vec<String> {
    Vec::from_iter(is_wrong.then(String::new))
}

impl Setters {
    /// `pod and container "web"`
    pub fn who(&self) -> String {
        let containers =
            (!self.containers.is_empty()).then(|| named("container", &self.containers));
        Vec::from_iter(
            self.pod
                .then(|| "pod".to_owned())
                .into_iter()
                .chain(containers),
        )
        .join(" and ")
    }
}

/// `"a", "b"`. Quotes within them stay as they are, as upstream leaves them.
pub fn quoted(items: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(items.into_iter().map(|item| format!("\"{item}\""))).join(", ")
}

pub fn counted(noun: &str, count: usize) -> String {
    if count == 1 {
        noun.to_owned()
    } else {
        format!("{noun}s")
    }
}

/// `volumes "a", "b"`
pub fn named(noun: &str, names: &[impl Display]) -> String {
    format!("{} {}", counted(noun, names.len()), quoted(names))
}

/// `container "web" uses`
pub fn users(noun: &str, names: &[impl Display]) -> String {
    format!(
        "{} {}",
        named(noun, names),
        if names.len() == 1 { "uses" } else { "use" }
    )
}
