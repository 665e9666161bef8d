//! Structural schemas: what every kind, built in or custom, looks like, held once and read by all.
//!
//! [`builtin`] is the schema of Kubernetes' own kinds, read from the fact tables in `facts/`.
//! Decoding (type errors, unknown fields, pruning), static defaults, strategic merge, the protobuf
//! transcoder and the published OpenAPI all walk it through the cheap handle [`SchemaRef`].
//!
//! The crate promises: small memory (about a megabyte for all built-in kinds, no descriptions in
//! it), no work per request beyond the fields that the request has, and upstream's wording in every
//! error.

#![forbid(unsafe_code)]

mod builder;
mod bytes;
mod decode;
mod default;
mod disabled;
mod equality;
mod facts;
mod go;
pub mod go_regex;
pub mod locate;
pub mod managed_fields;
mod model;
mod normalize;
pub mod openapi;
pub mod patch;
pub mod protobuf;
mod reference;
mod served;
pub mod structural;

use std::sync::LazyLock;

pub use self::builder::BuildError;
pub use self::bytes::{canonical_bytes, is_canonical_base64};
pub use self::decode::{DecodeError, FieldValidation, decode, decode_with};
pub use self::default::default;
pub use self::disabled::drop_disabled;
pub use self::equality::{equivalent, identical, respell};
pub use self::model::{Definitions, ListType, PatchStrategy, Shape};
pub(crate) use self::model::{Field, FieldFlags, NodeId, TypeId};
pub(crate) use self::normalize::{complete, is_always_written, is_null_when_unset, is_omitted};
pub use self::reference::SchemaRef;
pub use self::served::{Source, as_served, as_stored};

/// The schemas of all built-in kinds. Read from the fact tables on first use (a few milliseconds),
/// then shared.
pub fn builtin() -> &'static Definitions {
    static BUILTIN: LazyLock<Definitions> = LazyLock::new(|| {
        facts::read(
            include_str!(concat!(env!("OUT_DIR"), "/facts.txt")),
            include_str!("../facts/defaults.table"),
            include_str!("../facts/disabled.table"),
        )
        .expect("the checked-in fact tables are well-formed; a unit test reads them")
    });
    &BUILTIN
}
