//! Runs the tests that `deploy/test` has built.

fn main() -> std::process::ExitCode {
    keelson_e2e::suite::main()
}
