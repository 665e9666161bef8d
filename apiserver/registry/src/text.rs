//! What kinds and their parts are named by.

use std::borrow::Cow;

/// Text that is static for built-in kinds and owned for custom ones.
pub type Text = Cow<'static, str>;
