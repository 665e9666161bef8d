//! Runs programs.

use std::sync::Arc;

use super::parts::{apply, element, field, list, map};
use super::{Append, Call, Conditional, How, Index, Insert, Message, Node, Program, Scope, Select};
use crate::cost::{LIST, MAP, MESSAGE, PER_CALL_LIMIT, Price};
use crate::error::Error;
use crate::library::insert_into;
use crate::value::{Entries, List, Map, Record, Value, equal};

/// What a run gave and what it cost.
#[derive(Debug)]
pub struct Outcome<'a> {
    pub result: Result<Value<'a>>,
    pub cost: u64,
}

pub(super) type Result<T> = std::result::Result<T, Error>;

impl Program {
    /// Runs the program.
    pub fn run<'a>(&'a self, scope: &Scope<'a>) -> Outcome<'a> {
        let mut run = Run {
            scope,
            locals: Vec::new(),
            cost: 0,
        };
        let result = run.node(&self.root);
        Outcome {
            result,
            cost: run.cost,
        }
    }
}

pub(super) struct Run<'a, 's> {
    scope: &'s Scope<'a>,
    /// A loop's accumulator may be an error that a later step absorbs.
    pub(super) locals: Vec<Result<Value<'a>>>,
    cost: u64,
}

/// An error that operators may absorb; running out of budget is none.
pub(super) fn absorb<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(Error::CostLimit) => Err(Error::CostLimit),
        result => Ok(result),
    }
}

