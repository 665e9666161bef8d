//! The controllers process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    let options: controllers::Options = keelson_process::configuration::parse();
    let mut telemetry = options.telemetry.clone();
    telemetry.log_level = controllers::log_filter::with_groups(&telemetry.log_level);
    keelson_process::main("controllers", &telemetry, |process| controllers::run(options, process))
}
