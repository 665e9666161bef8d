//! Finds the type of every part of an expression, what each name stands for, and which functions a
//! call can mean.

mod calls;
mod literals;
mod unify;

use std::collections::HashMap;

use crate::environment::Environment;
use crate::issues::Issues;
use crate::library::Overload;
use crate::syntax::tree::{Comprehension, Expression, Kind, Literal, Name, Select};
use crate::syntax::{Parsing, parse};
use crate::types::{Constructor, Type};
use unify::{Unifier, general};

/// What a node of the tree was found to mean.
#[derive(Clone, Debug)]
pub(crate) enum Reference {
    /// A variable of the environment, by its slot there.
    Variable(u32),
    /// A variable of a loop, by its slot among all that surround the node.
    Local(u32),
    /// A type's name.
    Type(Type),
    /// The functions that a call can mean.
    Functions(Vec<&'static Overload>),
}

/// An expression of which all is known.
#[derive(Debug)]
pub(crate) struct Checked {
    pub root: Expression,
    pub offsets: Vec<u32>,
    /// The type of each node, indexed by node number.
    pub types: Vec<Type>,
    pub references: HashMap<u32, Reference>,
}

impl Checked {
    pub fn of(&self, expression: &Expression) -> &Type {
        &self.types[expression.id as usize]
    }

    pub fn overloads(&self, call: &Expression) -> &[&'static Overload] {
        match self.references.get(&call.id) {
            Some(Reference::Functions(overloads)) => overloads,
            _ => &[],
        }
    }
}

/// Reads and checks an expression.
///
/// # Errors
/// Everything that is wrong with it.
pub(crate) fn check(environment: &Environment, text: &str) -> Result<Checked, Issues> {
    let Parsing { root, offsets } = parse(text, environment.has_bind)?;
    let mut checker = Checker {
        environment,
        offsets: &offsets,
        issues: Issues::new(text),
        types: vec![Type::Error; offsets.len()],
        references: HashMap::new(),
        unifier: Unifier::default(),
        locals: Vec::new(),
    };
    checker.check(&root);
    let Checker {
        types,
        references,
        unifier,
        issues,
        ..
    } = checker;
    issues.into_result()?;
    let types = types
        .iter()
        .map(|found| unifier.resolve(found, true))
        .collect();
    let checked = Checked {
        root,
        offsets,
        types,
        references,
    };
    literals::check(&checked, text)?;
    Ok(checked)
}

struct Checker<'e> {
    environment: &'e Environment,
    offsets: &'e [u32],
    issues: Issues,
    types: Vec<Type>,
    references: HashMap<u32, Reference>,
    unifier: Unifier,
    /// The variables of the loops around, the innermost last.
    locals: Vec<(Name, Type)>,
}

