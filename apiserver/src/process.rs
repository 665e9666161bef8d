//! The process: what its flags say, until it is asked to end.
//!
//! An async function is compiled in the crate that awaits it. From `main.rs`, much of this one
//! would be compiled twice.

use std::process::ExitCode;

use keelson_process::{BoxError, Process};

use crate::{Options, server};

pub fn process() -> ExitCode {
    if let Some(outcome) =
        crate::check_encryption::if_asked().or_else(crate::import::check_if_asked)
    {
        return outcome;
    }
    let options: Options = keelson_process::configuration::parse();
    let telemetry = options.telemetry.clone();
    keelson_process::main("apiserver", &telemetry, |process| {
        keelson_process::descriptors::raise_limit();
        run(options, process)
    })
}

/// Serves, unless a flag asks for a task that needs only the store.
async fn run(options: Options, process: Process) -> Result<(), BoxError> {
    if options.compare_encryption && options.skip_encryption_check {
        return Ok(());
    }
    if options.compare_encryption {
        let store = server::open_store(&options, &process).await?;
        return apiserver_listeners::peer_encryption::before_joining(&store).await;
    }
    if options.import {
        return crate::import::load(&server::open_store(&options, &process).await?).await;
    }
    server::run(options, process, Box::new(drop)).await
}
