//! Makes the nodes that macros put into a tree. They stand where the macro was called.

use super::Parser;
use crate::syntax::tree::{
    ACCUMULATOR, Call, Comprehension, Element, Expression, Kind, Literal, Select,
};

pub(crate) struct Maker<'p, 't> {
    pub parser: &'p mut Parser<'t>,
    pub offset: u32,
    /// How deep the call is: what it stands for counts as much.
    pub depth: u16,
}

impl Maker<'_, '_> {
    pub fn node(&mut self, kind: Kind) -> Expression {
        Expression {
            id: self.parser.id(self.offset),
            depth: self.depth,
            kind,
        }
    }

    pub fn literal(&mut self, literal: Literal) -> Expression {
        self.node(Kind::Literal(literal))
    }

    pub fn ident(&mut self, name: &str) -> Expression {
        self.node(Kind::Ident(name.into()))
    }

    pub fn accumulator(&mut self) -> Expression {
        self.ident(ACCUMULATOR)
    }

    pub fn call(&mut self, function: &str, arguments: Vec<Expression>) -> Expression {
        self.node(Kind::Call(Box::new(Call {
            function: function.into(),
            target: None,
            arguments,
        })))
    }

    pub fn member(
        &mut self,
        function: &str,
        target: Expression,
        arguments: Vec<Expression>,
    ) -> Expression {
        self.node(Kind::Call(Box::new(Call {
            function: function.into(),
            target: Some(target),
            arguments,
        })))
    }

    pub fn list(&mut self, elements: Vec<Expression>) -> Expression {
        let elements = elements.into_iter().map(|value| Element {
            value,
            optional: false,
        });
        let elements = elements.collect();
        self.node(Kind::List(elements))
    }

    pub fn broken(&mut self, at: u32, message: &str) -> Expression {
        let offset = self.parser.offset(at);
        self.parser.issues.add(Some(offset), message);
        self.node(Kind::Broken)
    }

    /// The same with numbers of its own: types are kept by number.
    pub fn copy(&mut self, of: &Expression) -> Expression {
        if self.parser.is_full() {
            return self.node(Kind::Broken);
        }
        let id = self.parser.id(self.parser.offset(of.id));
        let kind = match &of.kind {
            Kind::Select(it) => Kind::Select(Box::new(Select {
                operand: self.copy(&it.operand),
                field: it.field.clone(),
                test: it.test,
            })),
            Kind::Call(it) => Kind::Call(Box::new(Call {
                function: it.function.clone(),
                target: it.target.as_ref().map(|target| self.copy(target)),
                arguments: it
                    .arguments
                    .iter()
                    .map(|argument| self.copy(argument))
                    .collect(),
            })),
            Kind::List(it) => Kind::List(
                it.iter()
                    .map(|one| Element {
                        value: self.copy(&one.value),
                        optional: one.optional,
                    })
                    .collect(),
            ),
            Kind::Map(it) => {
                let mut entries = it.clone();
                for entry in &mut entries {
                    (entry.key, entry.value) = (self.copy(&entry.key), self.copy(&entry.value));
                }
                Kind::Map(entries)
            }
            Kind::Struct(name, it) => {
                let mut fields = it.clone();
                for field in &mut fields {
                    field.id = self.parser.id(self.parser.offset(field.id));
                    field.value = self.copy(&field.value);
                }
                Kind::Struct(name.clone(), fields)
            }
            Kind::Comprehension(it) => Kind::Comprehension(Box::new(Comprehension {
                variable: it.variable.clone(),
                second: it.second.clone(),
                range: self.copy(&it.range),
                accumulator: it.accumulator.clone(),
                start: self.copy(&it.start),
                condition: self.copy(&it.condition),
                step: self.copy(&it.step),
                result: self.copy(&it.result),
            })),
            other => other.clone(),
        };
        Expression {
            id,
            depth: of.depth,
            kind,
        }
    }
}
