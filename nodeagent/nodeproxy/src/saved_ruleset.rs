//! For tests: saves and loads the ruleset of the thread's network namespace, as an administrator
//! does.

use std::process::Command;

fn shell(script: &str, ruleset: &str) -> String {
    let output = Command::new("sh")
        .args(["-c", script, "sh", ruleset])
        .output()
        .expect("sh runs");
    assert!(
        output.status.success(),
        "{script}: {}\n{ruleset}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

pub fn list() -> String {
    shell("nft list ruleset", "")
}

/// Also checks that the ruleset loads where no interface exists, as at boot, and can be saved and
/// loaded again there.
pub fn save() -> String {
    let saved = list();
    let at_boot = r#"printf %s "$1" | unshare --net sh -ec 'nft -f -; nft list ruleset'"#;
    shell(at_boot, &shell(at_boot, &saved));
    saved
}

pub fn load(ruleset: &str) {
    shell(r#"printf '%s\n' "$1" | nft -f -"#, ruleset);
}
