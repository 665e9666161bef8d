//! What one request of `why` or `plan` may keep of parsed objects, which are ten to sixty times as
//! large as their JSON.

use std::cell::Cell;

use apiserver_registry::user::User;
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::model::Object;

const OF_TENANT: usize = 64 << 20;
/// An administrator's request gets the machine's memory divided by this, but at least a tenant's
/// limit and at most the maximum.
const ADMINISTRATOR_DIVISOR: usize = 8;
const MAX_OF_ADMINISTRATOR: usize = 1 << 30;

pub struct Memory {
    limit: usize,
    used: Cell<usize>,
}

impl Memory {
    pub fn of(user: &User, machine_bytes: usize) -> Memory {
        let of_administrator =
            (machine_bytes / ADMINISTRATOR_DIVISOR).clamp(OF_TENANT, MAX_OF_ADMINISTRATOR);
        Memory {
            limit: if user.in_group(User::MASTERS) {
                of_administrator
            } else {
                OF_TENANT
            },
            used: Cell::new(0),
        }
    }

    /// Counts so many copies of an object. Nothing is given back before the request ends.
    pub fn take(&self, object: &impl Footprint, copies: usize) -> Result<(), StatusError> {
        self.used.set(self.used.get() + copies * object.bytes());
        self.check()
    }

    /// The objects up to the first that does not fit. Then the request fails at its next
    /// [`check`](Self::check).
    pub fn keep<T: Footprint>(&self, objects: impl IntoIterator<Item = T>) -> Vec<T> {
        objects
            .into_iter()
            .take_while(|object| self.take(object, 1).is_ok())
            .collect()
    }

    /// The same for objects that are dropped again soon: they have to fit, and do not count
    /// afterwards.
    pub fn hold<T: Footprint>(&self, objects: impl IntoIterator<Item = T>) -> Vec<T> {
        let (before, objects) = (self.used.get(), self.keep(objects));
        if self.check().is_ok() {
            self.used.set(before);
        }
        objects
    }

    pub fn check(&self) -> Result<(), StatusError> {
        if self.used.get() <= self.limit {
            return Ok(());
        }
        Err(StatusError::request_entity_too_large(format!(
            "this needs more than the {} MiB of memory that your request may take: ask about fewer or smaller objects",
            self.limit >> 20
        )))
    }
}

pub trait Footprint {
    /// Estimates the memory of a parsed object.
    fn bytes(&self) -> usize;
}

impl Footprint for Value {
    fn bytes(&self) -> usize {
        size(self)
    }
}

impl<T: Object> Footprint for T {
    /// The object holds its JSON and copies of its texts, and at most one struct or string for each
    /// brace or comma.
    fn bytes(&self) -> usize {
        2 * self.json.len() + 64 * memchr::memchr2_iter(b'{', b',', &self.json).count()
    }
}

fn size(value: &Value) -> usize {
    /// A map has room for at least this many members, each with its name, its hash and a slot in
    /// the index.
    const MIN_MEMBERS: usize = 3;
    const MEMBER: usize = size_of::<Value>() + size_of::<String>() + 2 * size_of::<usize>();
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items
            .iter()
            .map(|item| size_of::<Value>() + size(item))
            .sum(),
        Value::Object(members) if !members.is_empty() => {
            let own: usize = members
                .iter()
                .map(|(name, value)| name.len() + size(value))
                .sum();
            own + members.len().max(MIN_MEMBERS) * MEMBER
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_objects_end_at_the_limit_and_fail_the_request() {
        let (memory, mebibyte) = (
            Memory::of(&User::new("ann", &[]), usize::MAX),
            Value::from("x".repeat(1 << 20)),
        );
        for _ in 0..2 {
            assert_eq!(
                memory.hold(std::iter::repeat_n(mebibyte.clone(), 64)).len(),
                64
            );
        }
        assert!(memory.check().is_ok());
        assert_eq!(memory.hold(std::iter::repeat(mebibyte)).len(), 64);
        assert_eq!(memory.check().map_err(|error| error.code()), Err(413));
    }

    #[test]
    fn an_administrator_gets_an_eighth_of_the_machine() {
        let administrator = User::new("root", &[User::MASTERS]);
        let limits = [256 << 20, 1 << 30, 64 << 30]
            .map(|machine| Memory::of(&administrator, machine).limit >> 20);
        assert_eq!(limits, [64, 128, 1024]);
    }
}
