//! What the commands do with the configuration file, which `keelson_config` reads.
//!
//! Keys that are flags of `up` and `join` are added to their command lines ([`command_line`]), so
//! both are validated by the same code.

mod command_line;
mod show;

pub use command_line::with_configured_flags;
pub use show::show;
