//! The flags for encryption at rest, and what they come to.

use std::path::PathBuf;

use apiserver_validation::config_file::Error;

use super::configuration::Configuration;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "encryption-at-rest")]
#[command(next_help_heading = "Encryption at rest")]
pub struct Flags {
    /// EncryptionConfiguration that says which resources are encrypted in the store, and with which
    /// keys
    #[arg(
        long,
        value_name = "FILE",
        overrides_with = "encryption_provider_config"
    )]
    encryption_provider_config: Option<PathBuf>,

    /// Apply changes of that file without a restart
    #[arg(
        long,
        value_name = "BOOL",
        action = clap::ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = false,
        default_missing_value = "true",
        overrides_with = "encryption_provider_config_automatic_reload"
    )]
    encryption_provider_config_automatic_reload: bool,
}

/// The default is what no flags come to.
#[derive(Default)]
pub struct Config {
    pub(super) file: Option<(PathBuf, Configuration)>,
    pub(super) reloads: bool,
}

impl Flags {
    /// Reads every file that the flags name, so that a mistake ends the process before it serves.
    pub fn load(&self) -> Result<Config, Error> {
        let reloads = self.encryption_provider_config_automatic_reload;
        match &self.encryption_provider_config {
            Some(path) => Ok(Config {
                file: Some((path.clone(), Configuration::read(path)?)),
                reloads,
            }),
            None if reloads => Err(Error::in_flag(
                "--encryption-provider-config-automatic-reload",
                "it must be set with --encryption-provider-config",
            )),
            None => Ok(Config::default()),
        }
    }
}
