//! What goes wrong while an expression runs. `||`, `&&` and loops over them may absorb it.

use std::borrow::Cow;

use crate::types::Type;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Failed(Cow<'static, str>),
    /// The function is not for values of these types.
    #[error("no such overload")]
    NoOverload,
    /// The expression cost more than it may. Nothing absorbs this.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
}

impl Error {
    pub(crate) const fn text(message: &'static str) -> Self {
        Self::Failed(Cow::Borrowed(message))
    }

    pub fn new(message: String) -> Self {
        Self::Failed(Cow::Owned(message))
    }

    pub(crate) fn conversion(from: &Type, to: &Type) -> Self {
        Self::new(format!(
            "type conversion error from '{}' to '{}'",
            from.runtime_name(),
            to.runtime_name()
        ))
    }

    pub(crate) fn no_such_key(key: &impl std::fmt::Display) -> Self {
        Self::new(format!("no such key: {key}"))
    }
}