impl<'a> Run<'a, '_> {
    fn pay(&mut self, cost: u64) -> Result<()> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > PER_CALL_LIMIT {
            Err(Error::CostLimit)
        } else {
            Ok(())
        }
    }

    pub(super) fn node(&mut self, node: &'a Node) -> Result<Value<'a>> {
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable { slot, cost } => {
                self.pay((*cost).into())?;
                self.scope.get(*slot)
            }
            Node::Local(slot) => {
                self.pay(1)?;
                self.locals[*slot as usize].clone()
            }
            Node::Select(select) => self.select(select),
            Node::Index(index) => self.index(index),
            Node::And(parts) => self.logical(parts, false),
            Node::Or(parts) => self.logical(parts, true),
            Node::Conditional(conditional) => self.conditional(conditional),
            Node::Equal(parts) => self.equal(parts, false),
            Node::NotEqual(parts) => self.equal(parts, true),
            Node::NotFalse(part) => {
                let value = absorb(self.node(part))?;
                self.pay(1)?;
                Ok(Value::Bool(!matches!(value, Ok(Value::Bool(false)))))
            }
            Node::OrElse { parts, value } => self.or_else(parts, *value),
            Node::Call(call) => self.call(call),
            Node::Append(append) => self.append(append),
            Node::Insert(insert) => self.insert(insert),
            Node::List { elements, optional } => {
                let values = self.nodes(elements)?;
                self.pay(LIST)?;
                list(values, optional)
            }
            Node::Map { entries, optional } => {
                let values = self.nodes(entries)?;
                self.pay(MAP)?;
                map(values, optional)
            }
            Node::Message(message) => self.message(message),
            Node::Loop(it) => self.cycle(it),
            Node::Bind(parts) => {
                let value = self.node(&parts[0])?;
                self.locals.push(Ok(value));
                let result = self.node(&parts[1]);
                self.locals.pop();
                result
            }
        }
    }

    fn nodes(&mut self, nodes: &'a [Node]) -> Result<Vec<Value<'a>>> {
        nodes.iter().map(|node| self.node(node)).collect()
    }

    fn select(&mut self, select: &'a Select) -> Result<Value<'a>> {
        let operand = self.node(&select.operand)?;
        let cost = u64::from(select.cost);
        let (within, optional) = match operand {
            Value::Optional(None) if select.how == How::Test => return Ok(Value::Bool(false)),
            Value::Optional(None) => return Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => (Value::clone(&value), true),
            value => (value, select.how == How::Optional),
        };
        if select.how == How::Test {
            self.pay(cost - 1)?;
            return Ok(Value::Bool(
                field(&within, &select.field).ok().flatten().is_some(),
            ));
        }
        let found = field(&within, &select.field)?;
        self.pay(cost - u64::from(optional && found.is_none()))?;
        match found {
            found if optional => Ok(Value::Optional(found.map(Arc::new))),
            Some(value) => Ok(value),
            None => Err(Error::no_such_key(&select.field)),
        }
    }

    fn index(&mut self, index: &'a Index) -> Result<Value<'a>> {
        let operand = self.node(&index.operand)?;
        let at = self.node(&index.index)?;
        self.cost = self.cost.saturating_add_signed(index.cost.into());
        self.pay(0)?;
        let (within, optional) = match operand {
            Value::Optional(None) => return Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => (Value::clone(&value), true),
            value => (value, index.optional),
        };
        match element(&within, &at)? {
            found if optional => Ok(Value::Optional(found.map(Arc::new))),
            Some(value) => Ok(value),
            None if matches!(within, Value::List(_)) => {
                Err(Error::new(format!("index out of bounds: {at}")))
            }
            None => Err(Error::no_such_key(&at)),
        }
    }

    /// `&&` and `||`: one term that is `decisive` settles it, whatever the other is.
    fn logical(&mut self, parts: &'a [Node; 2], decisive: bool) -> Result<Value<'a>> {
        let mut wrong = None;
        for part in parts {
            match absorb(self.node(part))? {
                Ok(Value::Bool(value)) if value == decisive => return Ok(Value::Bool(decisive)),
                Ok(Value::Bool(_)) => (),
                Ok(_) => wrong = wrong.or(Some(Error::NoOverload)),
                Err(error) => wrong = wrong.or(Some(error)),
            }
        }
        wrong.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    fn conditional(&mut self, conditional: &'a Conditional) -> Result<Value<'a>> {
        let Value::Bool(holds) = self.node(&conditional.condition)? else {
            return Err(Error::NoOverload);
        };
        let (branch, less) = &conditional.branches[usize::from(!holds)];
        let result = self.node(branch);
        self.cost = self.cost.saturating_sub((*less).into());
        result
    }

    fn equal(&mut self, parts: &'a [Node; 2], negated: bool) -> Result<Value<'a>> {
        let (one, other) = (absorb(self.node(&parts[0]))?, self.node(&parts[1]));
        let both = [one?, other?];
        self.pay(Price::Smaller.apply(&both, &Value::Null))?;
        Ok(Value::Bool(equal(&both[0], &both[1]) != negated))
    }

    fn or_else(&mut self, parts: &'a [Node; 2], value: bool) -> Result<Value<'a>> {
        match self.node(&parts[0])? {
            Value::Optional(None) => self.node(&parts[1]),
            Value::Optional(Some(found)) if value => Ok(Value::clone(&found)),
            found @ Value::Optional(_) => Ok(found),
            _ => Err(Error::NoOverload),
        }
    }

    fn call(&mut self, call: &'a Call) -> Result<Value<'a>> {
        match &*call.arguments {
            [] => self.apply(call, &[]),
            [one] => {
                let arguments = [self.node(one)?];
                self.apply(call, &arguments)
            }
            [one, other] => {
                let (one, other) = (absorb(self.node(one))?, self.node(other));
                self.apply(call, &[one?, other?])
            }
            all => {
                let arguments = self.nodes(all)?;
                self.apply(call, &arguments)
            }
        }
    }

    fn apply(&mut self, call: &'a Call, arguments: &[Value<'a>]) -> Result<Value<'a>> {
        let after = call.price.needs_result();
        // What can be counted before is paid before: what costs too much does not run.
        if !after {
            self.pay(call.price.apply(arguments, &Value::Null))?;
        }
        let result = apply(&call.functions, arguments)?;
        if after {
            self.pay(call.price.apply(arguments, &result))?;
        }
        Ok(result)
    }

    fn take(&mut self, slot: u32) -> Result<Value<'a>> {
        std::mem::replace(&mut self.locals[slot as usize], Ok(Value::Null))
    }

    fn append(&mut self, append: &'a Append) -> Result<Value<'a>> {
        let element = self.node(&append.element)?;
        self.pay(2 + LIST)?;
        match self.take(append.slot)? {
            Value::List(List::Made(mut items)) => {
                Arc::make_mut(&mut items).push(element);
                Ok(Value::List(List::Made(items)))
            }
            _ => Err(Error::NoOverload),
        }
    }

    fn insert(&mut self, insert: &'a Insert) -> Result<Value<'a>> {
        let entry = self.nodes(&insert.entry)?;
        self.pay(2)?;
        match self.take(insert.slot)? {
            Value::Map(Map::Made(mut entries)) => {
                insert_into(Arc::<Entries<'a>>::make_mut(&mut entries), &entry)?;
                Ok(Value::Map(Map::Made(entries)))
            }
            _ => Err(Error::NoOverload),
        }
    }

    fn message(&mut self, message: &'a Message) -> Result<Value<'a>> {
        let mut fields = Vec::with_capacity(message.fields.len());
        for (name, node, optional) in &message.fields {
            match self.node(node)? {
                value if !optional => fields.push((name.clone(), value)),
                Value::Optional(None) => (),
                Value::Optional(Some(value)) => fields.push((name.clone(), Value::clone(&value))),
                value => {
                    let text = format!(
                        "cannot initialize optional entry '{name}' from non-optional value {value}"
                    );
                    return Err(Error::new(text));
                }
            }
        }
        self.pay(MESSAGE)?;
        Ok(Value::Struct(Arc::new(Record {
            name: message.name.clone(),
            fields,
        })))
    }
}
