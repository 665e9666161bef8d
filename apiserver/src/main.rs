use std::process::ExitCode;

use keelson_process::allocator;

keelson_process::fast_allocator!(allocator::BUSY);

fn main() -> ExitCode {
    let options: apiserver::Options = keelson_process::configuration::parse();
    let mut telemetry = options.telemetry.clone();
    // All that the HTTP/2 server warns of is a client that gave up an answer, which is how every watch ends.
    if !telemetry.filter().contains("actix_http") {
        telemetry.log_level = format!("{},actix_http::h2::dispatcher=error", telemetry.filter());
        telemetry.verbosity = None;
    }
    keelson_process::main("apiserver", &telemetry, |process| {
        keelson_process::descriptors::raise_limit();
        apiserver::run(options, process)
    })
}
