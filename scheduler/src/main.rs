//! The scheduler's process.

use std::process::ExitCode;

use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    scheduler::process()
}
