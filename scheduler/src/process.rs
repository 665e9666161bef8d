//! The process: what its flags say, until it is asked to end.
//!
//! An async function is compiled in the crate that awaits it. From `main.rs`, much of this one
//! would be compiled twice.

use std::process::ExitCode;

use crate::configuration;
use crate::options::Options;
use crate::run::run;

pub fn process() -> ExitCode {
    let (arguments, configuration) = match configuration::expand(std::env::args_os().collect()) {
        Ok(expanded) => expanded,
        Err(error) => {
            eprintln!("scheduler: {error}");
            return ExitCode::FAILURE;
        }
    };
    for warning in &configuration.warnings {
        eprintln!("scheduler: warning: {warning}");
    }
    let mut options: Options = match keelson_process::configuration::parse_from(arguments) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    options.configuration = configuration;
    let telemetry = options.telemetry.clone();
    keelson_process::main("scheduler", &telemetry, |process| run(options, process))
}
