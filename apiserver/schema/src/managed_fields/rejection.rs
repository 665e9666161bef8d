//! Why an apply does not happen, in upstream's words.

use std::fmt;

use keelson_objects::status::StatusError;

use super::{Identity, Malformed, Operation};

/// A field that another manager owns and that an apply would change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Conflict {
    pub with: Identity,
    pub path: String,
}

/// The conflicts of an apply, which are displayed in upstream's words. The list is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflicts(pub Vec<Conflict>);

#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    #[error(transparent)]
    Conflicts(#[from] Conflicts),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Conversion(#[from] StatusError),
}

impl fmt::Display for Identity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:?}", self.manager)?;
        if !self.subresource.is_empty() {
            write!(formatter, " with subresource {:?}", self.subresource)?;
        }
        match self.operation {
            Operation::Apply => Ok(()),
            Operation::Update => write!(formatter, " using {}", self.api_version),
        }
    }
}

impl fmt::Display for Conflicts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = &self.0[..] {
            return write!(
                formatter,
                "Apply failed with 1 conflict: conflict with {}: {}",
                only.with, only.path
            );
        }
        write!(formatter, "Apply failed with {} conflicts: ", self.0.len())?;
        for (index, of_one) in self
            .0
            .chunk_by(|left, right| left.with == right.with)
            .enumerate()
        {
            write!(
                formatter,
                "{}conflicts with {}:",
                if index == 0 { "" } else { "\n" },
                of_one[0].with
            )?;
            of_one
                .iter()
                .try_for_each(|conflict| write!(formatter, "\n- {}", conflict.path))?;
        }
        Ok(())
    }
}

impl std::error::Error for Conflicts {}
