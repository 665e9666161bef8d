//! What the API server asks the scheduler and the controllers for `keelson why` and `keelson plan`,
//! and what they reply.
//!
//! They decide with the code that they decide with in earnest, and write nothing. A component
//! watches the resource [`RESOURCE`] on the gRPC API, gets each question as an event, and creates
//! the subresource [`REPLY`] of its ID. One that does not lead replies too.
//!
//! Releases run side by side during an upgrade. A question that a component cannot read gets an
//! error as its reply.
//!
//! So the API server needs neither their crates nor a port of theirs. What it asks of machines is
//! in `findings`.

#![forbid(unsafe_code)]

pub mod controllers;
pub mod findings;
pub mod scheduler;

use serde::{Deserialize, Serialize};

/// Group, version and resource. Nothing is stored there, and the REST API does not have it.
pub const RESOURCE: [&str; 3] = ["explain.keelson.dev", "v1", "questions"];
pub const REPLY: &str = "reply";

/// The object of a watch event.
#[derive(Serialize, Deserialize)]
pub struct Asked<Question> {
    pub id: String,
    pub question: Question,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodKey {
    pub namespace: String,
    pub name: String,
}
