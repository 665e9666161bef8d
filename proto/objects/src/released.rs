//! What earlier releases offered, and the code no longer uses.

use crate::field::FieldError;
use crate::schema::DecodeError;

pub type ErrorList = Vec<FieldError>;

impl DecodeError {
    /// The message of the BadRequest that a request with such a body gets.
    pub fn for_request(&self, version: &str, kind: &str) -> String {
        format!("{kind} in version {version:?} cannot be handled as a {kind}: {self}")
    }
}
