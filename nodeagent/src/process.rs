//! The process: what its flags say, until it is asked to end.
//!
//! An async function is compiled in the crate that awaits it. From `main.rs`, much of this one
//! would be compiled twice.

use std::process::ExitCode;

use keelson_process::{allocator, configuration};

use crate::kubelet_configuration;
use crate::options::Options;

pub fn process() -> ExitCode {
    if let Some(code) = nodeagent_volumes::copier::if_asked()
        .or_else(crate::guard::if_asked)
        .or_else(nodeagent_tunnel::if_asked)
    {
        return code;
    }
    allocator::one_heap();
    // Pods read much of what the agent makes: whoever started it has no say in its modes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let warn = |warning| eprintln!("nodeagent: warning: {warning}");
    let arguments = match kubelet_configuration::expand(std::env::args_os().collect(), warn) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("nodeagent: {error}");
            return ExitCode::FAILURE;
        }
    };
    let options: Options = match configuration::parse_from(arguments) {
        Ok(options) => options,
        Err(error) => error.exit(),
    };
    let telemetry = options.telemetry.clone();
    keelson_process::main("nodeagent", &telemetry, |process| {
        crate::run::run(options, process)
    })
}
