//! Finds the commit from which a binary is built.
//!
//! It is a macro so that a new commit recompiles only each binary's `main`. A build script would
//! recompile the libraries too, and the crate `git-version` follows the index, which `git status`
//! rewrites.

#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to the first eight digits of `HEAD` as an `Option<&str>`, which is `None` outside a git
/// checkout.
#[proc_macro]
pub fn head(_: TokenStream) -> TokenStream {
    let hash = rev_parse(&["HEAD"]);
    let short_hash = hash.as_ref().and_then(|hash| hash.get(..8));
    let branch = rev_parse(&["--symbolic-full-name", "HEAD"]).unwrap_or_default();
    // Cargo compiles a crate again when a file changes that it has included.
    let mut includes = String::new();
    for name in ["HEAD", "logs/HEAD", &branch] {
        if let Some(file) =
            rev_parse(&["--git-path", name]).filter(|file| Path::new(file).is_file())
        {
            includes += &format!("const _: &[u8] = include_bytes!({file:?});");
        }
    }
    format!("{{ {includes} {short_hash:?} }}")
        .parse()
        .expect("quoted strings are valid Rust")
}

/// Runs `git rev-parse` on Keelson's own repository, and never on one that merely contains an
/// unpacked archive.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let git_dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)?
        .join(".git");
    let output = Command::new("git")
        .arg("--git-dir")
        .arg(git_dir)
        .arg("rev-parse")
        .args(arguments)
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
