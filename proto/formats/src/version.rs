//! Keelson's version, in the forms in which it is shown.
//!
//! The crates are not published, and their own version says nothing.

use std::sync::OnceLock;

pub use keelson_commit::head;

/// Expands to the version as a literal, for `concat!`. A test compares it with the changelog's
/// first heading.
#[macro_export]
macro_rules! version_number {
    () => {
        "0.8.0"
    };
}
pub use version_number as number;

/// Expands to the minor version of Kubernetes that Keelson implements, as a literal.
#[macro_export]
macro_rules! version_of_kubernetes {
    () => {
        37
    };
}
pub use version_of_kubernetes as kubernetes_minor;

static COMMIT: OnceLock<Option<&str>> = OnceLock::new();

/// Records the commit of this binary. Each `main` begins with `set_commit(head!())`.
pub fn set_commit(commit: Option<&'static str>) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the abbreviated commit, unless the binary was built outside a git checkout.
pub fn commit() -> Option<&'static str> {
    *COMMIT.get()?
}

/// Returns the version for people, such as `0.6.0 (commit 1a2b3c4d)`.
pub fn text() -> &'static str {
    static TEXT: OnceLock<String> = OnceLock::new();
    commit().map_or(number!(), |commit| {
        TEXT.get_or_init(|| format!("{} (commit {commit})", number!()))
    })
}

/// Returns the version that nodes and the API report, such as `v1.37.0+keelson-0.6.0.1a2b3c4d`.
pub fn of_kubernetes() -> String {
    commit().map_or(KUBERNETES.to_owned(), |commit| {
        format!("{KUBERNETES}.{commit}")
    })
}

/// The version of Kubernetes that Keelson implements, with Keelson's own as build metadata.
pub const KUBERNETES: &str = concat!("v1.", kubernetes_minor!(), ".0+keelson-", number!());
