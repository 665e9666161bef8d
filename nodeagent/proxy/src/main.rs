//! The node proxy's process.

use std::process::ExitCode;

use keelson_process::allocator;
use nodeproxy::CommandLine;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    let command_line: CommandLine = keelson_process::configuration::parse();
    let telemetry = command_line.options.telemetry.clone();
    keelson_process::main("nodeproxy", &telemetry, |process| command_line.run(process))
}
