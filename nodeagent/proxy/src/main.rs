//! The node proxy's process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use keelson_process::allocator;
use nodeproxy::options::Options;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    let options: Options = keelson_process::configuration::parse();
    let telemetry = options.telemetry.clone();
    keelson_process::main("nodeproxy", &telemetry, |process| nodeproxy::serve(options, process))
}
