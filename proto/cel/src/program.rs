//! Programs: expressions as they run. Names are slots, functions are pointers, and what is constant
//! is computed.

mod cycle;
mod lower;
mod parts;
mod run;
mod scope;

use std::sync::Arc;

pub use run::Outcome;
pub use scope::Scope;

use crate::check::{Reference, check};
use crate::cost::{self, Price, Range};
use crate::environment::Environment;
use crate::issues::Issues;
use crate::library::Run;
use crate::types::Type;
use crate::value::Value;

/// An expression that is ready to run, any number of times and in any thread.
#[derive(Debug)]
pub struct Program {
    root: Node,
    result: Type,
    estimate: Range,
    /// The slots of the variables that it names.
    variables: Box<[u32]>,
}

impl Environment {
    /// Makes a program of an expression.
    ///
    /// # Errors
    /// Everything that is wrong with it, as upstream says it.
    pub fn compile(&self, text: &str) -> Result<Program, Issues> {
        let checked = check(self, text)?;
        let estimate = cost::estimate(self, &checked);
        let result = checked.of(&checked.root).clone();
        let slot = |reference: &Reference| {
            if let Reference::Variable(slot) = reference {
                Some(*slot)
            } else {
                None
            }
        };
        let variables = checked.references.values().filter_map(slot).collect();
        Ok(Program {
            root: lower::lower(&checked, text)?,
            result,
            estimate,
            variables,
        })
    }
}

impl Program {
    /// The type of what it gives.
    pub fn result(&self) -> &Type {
        &self.result
    }

    /// Whether it names the variable in this slot of its environment.
    pub fn uses(&self, slot: u32) -> bool {
        self.variables.contains(&slot)
    }

    /// What it can cost, given how large its data can be.
    pub fn estimate(&self) -> Range {
        self.estimate
    }
}

type Nodes = Box<[Node]>;

/// One step. What it costs beyond its parts stands with it where the price is not the same for all
/// of its kind.
#[derive(Debug)]
enum Node {
    Constant(Value<'static>),
    /// A variable of the scope.
    Variable {
        slot: u32,
        cost: u8,
    },
    /// A variable of a loop around.
    Local(u32),
    Select(Box<Select>),
    Index(Box<Index>),
    And(Box<[Node; 2]>),
    Or(Box<[Node; 2]>),
    Conditional(Box<Conditional>),
    Equal(Box<[Node; 2]>),
    NotEqual(Box<[Node; 2]>),
    /// Whether the loop goes on: an error does not stop it.
    NotFalse(Box<Node>),
    /// `a.or(b)` and `a.orValue(b)`: b runs only if a has no value.
    OrElse {
        parts: Box<[Node; 2]>,
        value: bool,
    },
    Call(Box<Call>),
    /// The accumulator with one more element. It is changed in place.
    Append(Box<Append>),
    /// The same for maps.
    Insert(Box<Insert>),
    List {
        elements: Nodes,
        optional: Box<[bool]>,
    },
    Map {
        entries: Nodes,
        optional: Box<[bool]>,
    },
    Message(Box<Message>),
    Loop(Box<Loop>),
    /// A value under a name: the next local variable.
    Bind(Box<[Node; 2]>),
}

#[derive(Debug)]
struct Select {
    operand: Node,
    field: Box<str>,
    how: How,
    cost: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum How {
    Value,
    /// `has()`
    Test,
    /// `a.?b`
    Optional,
}

#[derive(Debug)]
struct Index {
    operand: Node,
    index: Node,
    optional: bool,
    /// Beyond what its parts cost; upstream counts a name less when it is an index.
    cost: i8,
}

#[derive(Debug)]
struct Conditional {
    condition: Node,
    /// Each with what it costs less because it is a branch.
    branches: [(Node, u8); 2],
}

#[derive(Debug)]
struct Call {
    /// What the call can mean, tried in turn: more than one only where types are not known before.
    functions: Box<[Run]>,
    arguments: Nodes,
    price: Price,
}

#[derive(Debug)]
struct Append {
    slot: u32,
    element: Node,
}

#[derive(Debug)]
struct Insert {
    slot: u32,
    entry: Nodes,
}

#[derive(Debug)]
struct Message {
    name: Arc<str>,
    fields: Box<[(Arc<str>, Node, bool)]>,
}

#[derive(Debug)]
struct Loop {
    range: Node,
    start: Node,
    condition: Node,
    step: Node,
    result: Node,
    /// Whether both keys and values, or indexes and elements, are wanted.
    pairs: bool,
}
