//! Images that are pushed to the cluster: what `keelson`, the API server and the agents agree on.
//!
//! The [`Catalog`] in the store says which digest a name stands for, and which two nodes *hold* its
//! blobs. Holders keep them in plain files, out of the reach of containerd and its garbage
//! collection. Each [`Scope`] has its own files, so a namespace can build an image only from bytes
//! that it has sent itself.
//!
//! The API server authorizes a push, passes its chunks on to one holder, and keeps the copies at
//! two, at two [sites] if there are several. Agents fetch from the holders.

#![forbid(unsafe_code)]

pub mod archive;
pub mod catalog;
mod documents;
mod names;
pub mod placement;
pub mod protocol;
pub mod sites;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Image};
pub use documents::{Blob, MAX_DOCUMENT_BYTES, MAX_DOCUMENTS, MAX_IMAGE_BYTES, Walk};
pub use names::{Digest, Hasher, Scope, pushed_name, typed_name, whole_name};
