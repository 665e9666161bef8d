//! The overview in `--help`, which groups the commands by task, and each command's examples. clap
//! has no headings for subcommands.

use std::fmt::Write as _;

use clap::{Command, Parser};

/// Each heading, with the name and the summary of its commands. A command's own help describes it
/// in full.
const GROUPS: [(&str, &[(&str, &str)]); 7] = [
    (
        "Run this machine",
        &[
            (
                "up",
                "Create or start the cluster, and apply its configuration",
            ),
            (
                "import",
                "Take over a cluster of k3s or kubeadm, or go back to it",
            ),
            ("down", "Stop the cluster, and keep its data"),
            ("status", "Show processes, store members and nodes"),
            (
                "config",
                "Show the settings in force, or change those of all machines",
            ),
            ("restart", "Restart one component"),
            ("upgrade", "Upgrade this machine or the cluster, or go back"),
        ],
    ),
    (
        "Add and remove machines",
        &[
            (
                "token",
                "Create and revoke the tokens with which machines join",
            ),
            ("join", "Join this machine to a cluster"),
            ("node", "Drain, reboot or remove a node"),
        ],
    ),
    (
        "Find out what is wrong",
        &[
            ("why", "Name the cause of a failure, and what to do"),
            (
                "plan",
                "Foresee what a drain, a deletion or an apply would do",
            ),
            ("logs", "Print the logs of a machine's components"),
            ("doctor", "Check whether this machine can run a node"),
            ("network", "Show which workloads talk to each other"),
            (
                "trace",
                "Show an object's way through the cluster as a timeline",
            ),
            ("ui", "Open a read-only web page"),
            ("support", "Write an archive for a bug report"),
        ],
    ),
    (
        "Look back and undo",
        &[
            ("history", "Show who changed what"),
            ("at", "Run kubectl against the cluster as it was"),
            ("undelete", "Bring a deleted object back"),
            ("revert", "Set an object back to an earlier revision"),
        ],
    ),
    (
        "Keep data safe",
        &[
            ("backup", "Back up the cluster and its volumes"),
            (
                "restore",
                "Restore a cluster, a namespace, a claim or files",
            ),
            ("volumes", "Show each claim's node, use and last backup"),
            ("volume", "Move, snapshot, roll back or convert a volume"),
            ("store", "Maintain and recover the Raft store"),
        ],
    ),
    (
        "Control access",
        &[
            (
                "kubeconfig",
                "Print a kubeconfig for another machine or user",
            ),
            ("certs", "Show, renew and revoke certificates"),
            ("keys", "Show and rotate the encryption and signing keys"),
            ("check", "Evaluate the CIS Kubernetes Benchmark"),
        ],
    ),
    (
        "Other commands",
        &[
            (
                "images",
                "Push images to the cluster, list them, or remove them",
            ),
            ("version", "Print the version and the commit"),
            ("completions", "Print a completion script for a shell"),
        ],
    ),
];

/// The arguments of one example in each line. A command shows the lines that begin with its name.
const EXAMPLES: &str = include_str!("examples.txt");

/// Parses a command line like [`Parser::parse_from`], with the overview and the examples in the
/// help.
pub fn parse<Arguments: Parser>(
    arguments: impl IntoIterator<Item = std::ffi::OsString>,
) -> Arguments {
    let matches = with_help(Arguments::command()).get_matches_from(arguments);
    Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Adds the overview and the examples to the top-level command.
pub fn with_help(command: Command) -> Command {
    let binary = command
        .get_bin_name()
        .unwrap_or(command.get_name())
        .to_owned();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{}\nType `{binary} COMMAND --help` for its options and examples.",
        overview(&command)
    );
    command
        .help_template(template)
        .mut_subcommands(|subcommand| with_examples(subcommand, &binary, ""))
}

/// Lists those commands of each group that this binary has.
fn overview(command: &Command) -> String {
    let mut text = String::new();
    for (heading, entries) in GROUPS {
        let mut present = entries
            .iter()
            .filter(|(name, _)| command.find_subcommand(name).is_some())
            .peekable();
        if present.peek().is_some() {
            let _ = writeln!(text, "\n{heading}:");
        }
        for (name, summary) in present {
            let _ = writeln!(text, "  {name:<11}  {summary}");
        }
    }
    text
}

/// Adds examples to a command and its subcommands. `parents` has the names that lead to it, each
/// followed by a space.
fn with_examples(command: Command, binary: &str, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let examples = EXAMPLES
        .lines()
        .filter(|line| *line == path.trim_end() || line.starts_with(&path));
    // The kubectl plugin has only some of the subcommands of `images`.
    let is_absent = |word: &str| {
        command.is_subcommand_required_set()
            && !word.starts_with('-')
            && command.find_subcommand(word).is_none()
    };
    let examples = examples.filter(|line| {
        !line
            .strip_prefix(&path)
            .and_then(|rest| rest.split(' ').next())
            .is_some_and(is_absent)
    });
    let examples: String = examples
        .map(|line| format!("\n  {binary} {line}"))
        .collect();
    let command = command.mut_subcommands(|subcommand| with_examples(subcommand, binary, &path));
    if examples.is_empty() {
        command
    } else {
        command.after_help(format!("Examples:{examples}"))
    }
}
