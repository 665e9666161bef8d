//! The directories of hand-made volumes, which belong to the user. A backup only reads them, and a
//! restore never writes over data.

pub mod awaited;
mod location;
mod restore;

pub(crate) use location::Location;
pub(crate) use restore::{inspect, restore};
