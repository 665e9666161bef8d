//! What the supervisor does for a node's containerd: it loads images from archives, and repairs its
//! databases.

mod aside;
mod bolt;
mod databases;
pub mod images;
pub mod loaded_images;
mod repair;
mod watch;

pub use repair::{erase_database, note_stop, obstacle, problems, repair, request};
pub use watch::keep;
