//! Bounds for what an expression can cost, from its form and from how large its data can be.

use std::collections::HashMap;

use super::{LIST, MAP, MESSAGE, Range};
use crate::check::Checked;
use crate::environment::Environment;
use crate::schema::Shape;
use crate::syntax::tree::{
    ACCUMULATOR, Call, Comprehension, Expression, Kind, Literal, Name, operator,
};
use crate::types::{Constructor, Type};

/// The bounds of an expression's cost.
pub(crate) fn estimate(environment: &Environment, checked: &Checked) -> Range {
    let mut estimator = Estimator {
        environment,
        checked,
        sizes: HashMap::new(),
        entries: HashMap::new(),
        paths: HashMap::new(),
        locals: Vec::new(),
    };
    estimator.cost(&checked.root)
}

/// How large keys and values of a container are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entries {
    list: bool,
    pub key: Range,
    pub value: Range,
}

struct Local {
    name: Name,
    path: Vec<Name>,
    size: Option<Range>,
    entries: Option<Entries>,
}

pub(super) struct Estimator<'c> {
    environment: &'c Environment,
    pub checked: &'c Checked,
    sizes: HashMap<u32, Range>,
    entries: HashMap<u32, Entries>,
    /// Where in the data a node is, as names of fields, `@items`, `@keys` and `@values`.
    paths: HashMap<u32, Vec<Name>>,
    locals: Vec<Local>,
}

const ONE: Range = Range::exactly(1);
const NONE: Range = Range::exactly(0);
const ITEMS: &str = "@items";
const VALUES: &str = "@values";

