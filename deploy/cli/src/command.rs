//! The frame of a command: its arguments, its runtime and its exit code.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use keelson_terminal::{Error, Result, output, platform};

// Which cluster is meant, and what to do there. A doc comment here would replace that of `Options`
// in the help.
#[derive(Args)]
pub struct With<Cluster: Args, Options: Args> {
    #[command(flatten)]
    pub cluster: Cluster,
    #[command(flatten)]
    pub options: Options,
}

#[derive(Args)]
pub struct Nested<Action: Subcommand> {
    #[command(subcommand)]
    pub action: Action,
}

/// Runs the command on this thread, and prints its error.
pub fn run(command: impl Future<Output = Result<()>>) -> ExitCode {
    platform::keep_files_private();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    match runtime
        .as_ref()
        .map_err(|error| Error::tried("start", error))
        .and_then(|it| it.block_on(command))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

pub fn fail(error: &Error) -> ExitCode {
    error.lines().iter().for_each(output::warn);
    ExitCode::FAILURE
}
