//! The flags for requests, and what they come to.

use crate::config_file::Error;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "requests")]
#[command(next_help_heading = "Requests")]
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

pub(crate) struct Gate {
    pub pipeline: std::sync::Arc<crate::pipeline::Pipeline>,
}

impl Gate {
    pub fn new(
        pipeline: std::sync::Arc<crate::pipeline::Pipeline>,
        _config: Config,
        _process: &keelson_process::Process,
    ) -> std::sync::Arc<Gate> {
        Gate::plain(pipeline)
    }

    pub fn plain(pipeline: std::sync::Arc<crate::pipeline::Pipeline>) -> std::sync::Arc<Gate> {
        std::sync::Arc::new(Gate { pipeline })
    }

    pub async fn keep(&self) {
        std::future::pending::<()>().await;
    }

    pub async fn finish(&self) {}
}
