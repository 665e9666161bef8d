//! Generates `docs/reference/commands.md` from the `--help` of every binary, and fails if the page
//! in the repository differs.

use std::path::PathBuf;
use std::process::Command;

use crate::top;

const PAGE: &str = "docs/reference/commands.md";
const REGENERATE: &str = "sudo deploy/test docs";
/// With this variable set, the test writes the page instead of comparing it.
const WRITE: &str = "KEELSON_WRITE_DOCS";

/// Where the page starts. Subcommands are found in the help texts; those of `raftstore` have a
/// parser of their own.
const COMMANDS: [&str; 11] = [
    "keelson",
    "apiserver",
    "controllers",
    "scheduler",
    "nodeagent",
    "nodeproxy",
    "gateway",
    "raftstore",
    "raftstore snapshot",
    "raftstore recover",
    "cni-bridge",
];

/// Returns the path of a binary in the build for the tests.
fn binary(name: &str) -> PathBuf {
    let binary = PathBuf::from(env!("CARGO_TARGET_TMPDIR"))
        .with_file_name("debug")
        .join(name);
    assert!(
        binary.exists(),
        "{} is not built: run `cargo build --workspace --bins`",
        binary.display()
    );
    binary
}

/// Runs without a terminal or environment variables, whose width and values would show in the text.
fn help(command: &str) -> String {
    let mut words = command.split(' ');
    let binary = binary(words.next().expect("a command has a name"));
    let output = Command::new(binary)
        .args(words)
        .arg("--help")
        .env_clear()
        .output()
        .expect("the binary runs");
    assert!(
        output.status.success(),
        "{command} --help: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout).expect("help is UTF-8");
    text.trim_end()
        .lines()
        .map(str::trim_end)
        .collect::<Vec<_>>()
        .join("\n")
}

/// Finds the lines that have an indented name and a summary in a second column, under whatever
/// heading.
fn subcommands(help: &str) -> Vec<&str> {
    let names = help
        .lines()
        .filter_map(|line| Some(line.strip_prefix("  ")?.split_once("  ")?.0));
    names
        .filter(|name| {
            name.starts_with(char::is_lowercase) && !name.contains(' ') && *name != "help"
        })
        .collect()
}

fn describe(command: &str, page: &mut String) {
    let help = help(command);
    let heading = "#".repeat(1 + command.split(' ').count());
    page.push_str(&format!("\n{heading} {command}\n\n```text\n{help}\n```\n"));
    for subcommand in subcommands(&help)
        .into_iter()
        .filter(|_| help.contains("COMMAND>") || help.contains("[COMMAND]"))
    {
        describe(&format!("{command} {subcommand}"), page);
    }
}

fn generate() -> String {
    let binaries = COMMANDS.iter().filter(|command| !command.contains(' '));
    let links: Vec<String> = binaries.map(|name| format!("[{name}](#{name})")).collect();
    let mut page = format!(
        "# Commands\n\n\
         This page is generated from `--help` by `{REGENERATE}`. Do not edit it.\n\n\
         You type only `keelson`. `why`, `plan`, `network`, `trace`, `history`, `at`, `undelete`, `revert`, `volumes` and `ui` need only a kubeconfig.\n\
         The commands that administer a machine need root.\n\
         `keelson` starts the other binaries; [Configuration](../tasks/configuration.md) says how to pass flags to them.\n\n\
         {}\n",
        links.join(" · ")
    );
    for command in COMMANDS {
        describe(command, &mut page);
    }
    page
}

#[test]
fn the_command_reference_is_current() {
    let (path, generated) = (top().join(PAGE), generate());
    if std::env::var_os(WRITE).is_some() {
        std::fs::write(&path, &generated).expect("the page is writable");
    }
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let first_change = generated
        .lines()
        .zip(stored.lines())
        .find(|(generated, stored)| generated != stored);
    assert!(
        generated == stored,
        "{PAGE} is stale: run `{REGENERATE}` and commit it. (--help, page): {first_change:?}"
    );
}

#[test]
fn subcommands_are_read_from_a_help_text() {
    let help = "Usage: x\n\nCommands:\n  up    Start\n          and go on\n  down  Stop\n  help  Print\n\nOptions:\n  -h";
    assert_eq!(subcommands(help), ["up", "down"]);
    assert!(subcommands("Usage: x\n\nOptions:\n  -h").is_empty());
}

#[test]
fn every_component_has_the_version_of_the_changelog_and_a_commit() {
    let changelog =
        std::fs::read_to_string(top().join("CHANGELOG.md")).expect("there is a changelog");
    let version = changelog
        .lines()
        .find_map(|line| line.strip_prefix("## ")?.split(',').next())
        .expect("a heading");
    let components = COMMANDS
        .into_iter()
        .filter(|name| !name.contains(' ') && *name != "cni-bridge");
    for name in components.chain(["kubectl-keelson"]) {
        let output = Command::new(binary(name))
            .arg("--version")
            .output()
            .expect("the binary runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            printed.starts_with(&format!("{name} {version} (commit ")),
            "{printed}"
        );
    }
}
