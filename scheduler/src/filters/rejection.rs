//! Why a node does not do.

use std::borrow::Cow;

use crate::plugin::Plugin;

/// Why a node does not do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub plugin: Plugin,
    pub reasons: Vec<String>,
    /// Whether removing pods from the node could change it.
    pub resolvable: bool,
}

impl Rejection {
    pub fn new(plugin: Plugin, reason: impl Into<String>, resolvable: bool) -> Rejection {
        Rejection { plugin, reasons: vec![reason.into()], resolvable }
    }
}

/// A pod that fits nowhere is refused by thousands of nodes for a few reasons, so the usual ones are made once.
pub(crate) type SharedRejection = Cow<'static, Rejection>;

pub(crate) type Verdict = Result<(), SharedRejection>;

/// The verdict of a rejection that is always the same, from the arguments of [`Rejection::new`].
macro_rules! refuse {
    ($($argument:expr),*) => {{
        use std::{borrow::Cow, sync::LazyLock};
        use $crate::filters::Rejection;

        static REJECTION: LazyLock<Rejection> = LazyLock::new(|| Rejection::new($($argument),*));
        Err(Cow::Borrowed(&*REJECTION))
    }};
}

pub(super) use refuse;