impl Checker<'_> {
    fn wrong(&mut self, id: u32, message: String) {
        self.issues.add(Some(self.offsets[id as usize]), message);
    }

    fn undeclared(&mut self, id: u32, name: &str) -> Type {
        self.wrong(
            id,
            format!("undeclared reference to '{name}' (in container '')"),
        );
        Type::Error
    }

    fn mismatch(&mut self, id: u32, wanted: &Type, found: &Type) {
        self.wrong(id, format!("expected type '{wanted}' but found '{found}'"));
    }

    fn check(&mut self, expression: &Expression) -> Type {
        let found = self.find(expression);
        self.types[expression.id as usize] = found.clone();
        found
    }

    fn find(&mut self, expression: &Expression) -> Type {
        match &expression.kind {
            Kind::Broken => Type::Error,
            Kind::Literal(literal) => match literal {
                Literal::Null => Type::Null,
                Literal::Bool(_) => Type::Bool,
                Literal::Int(_) => Type::Int,
                Literal::Uint(_) => Type::Uint,
                Literal::Double(_) => Type::Double,
                Literal::String(_) => Type::String,
                Literal::Bytes(_) => Type::Bytes,
            },
            Kind::Ident(name) => match self.name(expression.id, name) {
                Some(found) => found,
                None => self.undeclared(expression.id, name),
            },
            Kind::Select(select) => self.select(expression, select),
            Kind::Call(call) => self.call(expression, call),
            Kind::List(elements) => {
                let mut all = None;
                for element in elements {
                    let found = self.check(&element.value);
                    let found = self.unwrapped(&element.value, found, element.optional);
                    all = Some(self.join(&element.value, all, found));
                }
                Type::list(all.unwrap_or_else(|| self.unifier.open()))
            }
            Kind::Map(entries) => {
                let (mut keys, mut values) = (None, None);
                for entry in entries {
                    let key = self.check(&entry.key);
                    keys = Some(self.join(&entry.key, keys, key));
                    let value = self.check(&entry.value);
                    let value = self.unwrapped(&entry.value, value, entry.optional);
                    values = Some(self.join(&entry.value, values, value));
                }
                let mut open = |found: Option<Type>| found.unwrap_or_else(|| self.unifier.open());
                Type::map(open(keys), open(values))
            }
            Kind::Struct(name, fields) => {
                let Some(message) = self.environment.message(name) else {
                    return self.undeclared(expression.id, name);
                };
                for field in fields {
                    let value = self.check(&field.value);
                    let value = self.unwrapped(&field.value, value, field.optional);
                    let name = &field.name;
                    match message.field(name) {
                        None => self.wrong(field.id, format!("undefined field '{name}'")),
                        Some(wanted) if !self.unifier.fits(&wanted, &value) => self.wrong(
                            field.id,
                            format!("expected type of field '{name}' is '{wanted}' but provided type is '{value}'"),
                        ),
                        Some(_) => (),
                    }
                }
                Type::Message(name.trim_start_matches('.').into())
            }
            Kind::Comprehension(it) => self.comprehension(it),
        }
    }

    /// What a name stands for, if it is declared.
    fn name(&mut self, id: u32, name: &str) -> Option<Type> {
        let plain = name.strip_prefix('.');
        let local = self.locals.iter().rposition(|(known, _)| **known == *name);
        if let Some(slot) = local {
            self.references.insert(id, Reference::Local(slot as u32));
            return Some(self.locals[slot].1.clone());
        }
        let name = plain.unwrap_or(name);
        if let Some((slot, variable)) = self.environment.find(name) {
            self.references.insert(id, Reference::Variable(slot));
            return Some(variable.clone());
        }
        let named = named_type(name)?;
        self.references.insert(id, Reference::Type(named.clone()));
        Some(Type::of(Constructor::Type, vec![named]))
    }

    fn select(&mut self, expression: &Expression, select: &Select) -> Type {
        if let Some(qualified) = expression.qualified_name()
            && let Some(found) = self.name(expression.id, &qualified)
        {
            return found;
        }
        let found = self.field(expression, &select.operand, &select.field, false);
        if select.test { Type::Bool } else { found }
    }

    fn field(
        &mut self,
        expression: &Expression,
        operand: &Expression,
        field: &str,
        optional: bool,
    ) -> Type {
        let operand = self.check(operand);
        let operand = self.unifier.resolve(&operand, false);
        let (within, was_optional) = operand.unwrap_optional();
        let found = match within {
            Type::Object(object) => match object.field(field) {
                Some(field) => field.schema.value_type(),
                None => {
                    self.wrong(expression.id, format!("undefined field '{field}'"));
                    Type::Error
                }
            },
            Type::Message(name) => {
                let found = self
                    .environment
                    .message(name)
                    .and_then(|message| message.field(field));
                found.unwrap_or(Type::Dyn)
            }
            Type::Variable(_) => {
                // What it is must not be settled by what is done with one field.
                self.unifier.fits(&Type::Dyn, within);
                Type::Dyn
            }
            Type::Dyn | Type::Error => Type::Dyn,
            other => match other.generic(Constructor::Map) {
                Some(parameters) => parameters[1].clone(),
                None => {
                    self.wrong(
                        expression.id,
                        format!("type '{within}' does not support field selection"),
                    );
                    Type::Dyn
                }
            },
        };
        let found = self.unifier.resolve(&found, false);
        if optional || was_optional {
            Type::optional(found)
        } else {
            found
        }
    }

    /// The type within an optional, for what stands behind a question mark.
    fn unwrapped(&mut self, expression: &Expression, found: Type, optional: bool) -> Type {
        if !optional {
            return found;
        }
        let (within, was_optional) = found.unwrap_optional();
        if !was_optional && !found.is_dyn() {
            self.mismatch(expression.id, &Type::optional(found.clone()), &found);
        }
        within.clone()
    }

    /// The type of all elements so far and one more.
    fn join(&mut self, expression: &Expression, all: Option<Type>, one: Type) -> Type {
        let Some(all) = all else { return one };
        if self.unifier.fits(&all, &one) {
            return general(&all, &one);
        }
        self.mismatch(expression.id, &all, &one);
        Type::Error
    }

    fn comprehension(&mut self, it: &Comprehension) -> Type {
        let range = self.check(&it.range);
        let start = self.check(&it.start);
        let range = self.unifier.resolve(&range, false);
        let (first, second) = match (
            range.generic(Constructor::List),
            range.generic(Constructor::Map),
        ) {
            (Some(element), _) if it.second.is_some() => (Type::Int, element[0].clone()),
            (Some(element), _) => (element[0].clone(), Type::Error),
            (_, Some(entry)) => (entry[0].clone(), entry[1].clone()),
            _ if matches!(range, Type::Dyn | Type::Error | Type::Variable(_)) => {
                self.unifier.fits(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            _ => {
                let rule = "cannot be range of a comprehension (must be list, map, or dynamic)";
                self.wrong(it.range.id, format!("expression of type '{range}' {rule}"));
                (Type::Error, Type::Error)
            }
        };
        let outside = self.locals.len();
        self.locals.push((it.accumulator.clone(), start.clone()));
        self.locals.push((it.variable.clone(), first));
        self.locals
            .extend(it.second.clone().map(|name| (name, second)));
        for (part, wanted) in [(&it.condition, &Type::Bool), (&it.step, &start)] {
            let found = self.check(part);
            if !self.unifier.fits(wanted, &found) {
                self.mismatch(part.id, wanted, &found);
            }
        }
        self.locals.truncate(outside + 1);
        let result = self.check(&it.result);
        self.locals.truncate(outside);
        self.unifier.resolve(&result, false)
    }
}

/// The types that expressions can name.
fn named_type(name: &str) -> Option<Type> {
    Some(match name {
        "bool" | "bytes" | "double" | "int" | "string" | "uint" | "net.IP" | "net.CIDR" => {
            Type::parse(name)
        }
        "null_type" => Type::Null,
        "google.protobuf.Duration" => Type::Duration,
        "google.protobuf.Timestamp" => Type::Timestamp,
        "list" => Type::list(Type::Dyn),
        "map" => Type::map(Type::Dyn, Type::Dyn),
        "type" => Type::of(Constructor::Type, vec![Type::Dyn]),
        "optional_type" => Type::optional(Type::Dyn),
        _ => return None,
    })
}
