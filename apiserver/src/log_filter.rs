//! `--log-level` names modules by their public paths, such as `apiserver::cache`, whichever crate they are in.

/// Crates whose root is the module of that name.
const MODULES: [&str; 8] =
    ["admission", "explain", "expressions", "history", "kinds", "listeners", "storage", "validation"];
/// Crates with further modules, which once were the server's own.
const CRATES: [&str; 6] = ["admission", "core", "handlers", "listeners", "storage", "validation"];

/// Adds to each directive about a module the same for the targets that its events may have.
pub(crate) fn with_crates(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        directives.push(directive.to_owned());
        let Some(below) = directive.trim().strip_prefix("apiserver::") else { continue };
        let below = below.strip_prefix("doors").map_or_else(|| below.to_owned(), |rest| format!("listeners{rest}"));
        if MODULES.iter().any(|module| below.starts_with(module)) {
            directives.push(format!("apiserver_{below}"));
        } else {
            directives.extend(CRATES.map(|name| format!("apiserver_{name}::{below}")));
            directives.push(format!("apiserver::controllers::{below}"));
        }
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::with_crates;

    #[test]
    fn a_module_is_found_in_its_crate() {
        assert_eq!(with_crates("info,apiserver=debug"), "info,apiserver=debug");
        for (given, expected) in [
            ("apiserver::cache::feed=debug", "apiserver_core::cache::feed=debug"),
            ("apiserver::storage=debug", "apiserver_storage=debug"),
            ("apiserver::doors::gate=off", "apiserver_listeners::gate=off"),
            ("apiserver::repair=debug", "apiserver::controllers::repair=debug"),
        ] {
            assert!(with_crates(given).split(',').any(|directive| directive == expected), "{given}");
        }
    }
}
