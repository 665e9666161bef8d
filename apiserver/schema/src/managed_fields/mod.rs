//! Field ownership in `metadata.managedFields`, and the merge of server-side apply that rests on
//! it.
//!
//! An object is compared, merged and pruned by its kind's schema, which says what is owned as a
//! whole and by which keys the items of a list are told apart. Where there is no schema, maps are
//! owned by their members and lists as a whole.

mod apply;
mod compare;
mod entries;
mod last_applied;
mod list;
mod merge;
mod overlay;
mod own;
mod prune;
mod rejection;
mod remove;
mod schema_node;
mod versions;

use keelson_objects::field_set::path::PathElement;

pub use self::apply::{Applied, apply, update};
pub use self::entries::{Entries, Identity, Operation, is_reset};
pub use self::overlay::{Misfit, overlay};
pub use self::rejection::{Conflict, Conflicts, Rejection};
pub use self::schema_node::SchemaNode;
pub use self::versions::Versions;

/// Why an object cannot be compared or merged: the path, and what is wrong there.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct Malformed {
    pub path: String,
    pub problem: String,
}

impl Malformed {
    fn new(problem: impl Into<String>) -> Malformed {
        Malformed {
            path: String::new(),
            problem: problem.into(),
        }
    }

    /// The same, seen from one step further up.
    fn below(mut self, element: &PathElement) -> Malformed {
        self.path.insert_str(0, &element.to_string());
        self
    }
}

#[cfg(test)]
mod tests;