impl Estimator<'_> {
    fn cost(&mut self, node: &Expression) -> Range {
        match &node.kind {
            Kind::Literal(_) | Kind::Broken => NONE,
            Kind::Ident(name) => {
                let path = self.local(name).map(|local| local.path.clone());
                self.paths
                    .insert(node.id, path.unwrap_or_else(|| vec![name.clone()]));
                ONE
            }
            // A variable with points in its name costs what the fields would.
            Kind::Select(_) if self.checked.references.contains_key(&node.id) => {
                let name = node.qualified_name().unwrap_or_default();
                if self.checked.of(node).generic(Constructor::Type).is_some() {
                    self.paths.insert(node.id, vec![name.as_str().into()]);
                    return ONE;
                }
                Range::exactly(1 + name.matches('.').count() as u64)
            }
            Kind::Select(select) => {
                let operand = self.cost(&select.operand);
                if select.test {
                    return operand;
                }
                let mut path = self.path(&select.operand);
                path.push(select.field.clone());
                self.paths.insert(node.id, path);
                let of = self.checked.of(&select.operand);
                let field = matches!(of, Type::Object(_) | Type::Message(_) | Type::Named(_))
                    || of.generic(Constructor::Map).is_some();
                if field { operand.plus(ONE) } else { operand }
            }
            Kind::Call(call) => self.call(node, call),
            Kind::List(elements) => {
                let mut sum = Range::exactly(LIST);
                let mut value = Range {
                    min: if elements.is_empty() { 0 } else { u64::MAX },
                    max: 0,
                };
                for element in elements {
                    sum = sum.plus(self.cost(&element.value));
                    value = value.union(self.size_or_unknown(&element.value));
                }
                self.entries.insert(
                    node.id,
                    Entries {
                        list: true,
                        key: ONE,
                        value,
                    },
                );
                sum
            }
            Kind::Map(entries) => {
                let mut sum = Range::exactly(MAP);
                let start = Range {
                    min: if entries.is_empty() { 0 } else { u64::MAX },
                    max: 0,
                };
                let (mut key, mut value) = (start, start);
                for entry in entries {
                    sum = sum
                        .plus(self.cost(&entry.key))
                        .plus(self.cost(&entry.value));
                    key = key.union(self.size_or_unknown(&entry.key));
                    value = value.union(self.size_or_unknown(&entry.value));
                }
                self.entries.insert(
                    node.id,
                    Entries {
                        list: false,
                        key,
                        value,
                    },
                );
                sum
            }
            Kind::Struct(_, fields) => {
                let costs = fields.iter().map(|field| self.cost(&field.value));
                costs.fold(Range::exactly(MESSAGE), Range::plus)
            }
            Kind::Comprehension(it) if &*it.accumulator != ACCUMULATOR => self.bind(node, it),
            Kind::Comprehension(it) => self.comprehension(node, it),
        }
    }

    fn call(&mut self, node: &Expression, call: &Call) -> Range {
        if &*call.function == "dyn" && call.target.is_none() {
            let cost = self.cost(&call.arguments[0]);
            self.take_sizes(node, &call.arguments[0]);
            return cost.plus(ONE);
        }
        let costs: Vec<Range> = call
            .arguments
            .iter()
            .map(|argument| self.cost(argument))
            .collect();
        let overloads = self.checked.overloads(node);
        if overloads.is_empty() {
            // `a.?b` is no function of a library.
            let optional = &*call.function == operator::OPTIONAL_SELECT;
            return if optional {
                costs.into_iter().fold(ONE, Range::plus)
            } else {
                NONE
            };
        }
        // A function with points in its name has no target: what stands before the point is a part
        // of the name.
        let target = call.target.as_ref().filter(|_| overloads[0].member);
        let before = target.map_or(NONE, |target| self.cost(target));
        let mut cost: Option<Range> = None;
        let mut size: Option<Range> = None;
        for overload in overloads {
            let (of_overload, made) = self.function(node, call, overload, target, &costs);
            cost = Some(cost.map_or(of_overload, |cost| cost.union(of_overload)));
            size = match (size, made) {
                (Some(size), Some(made)) => Some(size.union(made)),
                (size, made) => size.or(made),
            };
            let items = match overload.id {
                "index_list" => Some(ITEMS),
                "index_map" => Some(VALUES),
                _ => None,
            };
            if let Some(items) = items {
                size = self
                    .entries_of(&call.arguments[0])
                    .map(|entries| entries.value);
                let mut path = self.path(&call.arguments[0]);
                path.push(items.into());
                self.paths.insert(node.id, path);
            }
            size = size.or_else(|| self.size(node));
        }
        if let Some(size) = size {
            self.sizes.insert(node.id, size);
        }
        before.plus(cost.unwrap_or(NONE))
    }

    fn local(&self, name: &str) -> Option<&Local> {
        self.locals.iter().rfind(|local| *local.name == *name)
    }

    pub fn path(&self, node: &Expression) -> Vec<Name> {
        if let Kind::Ident(name) = &node.kind
            && let Some(local) = self.local(name)
        {
            return local.path.clone();
        }
        self.paths.get(&node.id).cloned().unwrap_or_default()
    }

    fn comprehension(&mut self, node: &Expression, it: &Comprehension) -> Range {
        let sum = self.cost(&it.range).plus(self.cost(&it.start));
        self.enter(it.accumulator.clone(), &it.start);
        let outside = self.locals.len();
        let entries = self.entries_of(&it.range);
        let list = entries.map_or_else(
            || {
                self.checked
                    .of(&it.range)
                    .generic(Constructor::List)
                    .is_some()
            },
            |it| it.list,
        );
        let mut variable = |name: &Name, part: &str, size: Option<Range>| {
            let mut path = self.path(&it.range);
            path.push(part.into());
            self.locals.push(Local {
                name: name.clone(),
                path,
                size,
                entries: None,
            });
        };
        let (key, value) = (entries.map(|it| it.key), entries.map(|it| it.value));
        match &it.second {
            Some(second) => {
                variable(&it.variable, if list { "@indices" } else { "@keys" }, key);
                variable(second, if list { ITEMS } else { VALUES }, value);
            }
            None if list => variable(&it.variable, ITEMS, value),
            None => variable(&it.variable, "@keys", key),
        }
        let step = self.cost(&it.condition).plus(self.cost(&it.step));
        self.locals.truncate(outside);
        let sum = sum.plus(self.cost(&it.result));
        self.locals.pop();
        let times = self.size_or_unknown(&it.range);
        match &it.start.kind {
            Kind::Literal(_) => {
                let size = self.size(&it.start);
                self.sizes.extend(size.map(|size| (node.id, size)));
            }
            Kind::List(_) | Kind::Map(_) => {
                self.sizes.insert(node.id, times);
                let entries = self.entries_of(&it.step);
                self.entries
                    .extend(entries.map(|entries| (node.id, entries)));
            }
            _ => (),
        }
        sum.plus(times.multiply(step))
    }

    /// A name for a value: a loop that never runs.
    fn bind(&mut self, node: &Expression, it: &Comprehension) -> Range {
        let sum = self.cost(&it.range).plus(self.cost(&it.start));
        self.enter(it.accumulator.clone(), &it.start);
        let sum = sum.plus(self.cost(&it.result));
        self.locals.pop();
        self.take_sizes(node, &it.result);
        sum
    }

    fn enter(&mut self, name: Name, value: &Expression) {
        let local = Local {
            name,
            path: self.path(value),
            size: self.size(value),
            entries: self.entries_of(value),
        };
        self.locals.push(local);
    }

    fn take_sizes(&mut self, to: &Expression, from: &Expression) {
        let (size, entries) = (self.size(from), self.entries_of(from));
        self.sizes.extend(size.map(|size| (to.id, size)));
        self.entries.extend(entries.map(|entries| (to.id, entries)));
    }

    pub fn set_entries(&mut self, node: &Expression, one: Option<Entries>, other: Option<Entries>) {
        if let (Some(one), Some(other)) = (one, other) {
            let (key, value) = (one.key.union(other.key), one.value.union(other.value));
            self.entries.insert(
                node.id,
                Entries {
                    list: one.list,
                    key,
                    value,
                },
            );
        }
    }

    pub fn entries_of(&self, node: &Expression) -> Option<Entries> {
        if let Some(entries) = self.entries.get(&node.id) {
            return Some(*entries);
        }
        match &node.kind {
            Kind::Ident(name) => self.local(name)?.entries,
            _ => None,
        }
    }

    pub fn size_or_unknown(&self, node: &Expression) -> Range {
        self.size(node).unwrap_or(Range::UNKNOWN)
    }

    pub fn size(&self, node: &Expression) -> Option<Range> {
        if let Some(size) = self.sizes.get(&node.id) {
            return Some(*size);
        }
        match &node.kind {
            Kind::Literal(Literal::String(text)) => {
                return Some(Range::exactly(text.chars().count() as u64));
            }
            Kind::Literal(Literal::Bytes(bytes)) => {
                return Some(Range::exactly(bytes.len() as u64));
            }
            Kind::Literal(_) => return Some(ONE),
            Kind::List(elements) => return Some(Range::exactly(elements.len() as u64)),
            Kind::Map(entries) => return Some(Range::exactly(entries.len() as u64)),
            _ => (),
        }
        if let Some(size) = self.size_at(&self.path(node)) {
            return Some(size);
        }
        if self.checked.of(node).is_scalar() {
            return Some(ONE);
        }
        match &node.kind {
            Kind::Ident(name) => self.local(name)?.size,
            _ => None,
        }
    }

    /// How large the data at a path can be, by its schema.
    ///
    /// Upstream takes whatever a path begins with for `self`: the name of a type, or an item of a
    /// list that was computed. Published definitions stay within their budget only by that, and the
    /// limit at run time holds them all the same.
    pub fn size_at(&self, path: &[Name]) -> Option<Range> {
        let (root, path) = path.split_first()?;
        let schema_of = |name: &str| self.environment.schema(self.environment.find(name)?.0);
        let mut schema = schema_of(root).or_else(|| schema_of("self"))?;
        for name in path {
            schema = match (&schema.shape, &**name) {
                (Shape::List(list), ITEMS) => &list.element,
                (Shape::Map(value), VALUES) => value,
                // Keys are text of any length: nothing is said of them.
                (Shape::Map(_), "@keys") => return Some(NONE),
                (Shape::Object(object), name) => &object.field(name)?.schema,
                _ => return None,
            };
        }
        Some(Range {
            min: 0,
            max: schema.most,
        })
    }
}
