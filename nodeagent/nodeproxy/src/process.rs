//! The process: what its flags say, until it is asked to end.
//!
//! An async function is compiled in the crate that awaits it. From `main.rs`, much of this one
//! would be compiled twice.

use std::process::ExitCode;

use crate::options::Options;
use crate::run::run;

pub fn process() -> ExitCode {
    let options: Options = keelson_process::configuration::parse();
    let telemetry = options.telemetry.clone();
    keelson_process::main("nodeproxy", &telemetry, |process| run(options, process))
}
