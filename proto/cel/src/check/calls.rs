//! Which functions a call can mean, and what comes out of them.

use super::unify::instantiate;
use super::{Checker, Reference};
use crate::library::{self, Overload};
use crate::syntax::tree::{Call, Expression, Kind, Literal, operator};
use crate::types::Type;

impl Checker<'_> {
    pub(super) fn call(&mut self, expression: &Expression, call: &Call) -> Type {
        if &*call.function == operator::OPTIONAL_SELECT {
            return self.optional_select(expression, call);
        }
        let mut arguments: Vec<Type> = call
            .arguments
            .iter()
            .map(|argument| self.check(argument))
            .collect();
        let name = call.function.trim_start_matches('.');
        let Some(target) = &call.target else {
            return match library::find(name) {
                Some(overloads) => self.resolve(expression, name, overloads, &arguments, false),
                None => self.undeclared(expression.id, &call.function),
            };
        };
        // `math.abs(x)` is a function with a point in its name, `x.size()` one that is called on x.
        if let Some(prefix) = target.qualified_name() {
            let qualified = format!("{prefix}.{name}");
            if let Some(overloads) = library::find(qualified.trim_start_matches('.')) {
                return self.resolve(expression, &qualified, overloads, &arguments, false);
            }
        }
        arguments.insert(0, self.check(target));
        match library::find(name) {
            Some(overloads) => self.resolve(expression, name, overloads, &arguments, true),
            None => self.undeclared(expression.id, name),
        }
    }

    fn optional_select(&mut self, expression: &Expression, call: &Call) -> Type {
        let Kind::Literal(Literal::String(field)) = &call.arguments[1].kind else {
            unreachable!("the parser puts a field's name there");
        };
        self.types[call.arguments[1].id as usize] = Type::String;
        self.field(expression, &call.arguments[0], field, true)
    }

    fn resolve(
        &mut self,
        call: &Expression,
        name: &str,
        overloads: &'static [Overload],
        arguments: &[Type],
        member: bool,
    ) -> Type {
        if name == operator::AND || name == operator::OR {
            return self.logical(call, overloads, arguments);
        }
        let mut result: Option<Type> = None;
        let mut fitting = Vec::new();
        for overload in overloads
            .iter()
            .filter(|overload| overload.member == member)
        {
            if overload.arguments.len() != arguments.len() {
                continue;
            }
            let mut letters = Vec::new();
            let wanted: Vec<Type> = overload
                .arguments
                .iter()
                .map(|one| instantiate(&mut self.unifier, &mut letters, one))
                .collect();
            if !self.unifier.fits_all(arguments, &wanted) {
                continue;
            }
            fitting.push(overload);
            let made = instantiate(&mut self.unifier, &mut letters, &overload.result);
            let made = self.unifier.resolve(&made, false);
            result = Some(match result {
                Some(known) if known.is_dyn() || known == made => known,
                Some(_) => Type::Dyn,
                None => made,
            });
        }
        if let Some(result) = result {
            self.references
                .insert(call.id, Reference::Functions(fitting));
            return result;
        }
        let shown: Vec<String> = arguments
            .iter()
            .map(|one| self.unifier.resolve(one, true).to_string())
            .collect();
        let signature = match &shown[..] {
            [target, arguments @ ..] if member => format!("{target}.({})", arguments.join(", ")),
            arguments => format!("({})", arguments.join(", ")),
        };
        self.wrong(
            call.id,
            format!("found no matching overload for '{name}' applied to '{signature}'"),
        );
        Type::Error
    }

    fn logical(
        &mut self,
        call: &Expression,
        overloads: &'static [Overload],
        arguments: &[Type],
    ) -> Type {
        let Kind::Call(parts) = &call.kind else {
            unreachable!("a call is looked at")
        };
        let mut result = Type::Bool;
        for (argument, found) in parts.arguments.iter().zip(arguments) {
            if !self.unifier.fits(found, &Type::Bool) {
                self.mismatch(argument.id, &Type::Bool, found);
                result = Type::Error;
            }
        }
        self.references
            .insert(call.id, Reference::Functions(overloads.iter().collect()));
        result
    }
}
