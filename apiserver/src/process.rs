//! The process: what its flags say, until it is asked to end.
//!
//! An async function is compiled in the crate that awaits it. From `main.rs`, much of this one would be compiled twice.

use std::process::ExitCode;

pub fn process() -> ExitCode {
    if let Some(outcome) = crate::check_encryption::if_asked().or_else(crate::import::check_if_asked) {
        return outcome;
    }
    let command_line: crate::CommandLine = keelson_process::configuration::parse();
    let mut telemetry = command_line.options.telemetry.clone();
    telemetry.log_level = crate::log_filter::with_crates(&telemetry.log_level);
    keelson_process::main("apiserver", &telemetry, |process| {
        keelson_process::descriptors::raise_limit();
        command_line.run(process, Box::new(drop))
    })
}
