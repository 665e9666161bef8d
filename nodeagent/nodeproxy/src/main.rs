//! The node proxy's process.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use keelson_process::{allocator, version};

keelson_process::fast_allocator!(allocator::QUIET);

fn main() -> ExitCode {
    version::set_commit(version::head!());
    nodeproxy::process()
}
