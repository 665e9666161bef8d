//! A checked tree into a program.

use std::sync::Arc;

use super::parts::{apply, list, map};
use super::{Append, Call, Conditional, How, Index, Insert, Loop, Message, Node, Select};
use crate::check::{Checked, Reference};
use crate::cost::Price;
use crate::issues::Issues;
use crate::library::{CONVERSIONS, Run};
use crate::syntax::tree::{self, ACCUMULATOR, Expression, Kind, Literal, operator};
use crate::value::Value;

/// Makes the program.
///
/// # Errors
/// A constant part of the expression fails.
pub(super) fn lower(checked: &Checked, text: &str) -> Result<Node, Issues> {
    let mut lowering = Lowering {
        checked,
        issues: Issues::new(text),
    };
    let node = lowering.node(&checked.root);
    lowering.issues.into_result()?;
    Ok(node)
}

struct Lowering<'c> {
    checked: &'c Checked,
    issues: Issues,
}

impl Lowering<'_> {
    fn nodes<'e>(&mut self, all: impl IntoIterator<Item = &'e Expression>) -> Box<[Node]> {
        all.into_iter().map(|one| self.node(one)).collect()
    }

    fn pair(&mut self, all: &[Expression]) -> Box<[Node; 2]> {
        Box::new([self.node(&all[0]), self.node(&all[1])])
    }

    fn node(&mut self, expression: &Expression) -> Node {
        match self.checked.references.get(&expression.id) {
            Some(Reference::Variable(slot)) => {
                let points = expression
                    .qualified_name()
                    .map_or(0, |name| name.matches('.').count());
                return Node::Variable {
                    slot: *slot,
                    cost: 1 + points as u8,
                };
            }
            Some(Reference::Local(slot)) => return Node::Local(*slot),
            Some(Reference::Type(found)) => {
                return Node::Constant(Value::Type(Arc::new(found.clone())));
            }
            _ => (),
        }
        match &expression.kind {
            Kind::Literal(literal) => Node::Constant(constant(literal)),
            Kind::Ident(_) | Kind::Broken => unreachable!("names are checked and issues reported"),
            Kind::Select(select) => {
                let operand = self.node(&select.operand);
                let how = if select.test { How::Test } else { How::Value };
                self.select(operand, &select.field, how)
            }
            Kind::Call(call) => self.call(expression, call),
            Kind::List(elements) => {
                let optional = elements.iter().map(|element| element.optional).collect();
                let elements = self.nodes(elements.iter().map(|element| &element.value));
                self.folded(expression, Node::List { elements, optional })
            }
            Kind::Map(entries) => {
                let optional = entries.iter().map(|entry| entry.optional).collect();
                let entries =
                    self.nodes(entries.iter().flat_map(|entry| [&entry.key, &entry.value]));
                self.folded(expression, Node::Map { entries, optional })
            }
            Kind::Struct(name, fields) => {
                let field = |field: &tree::Field| {
                    (field.name.clone(), self.node(&field.value), field.optional)
                };
                let fields = fields.iter().map(field).collect();
                Node::Message(Box::new(Message {
                    name: name.trim_start_matches('.').into(),
                    fields,
                }))
            }
            Kind::Comprehension(it) if &*it.accumulator != ACCUMULATOR => {
                Node::Bind(Box::new([self.node(&it.start), self.node(&it.result)]))
            }
            Kind::Comprehension(it) => Node::Loop(Box::new(Loop {
                range: self.node(&it.range),
                start: self.node(&it.start),
                condition: self.node(&it.condition),
                step: self.node(&it.step),
                result: self.node(&it.result),
                pairs: it.second.is_some(),
            })),
        }
    }

    fn select(&mut self, operand: Node, field: &str, how: How) -> Node {
        let cost = 1 + u8::from(!is_attribute(&operand));
        Node::Select(Box::new(Select {
            operand,
            field: field.into(),
            how,
            cost,
        }))
    }

    fn call(&mut self, expression: &Expression, call: &tree::Call) -> Node {
        let arguments = &call.arguments;
        match &*call.function {
            operator::AND => Node::And(self.pair(arguments)),
            operator::OR => Node::Or(self.pair(arguments)),
            operator::EQUALS => Node::Equal(self.pair(arguments)),
            operator::NOT_EQUALS => Node::NotEqual(self.pair(arguments)),
            operator::NOT_STRICTLY_FALSE => Node::NotFalse(Box::new(self.node(&arguments[0]))),
            operator::CONDITIONAL => {
                let mut branch = |at: usize| {
                    let node = self.node(&arguments[at]);
                    let less = u8::from(is_name(&node));
                    (node, less)
                };
                let branches = [branch(1), branch(2)];
                Node::Conditional(Box::new(Conditional {
                    condition: self.node(&arguments[0]),
                    branches,
                }))
            }
            operator::INDEX | operator::OPTIONAL_INDEX => {
                let [operand, index] = *self.pair(arguments);
                let cost = 1 + i8::from(!is_attribute(&operand)) - i8::from(is_name(&index));
                let optional = &*call.function == operator::OPTIONAL_INDEX;
                Node::Index(Box::new(Index {
                    operand,
                    index,
                    optional,
                    cost,
                }))
            }
            operator::OPTIONAL_SELECT => {
                let Kind::Literal(Literal::String(field)) = &arguments[1].kind else {
                    unreachable!("the parser puts a field's name there");
                };
                let operand = self.node(&arguments[0]);
                self.select(operand, field, How::Optional)
            }
            _ => self.function(expression, call),
        }
    }

    fn function(&mut self, expression: &Expression, call: &tree::Call) -> Node {
        let overloads = self.checked.overloads(expression);
        let member = overloads.first().is_some_and(|overload| overload.member);
        let target = call.target.as_ref().filter(|_| member);
        if let (Some(target), "or" | "orValue") = (target, &*call.function) {
            let parts = Box::new([self.node(target), self.node(&call.arguments[0])]);
            return Node::OrElse {
                parts,
                value: &*call.function == "orValue",
            };
        }
        if let Some(changed) = self.in_place(call) {
            return changed;
        }
        let arguments = self.nodes(target.into_iter().chain(&call.arguments));
        let mut functions: Vec<Run> = Vec::new();
        for overload in overloads {
            if !functions
                .iter()
                .any(|known| std::ptr::fn_addr_eq(*known, overload.run))
            {
                functions.push(overload.run);
            }
        }
        let only = if let [overload] = overloads {
            Some(overload.id)
        } else {
            None
        };
        // A value of a constant list is looked up, which upstream does not count.
        let known = only == Some("in_list") && matches!(arguments[1], Node::Constant(_));
        let price = if known {
            Price::Fixed(0)
        } else {
            Price::of(overloads[0].name, only)
        };
        let constant = CONVERSIONS.contains(&&*call.function);
        let node = Node::Call(Box::new(Call {
            functions: functions.into(),
            arguments,
            price,
        }));
        if constant {
            self.folded(expression, node)
        } else {
            node
        }
    }

    /// `@result + [element]` and its like, which change the accumulator where it is.
    fn in_place(&mut self, call: &tree::Call) -> Option<Node> {
        let accumulator = call.arguments.first()?;
        let Kind::Ident(name) = &accumulator.kind else {
            return None;
        };
        let Some(Reference::Local(slot)) = self.checked.references.get(&accumulator.id) else {
            return None;
        };
        if &**name != ACCUMULATOR {
            return None;
        }
        match (&*call.function, &call.arguments.get(1)?.kind) {
            (operator::ADD, Kind::List(elements)) => Some(Node::Append(Box::new(Append {
                slot: *slot,
                element: self.node(&elements[0].value),
            }))),
            (operator::MAP_INSERT, _) => Some(Node::Insert(Box::new(Insert {
                slot: *slot,
                entry: self.nodes(&call.arguments[1..]),
            }))),
            _ => None,
        }
    }

    /// The node's value, if all that it is made of is constant.
    fn folded(&mut self, expression: &Expression, node: Node) -> Node {
        let parts = match &node {
            Node::List { elements, .. } => elements,
            Node::Map { entries, .. } => entries,
            Node::Call(call) => &call.arguments,
            _ => return node,
        };
        let constant = |part: &Node| {
            if let Node::Constant(value) = part {
                Some(value.clone())
            } else {
                None
            }
        };
        let Some(values) = parts.iter().map(constant).collect::<Option<Vec<_>>>() else {
            return node;
        };
        let value = match &node {
            Node::List { optional, .. } => list(values, optional),
            Node::Map { optional, .. } => map(values, optional),
            Node::Call(call) => apply(&call.functions, &values),
            _ => return node,
        };
        match value {
            Ok(value) => Node::Constant(value),
            Err(error) => {
                self.issues.add(
                    Some(self.checked.offsets[expression.id as usize]),
                    error.to_string(),
                );
                node
            }
        }
    }
}

fn constant(literal: &Literal) -> Value<'static> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(value) => Value::Bool(*value),
        Literal::Int(value) => Value::Int(*value),
        Literal::Uint(value) => Value::Uint(*value),
        Literal::Double(value) => Value::Double(*value),
        Literal::String(text) => Value::text(text.clone()),
        Literal::Bytes(bytes) => Value::Bytes(bytes.clone()),
    }
}

/// What upstream counts as one thing with the fields that are selected from it.
fn is_attribute(node: &Node) -> bool {
    is_name(node)
        || matches!(node, Node::Conditional(_))
        || matches!(node, Node::Select(it) if it.how == How::Test)
}

/// What costs less where it is an index or a branch.
fn is_name(node: &Node) -> bool {
    match node {
        Node::Variable { .. } | Node::Local(_) | Node::Index(_) => true,
        Node::Select(select) => select.how != How::Test,
        _ => false,
    }
}
