//! Why a filter rejects a node.

use std::borrow::Cow;

use crate::plugin::Plugin;

/// The plugin that rejected a node for a pod, and its reasons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub plugin: Plugin,
    pub reasons: Vec<String>,
    /// True if preempting pods on the node could make the pod fit.
    pub resolvable: bool,
}

impl Rejection {
    pub fn new(plugin: Plugin, reason: impl Into<String>, resolvable: bool) -> Rejection {
        Rejection {
            plugin,
            reasons: vec![reason.into()],
            resolvable,
        }
    }
}

/// A rejection that may be a shared static one. Thousands of nodes reject a pod for the same few
/// reasons, so those are built once.
pub(crate) type SharedRejection = Cow<'static, Rejection>;

/// A filter's result: `Ok` if the pod may run on the node.
pub(crate) type Verdict = Result<(), SharedRejection>;

/// Evaluates to an `Err` with a static rejection, which is built once from the arguments of
/// [`Rejection::new`].
macro_rules! refuse {
    ($($argument:expr),*) => {{
        use std::{borrow::Cow, sync::LazyLock};
        use $crate::filters::Rejection;

        static REJECTION: LazyLock<Rejection> = LazyLock::new(|| Rejection::new($($argument),*));
        Err(Cow::Borrowed(&*REJECTION))
    }};
}

pub(super) use refuse;
