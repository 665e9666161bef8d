//! Structural schemas: what the objects of a custom kind look like, as its definition says.
//!
//! A [`Schema`] is read from the definition's `openAPIV3Schema`. By it an object loses unknown
//! fields ([`Schema::prune`]) and gets defaults ([`Schema::fill_in`]), and is validated in
//! upstream's words ([`Schema::validate`]). Prose is left where it is: published documents take it
//! from the definition.

mod check_digits;
mod default;
mod embedded;
mod failure;
mod formats;
mod items;
mod model;
mod numbers;
mod old;
mod prune;
mod read;
mod types;
mod validate;

pub use self::embedded::Embedded;
pub use self::formats::is_known as is_known_format;
pub use self::model::{Additional, ListType, Pattern, Rules, Schema, Type};
pub use self::prune::METADATA;

#[cfg(test)]
mod tests;
