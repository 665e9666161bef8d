//! The tree of an expression. Each node has a number, by which the checker keeps types and the
//! parser keeps positions.

use std::sync::Arc;

/// The names of operators, as they stand in the tree and in messages.
pub(crate) mod operator {
    pub const CONDITIONAL: &str = "_?_:_";
    pub const AND: &str = "_&&_";
    pub const OR: &str = "_||_";
    pub const NOT: &str = "!_";
    pub const EQUALS: &str = "_==_";
    pub const NOT_EQUALS: &str = "_!=_";
    pub const ADD: &str = "_+_";
    pub const NEGATE: &str = "-_";
    pub const INDEX: &str = "_[_]";
    pub const OPTIONAL_INDEX: &str = "_[?_]";
    pub const OPTIONAL_SELECT: &str = "_?._";
    pub const NOT_STRICTLY_FALSE: &str = "@not_strictly_false";
    pub const MAP_INSERT: &str = "cel.@mapInsert";
}

/// The variable in which a comprehension gathers its result. No expression can name it.
pub(crate) const ACCUMULATOR: &str = "@result";

pub(crate) type Name = Arc<str>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
}

#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub id: u32,
    /// How deep the tree below is, counted as upstream counts it.
    pub depth: u16,
    pub kind: Kind,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Literal(Literal),
    Ident(Name),
    Select(Box<Select>),
    Call(Box<Call>),
    List(Vec<Element>),
    Map(Vec<Entry>),
    Struct(Name, Vec<Field>),
    Comprehension(Box<Comprehension>),
    /// Stands where an issue was found.
    Broken,
}

#[derive(Clone, Debug)]
pub(crate) struct Select {
    pub operand: Expression,
    pub field: Name,
    /// `has(operand.field)`
    pub test: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub function: Name,
    pub target: Option<Expression>,
    pub arguments: Vec<Expression>,
}

/// `?value` in a list is optional: it is left out where it has no value.
#[derive(Clone, Debug)]
pub(crate) struct Element {
    pub value: Expression,
    pub optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub key: Expression,
    pub value: Expression,
    pub optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub id: u32,
    pub name: Name,
    pub value: Expression,
    pub optional: bool,
}

/// A loop over `range`: while `condition` holds, `step` gives the accumulator its next value;
/// `result` is what comes out.
#[derive(Clone, Debug)]
pub(crate) struct Comprehension {
    pub variable: Name,
    pub second: Option<Name>,
    pub range: Expression,
    pub accumulator: Name,
    pub start: Expression,
    pub condition: Expression,
    pub step: Expression,
    pub result: Expression,
}

impl Expression {
    /// `a.b.c` as a name, where the expression is nothing else.
    pub fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            Kind::Ident(name) => Some(name.to_string()),
            Kind::Select(select) if !select.test => {
                let mut name = select.operand.qualified_name()?;
                name.push('.');
                name.push_str(&select.field);
                Some(name)
            }
            _ => None,
        }
    }

    /// Calls `see` with this node and all below it, parents first.
    pub fn visit<'a>(&'a self, see: &mut impl FnMut(&'a Expression)) {
        see(self);
        self.children(&mut |child| child.visit(see));
    }

    pub fn children<'a>(&'a self, see: &mut impl FnMut(&'a Expression)) {
        match &self.kind {
            Kind::Literal(_) | Kind::Ident(_) | Kind::Broken => (),
            Kind::Select(select) => see(&select.operand),
            Kind::Call(call) => call.target.iter().chain(&call.arguments).for_each(see),
            Kind::List(elements) => elements.iter().for_each(|element| see(&element.value)),
            Kind::Map(entries) => entries.iter().for_each(|entry| {
                see(&entry.key);
                see(&entry.value);
            }),
            Kind::Struct(_, fields) => fields.iter().for_each(|field| see(&field.value)),
            Kind::Comprehension(it) => {
                [&it.range, &it.start, &it.condition, &it.step, &it.result]
                    .into_iter()
                    .for_each(see);
            }
        }
    }
}
