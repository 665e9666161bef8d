//! The flags for encryption at rest, and what they come to.

use crate::config_file::Error;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "encryption-at-rest")]
#[command(next_help_heading = "Encryption at rest")]
pub(crate) struct Flags {}

/// The default is what no flags come to.
#[derive(Default)]
pub(crate) struct Config {}

impl Flags {
    /// Reads every file that the flags name, so that a mistake ends the process before it serves.
    pub fn load(&self) -> Result<Config, Error> {
        Ok(Config {})
    }
}
