//! The registry: every kind that this server serves, as data.
//!
//! A [`Kind`] says what a kind is called, which verbs, subresources and columns it has, and points
//! to its
//! [`Strategy`]: the small functions that upstream calls defaults, `PrepareForCreate`, `ValidateUpdate` and so on.
//! The pipeline has one generic handler for each verb and asks the registry for everything that
//! differs. Built-in kinds are listed by `kinds::all()`; a custom kind is one more entry, which may
//! go again: [`Registry`] has the kinds of the present moment.
//!
//! The registry is a snapshot that is swapped whole, so a request reads it without a lock.

#![forbid(unsafe_code)]

mod column;
pub mod defaults;
mod derived;
mod extension;
mod form;
mod kind;
pub mod port_range;
mod present;
mod strategy;
mod subresource;
mod table;
pub mod tables;
mod text;
mod translation;
pub mod user;
mod verb;
mod view;

pub use column::{Cell, Column};
pub use derived::Derived;
pub use extension::Extension;
pub use form::{Converter, Form, Source};
pub use kind::{Kind, Scope, SelectableField};
pub use present::Registry;
use serde_json::Value;
pub use strategy::{Context, DeleteOptions, Plain, Strategy, Termination};
pub use subresource::{Action, ScaleFields, Subresource, Variant};
pub use table::{IncludeObject, Kinds};
pub use text::Text;
pub use translation::Translation;
pub use verb::Verb;
pub use view::{CachedObject, ClusterView};

/// The value at a path such as `spec.replicas`; null where there is none.
pub fn at<'o>(object: &'o Value, path: &str) -> &'o Value {
    path.split('.').fold(object, |value, name| {
        value.get(name).unwrap_or(&Value::Null)
    })
}
