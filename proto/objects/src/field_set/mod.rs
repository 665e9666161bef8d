//! A set of fields, as the tree that `fieldsV1` is.

pub mod path;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::field_set::path::PathElement;

/// Deeper than any object may nest.
const DEPTH: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet {
    pub nodes: BTreeMap<PathElement, Node>,
}

/// Stands in a set only while it is a member itself or has members below.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub member: bool,
    pub below: FieldSet,
}

impl Node {
    pub fn is_empty(&self) -> bool {
        !self.member && self.below.is_empty()
    }
}

impl FieldSet {
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Reads `fieldsV1`. None: it is none.
    pub fn decode(value: &Value) -> Option<FieldSet> {
        fn read(fields: &Map<String, Value>, depth: usize) -> Option<(bool, FieldSet)> {
            let (mut member, mut set) = (fields.is_empty(), FieldSet::default());
            for (text, below) in fields {
                if text == "." {
                    member = true;
                    continue;
                }
                let (is_member, below) = read(below.as_object()?, depth.checked_sub(1)?)?;
                set.put(
                    PathElement::decode(text)?,
                    Node {
                        member: is_member,
                        below,
                    },
                );
            }
            Some((member, set))
        }
        Some(read(value.as_object()?, DEPTH)?.1)
    }

    /// As `fieldsV1`.
    pub fn encode(&self) -> Value {
        self.written(false)
    }

    fn written(&self, is_member: bool) -> Value {
        let has_dot = is_member && !self.is_empty();
        let mut members = Map::with_capacity(self.nodes.len() + usize::from(has_dot));
        if has_dot {
            members.insert(".".to_owned(), json!({}));
        }
        for (element, node) in &self.nodes {
            members.insert(element.encode(), node.below.written(node.member));
        }
        Value::Object(members)
    }

    /// Adds a node, if there is anything in it.
    pub fn put(&mut self, element: PathElement, node: Node) {
        if !node.is_empty() {
            self.nodes.insert(element, node);
        }
    }

    /// Whether every field of `other` is in this set.
    pub fn covers(&self, other: &FieldSet) -> bool {
        other.nodes.iter().all(|(element, node)| {
            self.get(element)
                .is_some_and(|own| (own.member || !node.member) && own.below.covers(&node.below))
        })
    }

    pub fn get(&self, element: &PathElement) -> Option<&Node> {
        self.nodes.get(element)
    }

    pub fn add(&mut self, other: &FieldSet) {
        for (element, node) in &other.nodes {
            let own = self.nodes.entry(element.clone()).or_default();
            own.member |= node.member;
            own.below.add(&node.below);
        }
    }

    /// Takes out what the other set has. A field stays while something below it does, and the other
    /// way round.
    pub fn subtract(&mut self, other: &FieldSet) {
        if other.is_empty() {
            return;
        }
        self.nodes.retain(|element, node| {
            if let Some(other) = other.nodes.get(element) {
                node.member &= !other.member;
                node.below.subtract(&other.below);
            }
            !node.is_empty()
        });
    }

    /// Takes out what the other set has, with all that is below.
    pub fn exclude(&mut self, other: &FieldSet) {
        self.nodes
            .retain(|element, node| match other.nodes.get(element) {
                Some(other) if other.member => false,
                Some(other) => {
                    node.below.exclude(&other.below);
                    !node.is_empty()
                }
                None => true,
            });
    }

    pub fn common(&self, other: &FieldSet) -> FieldSet {
        let mut common = FieldSet::default();
        for (element, node) in &self.nodes {
            if let Some(other) = other.nodes.get(element) {
                let node = Node {
                    member: node.member && other.member,
                    below: node.below.common(&other.below),
                };
                common.put(element.clone(), node);
            }
        }
        common
    }

    /// The members as messages name them, those of one level before what is below them.
    pub fn paths(&self) -> Vec<String> {
        fn list(set: &FieldSet, above: &str, paths: &mut Vec<String>) {
            paths.extend(
                set.nodes
                    .iter()
                    .filter(|(_, node)| node.member)
                    .map(|(element, _)| format!("{above}{element}")),
            );
            for (element, node) in &set.nodes {
                if !node.below.is_empty() {
                    list(&node.below, &format!("{above}{element}"), paths);
                }
            }
        }
        let mut paths = Vec::new();
        list(self, "", &mut paths);
        paths
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(value: Value) -> FieldSet {
        FieldSet::decode(&value).unwrap()
    }

    #[test]
    fn sets_are_written_as_they_were_read() {
        let value = json!({"f:metadata": {"f:labels": {".": {}, "f:a": {}}},
            "f:spec": {"f:containers": {"k:{\"name\":\"a\"}": {".": {}, "f:image": {}}}, "f:replicas": {}}});
        assert_eq!(set(value.clone()).encode().to_string(), value.to_string());
        assert_eq!(
            set(value).paths(),
            [
                ".metadata.labels",
                ".metadata.labels.a",
                ".spec.replicas",
                r#".spec.containers[name="a"]"#,
                r#".spec.containers[name="a"].image"#
            ]
        );
        for wrong in [json!(1), json!({"f:a": 1}), json!({"a": {}})] {
            assert_eq!(FieldSet::decode(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn sets_are_added_and_taken_from_one_another() {
        let all = set(json!({"f:a": {".": {}, "f:b": {}}, "f:c": {}}));
        let part = set(json!({"f:a": {}}));
        let mut rest = all.clone();
        rest.subtract(&part);
        assert_eq!(rest, set(json!({"f:a": {"f:b": {}}, "f:c": {}})));
        rest.add(&part);
        assert_eq!(rest, all);
        assert_eq!(all.common(&part), part);
        rest.exclude(&part);
        assert_eq!(rest, set(json!({"f:c": {}})));
        rest.subtract(&all);
        assert!(rest.is_empty());
    }
}
