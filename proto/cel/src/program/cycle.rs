//! Loops over lists and maps: what `all`, `map` and their like come to.

use super::run::{Result, Run, absorb};
use super::{Loop, Node};
use crate::error::Error;
use crate::value::Value;

impl<'a> Run<'a, '_> {
    pub(super) fn cycle(&mut self, it: &'a Loop) -> Result<Value<'a>> {
        let range = self.node(&it.range)?;
        let start = self.node(&it.start)?;
        let accumulator = self.locals.len();
        self.locals.push(Ok(start));
        let done = match &range {
            Value::List(list) => {
                let items = list.iter().enumerate().map(|(at, item)| match item {
                    Ok(item) if it.pairs => Ok([Value::Int(at as i64), item]),
                    item => Ok([item?, Value::Null]),
                });
                self.steps(it, accumulator, items)
            }
            Value::Map(map) => {
                let entries = map.keys().into_iter().map(|key| {
                    let value = if it.pairs {
                        map.get(&key)?.unwrap_or(Value::Null)
                    } else {
                        Value::Null
                    };
                    Ok([key, value])
                });
                self.steps(it, accumulator, entries)
            }
            other => Err(Error::new(format!(
                "got '{}', expected iterable type",
                other.type_of()
            ))),
        };
        self.locals.truncate(accumulator + 1);
        let result = done.and_then(|()| self.node(&it.result));
        self.locals.truncate(accumulator);
        result
    }

    fn steps(
        &mut self,
        it: &'a Loop,
        accumulator: usize,
        items: impl Iterator<Item = Result<[Value<'a>; 2]>>,
    ) -> Result<()> {
        // Only these can make a good value of an accumulator that is an error.
        let absorbs = matches!(it.step, Node::And(_) | Node::Or(_));
        for item in items {
            self.locals.truncate(accumulator + 1);
            let [first, second] = item?;
            self.locals.push(Ok(first));
            if it.pairs {
                self.locals.push(Ok(second));
            }
            if !matches!(self.node(&it.condition)?, Value::Bool(true)) {
                break;
            }
            let next = absorb(self.node(&it.step))?;
            let failed = next.is_err();
            self.locals[accumulator] = next;
            if failed && !absorbs {
                break;
            }
        }
        Ok(())
    }
}
