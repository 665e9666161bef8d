//! Which type may stand for which, and what types that were open become by it. cel-go's rules, step
//! by step, so that the same expressions have the same types.

use crate::types::{Constructor, Type};

/// What the checker has found for its open types.
#[derive(Debug, Default)]
pub(super) struct Unifier {
    found: Vec<Option<Type>>,
    /// What was changed and what stood there, to take back a try that failed.
    changed: Vec<(u32, Option<Type>)>,
}

impl Unifier {
    pub fn open(&mut self) -> Type {
        self.found.push(None);
        Type::Variable(self.found.len() as u32 - 1)
    }

    fn find(&self, of: &Type) -> Option<&Type> {
        match of {
            Type::Variable(number) => self.found[*number as usize].as_ref(),
            _ => None,
        }
    }

    fn set(&mut self, variable: &Type, to: Type) {
        if let Type::Variable(number) = variable {
            let before = self.found[*number as usize].replace(to);
            self.changed.push((*number, before));
        }
    }

    /// Whether all of `given` may stand for `wanted`, one by one. Nothing changes if they may not.
    pub fn fits_all(&mut self, given: &[Type], wanted: &[Type]) -> bool {
        self.changed.clear();
        let fits = given.len() == wanted.len()
            && given
                .iter()
                .zip(wanted)
                .all(|(one, other)| self.assign(one, other));
        if !fits {
            while let Some((number, before)) = self.changed.pop() {
                self.found[number as usize] = before;
            }
        }
        fits
    }

    pub fn fits(&mut self, one: &Type, other: &Type) -> bool {
        self.fits_all(std::slice::from_ref(one), std::slice::from_ref(other))
    }

    fn assign(&mut self, one: &Type, other: &Type) -> bool {
        if let Type::Variable(_) = other {
            let (valid, known) = self.substitutes(one, other);
            if valid || known {
                return valid;
            }
        }
        if let Type::Variable(_) = one {
            return self.substitutes(other, one).0;
        }
        if one.is_dyn_or_error() || other.is_dyn_or_error() {
            return true;
        }
        match (one, other) {
            (Type::Null, _) => other.is_nullable(),
            (_, Type::Null) => one.is_nullable(),
            (Type::Of(first), Type::Of(second)) => {
                first.constructor == second.constructor
                    && (first.constructor == Constructor::Type
                        || first
                            .parameters
                            .iter()
                            .zip(&second.parameters)
                            .all(|(one, other)| self.assign(one, other)))
            }
            (Type::Object(first), Type::Object(second)) => first.name == second.name,
            _ => one == other,
        }
    }

    /// Whether `given` may be what the open type is, and whether that had been found before.
    fn substitutes(&mut self, given: &Type, open: &Type) -> (bool, bool) {
        if given == open {
            return (true, true);
        }
        if let Some(known) = self.find(open).cloned() {
            if *given == known {
                return (true, true);
            }
            if !self.assign(given, &known) {
                return (false, true);
            }
            let general = general(given, &known);
            if !self.refers(&general, open) {
                self.set(open, general);
            }
            return (true, true);
        }
        let free = !self.refers(given, open);
        if free {
            self.set(open, given.clone());
        }
        (free, false)
    }

    /// Whether the open type is a part of `within`.
    fn refers(&self, within: &Type, open: &Type) -> bool {
        within == open
            || match within {
                Type::Variable(_) => self
                    .find(within)
                    .is_some_and(|found| self.refers(found, open)),
                Type::Of(generic) => generic
                    .parameters
                    .iter()
                    .any(|parameter| self.refers(parameter, open)),
                _ => false,
            }
    }

    /// The type with all that was found put in. What is still open becomes dynamic if `close` says
    /// so.
    pub fn resolve(&self, of: &Type, close: bool) -> Type {
        match of {
            Type::Variable(_) => match self.find(of) {
                Some(found) => self.resolve(found, close),
                None if close => Type::Dyn,
                None => of.clone(),
            },
            Type::Of(generic) => {
                let parameters = generic
                    .parameters
                    .iter()
                    .map(|parameter| self.resolve(parameter, close))
                    .collect();
                Type::of(generic.constructor, parameters)
            }
            _ => of.clone(),
        }
    }
}

/// The one of two types that takes more.
pub(super) fn general(one: &Type, other: &Type) -> Type {
    if is_as_general(one, other) {
        one.clone()
    } else {
        other.clone()
    }
}

fn is_as_general(one: &Type, other: &Type) -> bool {
    let open = |of: &Type| matches!(of, Type::Dyn | Type::Variable(_));
    if open(one) || open(other) {
        return open(one);
    }
    match (one, other) {
        (Type::Of(first), Type::Of(second)) => {
            first.constructor == second.constructor
                && (first.constructor == Constructor::Type
                    || first
                        .parameters
                        .iter()
                        .zip(&second.parameters)
                        .all(|(one, other)| is_as_general(one, other)))
        }
        _ => one == other,
    }
}

/// A function's types with fresh open types for its letters.
pub(super) fn instantiate(
    unifier: &mut Unifier,
    letters: &mut Vec<(char, Type)>,
    declared: &Type,
) -> Type {
    match declared {
        Type::Parameter(letter) => {
            if let Some((_, known)) = letters.iter().find(|(known, _)| known == letter) {
                return known.clone();
            }
            let open = unifier.open();
            letters.push((*letter, open.clone()));
            open
        }
        Type::Of(generic) => {
            let parameters = generic
                .parameters
                .iter()
                .map(|one| instantiate(unifier, letters, one))
                .collect();
            Type::of(generic.constructor, parameters)
        }
        _ => declared.clone(),
    }
}
