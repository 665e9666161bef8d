//! The controllers process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    controllers::process()
}
