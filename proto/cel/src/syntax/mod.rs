//! From text to a tree: tokens, literals, grammar, macros. Sizes and depths have upstream's limits,
//! so that whatever walks the tree later may recurse.

mod literal;
mod parser;
mod token;
pub(crate) mod tree;

pub(crate) use parser::{Parsing, parse};
