//! The values of an environment's variables for one run, or for several that belong together.

use std::cell::{Cell, RefCell};

use super::Program;
use crate::error::Error;
use crate::value::Value;

/// Values of variables, in the order in which the environment declares them. A variable may be an
/// expression itself: it runs when it is used first, once.
#[derive(Debug, Default)]
pub struct Scope<'a> {
    slots: Vec<Slot<'a>>,
    spent: Cell<u64>,
}

#[derive(Debug)]
enum Slot<'a> {
    Value(Value<'a>),
    Program(&'a str, &'a Program, RefCell<State<'a>>),
    /// A variable that could not be had.
    Failed(Error),
}

#[derive(Debug)]
enum State<'a> {
    New,
    Running,
    Done(Result<Value<'a>, Error>),
}

impl<'a> Scope<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    /// The next variable's value.
    #[must_use]
    pub fn with(mut self, value: Value<'a>) -> Self {
        self.slots.push(Slot::Value(value));
        self
    }

    /// The next variable is what a program gives. Errors call it by this name.
    #[must_use]
    pub fn with_program(mut self, name: &'a str, program: &'a Program) -> Self {
        self.slots
            .push(Slot::Program(name, program, RefCell::new(State::New)));
        self
    }

    /// The next variable has no value: an expression that uses it fails with this.
    #[must_use]
    pub fn with_error(mut self, error: Error) -> Self {
        self.slots.push(Slot::Failed(error));
        self
    }

    /// What programs behind variables have cost since this was asked last.
    pub fn take_spent(&self) -> u64 {
        self.spent.take()
    }

    pub(super) fn get(&self, slot: u32) -> Result<Value<'a>, Error> {
        match self.slots.get(slot as usize) {
            Some(Slot::Value(value)) => Ok(value.clone()),
            Some(Slot::Failed(error)) => Err(error.clone()),
            Some(Slot::Program(name, program, state)) => {
                match &*state.borrow() {
                    State::Done(result) => return result.clone(),
                    State::Running => return Err(Error::text("a variable refers to itself")),
                    State::New => (),
                }
                state.replace(State::Running);
                let outcome = program.run(self);
                self.spent
                    .set(self.spent.get().saturating_add(outcome.cost));
                let result = outcome.result.map_err(|error| {
                    Error::new(format!(
                        "composited variable {name:?} fails to evaluate: {error}"
                    ))
                });
                state.replace(State::Done(result.clone()));
                result
            }
            None => Err(Error::text("no such attribute(s)")),
        }
    }
}
