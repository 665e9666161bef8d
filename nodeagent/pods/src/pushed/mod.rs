//! The agent's part in pushed images: it knows what their names stand for, and holds the copies
//! that the API server gives it.

mod catalog;
mod holder;

pub use catalog::Names;
pub use holder::Holder;
