//! The gateway's process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use gateway::Options;
use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::BUSY);

fn main() -> ExitCode {
    let options: Options = keelson_process::configuration::parse();
    let telemetry = options.telemetry().clone();
    keelson_process::main("gateway", &telemetry, |process| gateway::run(options, process))
}
