//! What can be said of constants before the expression runs: dates, patterns and formats that are
//! none, and lists of unlike elements.

use super::Checked;
use crate::issues::Issues;
use crate::library::{check_format, regex};
use crate::syntax::tree::{Call, Expression, Kind, Literal};
use crate::types::Type;
use crate::value::{Value, convert};

pub(super) fn check(checked: &Checked, text: &str) -> Result<(), Issues> {
    let mut literals = Literals {
        checked,
        issues: Issues::new(text),
    };
    checked.root.visit(&mut |node| {
        if let Kind::Call(call) = &node.kind {
            literals.call(node, call);
        }
    });
    literals.alike(&checked.root);
    literals.issues.into_result()
}

struct Literals<'c> {
    checked: &'c Checked,
    issues: Issues,
}

impl Literals<'_> {
    fn wrong(&mut self, at: &Expression, message: String) {
        self.issues
            .add(Some(self.checked.offsets[at.id as usize]), message);
    }

    fn call(&mut self, node: &Expression, call: &Call) {
        let function = &*call.function;
        if function == "format" {
            return self.format(node, call);
        }
        let Some(argument) = call.arguments.first() else {
            return;
        };
        let Kind::Literal(literal) = &argument.kind else {
            return;
        };
        let good = match (function, literal) {
            ("duration", Literal::String(text)) => {
                convert(&Value::text(text.clone()), &Type::Duration).is_ok()
            }
            ("timestamp", Literal::String(text)) => {
                convert(&Value::text(text.clone()), &Type::Timestamp).is_ok()
            }
            ("timestamp", Literal::Int(seconds)) => {
                convert(&Value::Int(*seconds), &Type::Timestamp).is_ok()
            }
            ("matches", Literal::String(pattern)) => regex::compile(pattern).is_ok(),
            _ => true,
        };
        if !good {
            self.wrong(argument, format!("invalid {function} argument"));
        }
    }

    fn format(&mut self, node: &Expression, call: &Call) {
        let Some(Kind::Literal(Literal::String(format))) =
            call.target.as_ref().map(|target| &target.kind)
        else {
            return;
        };
        let Some(Kind::List(elements)) = call.arguments.first().map(|argument| &argument.kind)
        else {
            return;
        };
        let types: Vec<Type> = elements
            .iter()
            .map(|element| self.checked.of(&element.value).clone())
            .collect();
        if let Err((argument, message)) = check_format(format, &types) {
            self.wrong(
                argument.map_or(node, |argument| &elements[argument].value),
                message,
            );
        }
    }

    /// Elements of a list, keys and values of a map have one type each. Arguments of `format` need
    /// not.
    fn alike(&mut self, node: &Expression) {
        match &node.kind {
            Kind::Call(call) if &*call.function == "format" => return,
            Kind::List(elements) => {
                let all = elements
                    .iter()
                    .map(|element| (&element.value, element.optional));
                self.same(all.collect());
            }
            Kind::Map(entries) => {
                self.same(entries.iter().map(|entry| (&entry.key, false)).collect());
                self.same(
                    entries
                        .iter()
                        .map(|entry| (&entry.value, entry.optional))
                        .collect(),
                );
            }
            _ => (),
        }
        let mut children = Vec::new();
        node.children(&mut |child| children.push(child));
        for child in children {
            self.alike(child);
        }
    }

    fn same(&mut self, all: Vec<(&Expression, bool)>) {
        let of = |(expression, optional): &(&Expression, bool)| {
            let found = self.checked.of(expression);
            if *optional {
                found.unwrap_optional().0.clone()
            } else {
                found.clone()
            }
        };
        let Some(first) = all.first().map(of) else {
            return;
        };
        let other = all
            .iter()
            .map(|one| (one.0, of(one)))
            .find(|(_, found)| !alike(&first, found));
        if let Some((expression, found)) = other {
            self.wrong(
                expression,
                format!("expected type '{first}' but found '{found}'"),
            );
        }
    }
}

/// Whether two types are one, whatever open types within them became.
fn alike(one: &Type, other: &Type) -> bool {
    match (one, other) {
        (Type::Of(first), Type::Of(second)) => {
            first.constructor == second.constructor
                && first
                    .parameters
                    .iter()
                    .zip(&second.parameters)
                    .all(|(one, other)| alike(one, other))
        }
        (Type::Object(first), Type::Object(second)) => first.name == second.name,
        _ => one == other,
    }
}
