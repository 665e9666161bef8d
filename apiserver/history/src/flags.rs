//! The flags of the history, and what they come to.

use std::path::PathBuf;
use std::time::Duration;

use apiserver_validation::config_file::Error;
use keelson_formats::durations;
use keelson_formats::quantity::Quantity;

use super::files::{self, Bounds};

const MIN_HISTORY_BYTES: u64 = 1 << 20;
/// So that no sum of times overflows.
const MAX_AGE: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

#[derive(Debug, Clone, clap::Args)]
#[group(id = "history")]
#[command(next_help_heading = "History")]
pub struct Flags {
    /// Directory in which this server keeps every revision of every object; without one it keeps
    /// none
    #[arg(long, value_name = "DIR", overrides_with = "history_dir")]
    history_dir: Option<PathBuf>,

    /// How long revisions are kept; 0 turns the history off and deletes its files
    #[arg(long, value_name = "DURATION", default_value = "168h", value_parser = durations::parse)]
    history_max_age: Duration,

    /// Disk space for the history; beyond it, the oldest revisions are dropped
    #[arg(long, value_name = "QUANTITY", default_value = "400Mi")]
    history_max_size: String,
}

pub struct Config {
    pub(super) directory: PathBuf,
    pub(super) bounds: Bounds,
}

impl Flags {
    /// None: no history is kept.
    pub fn load(&self) -> Result<Option<Config>, Error> {
        let size = Quantity::from_value(&self.history_max_size.as_str().into()).ok();
        let bytes = size
            .and_then(|size| u64::try_from(size.value()).ok())
            .filter(|bytes| *bytes >= MIN_HISTORY_BYTES);
        let bytes = bytes.ok_or_else(|| {
            Error::in_flag(
                "--history-max-size",
                "expected at least 1Mi; --history-max-age=0 turns the history off",
            )
        })?;
        let Some(directory) = self.history_dir.clone() else {
            return Ok(None);
        };
        if self.history_max_age.is_zero() {
            files::remove_all(&directory).map_err(|error| Error::in_file(&directory, error))?;
            return Ok(None);
        }
        let age = self.history_max_age.min(MAX_AGE).as_micros() as i64;
        Ok(Some(Config {
            directory,
            bounds: Bounds { age, bytes },
        }))
    }
}
