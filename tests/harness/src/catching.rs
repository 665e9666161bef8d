//! Panics as failures.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook};
use std::sync::Once;

use super::Result;

thread_local! {
    /// What the thread's last panic said, where somebody waits for it.
    static SAID: Cell<Option<String>> = const { Cell::new(None) };
}

/// Makes an error of a panic of this thread. It says what the panic would have printed, location
/// and all, which would else stand apart from the rest of the failure.
pub fn catching<Seen>(work: impl FnOnce() -> Result<Seen>) -> Result<Seen> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        set_hook(Box::new(|panic| match SAID.take() {
            Some(_) => SAID.set(Some(panic.to_string().replacen('\n', " ", 1))),
            None => eprintln!("{panic}"),
        }));
    });
    let outer = SAID.replace(Some(String::new()));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    let said = SAID.replace(outer).unwrap_or_default();
    outcome.unwrap_or_else(|_| Err(said.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_an_error_that_says_where() {
        let outer = catching(|| {
            let inner = catching::<()>(|| panic!("the inner one"));
            assert!(inner.is_err_and(|error| error.to_string().contains("the inner one")));
            assert_eq!(catching(|| Ok(3))?, 3);
            panic!("the outer one")
        });
        let said = outer
            .map(|()| "nothing".to_owned())
            .unwrap_or_else(|error| error.to_string());
        assert!(
            said.contains("catching.rs:") && said.ends_with("the outer one"),
            "{said}"
        );
    }
}
