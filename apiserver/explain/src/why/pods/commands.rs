//! Commands that are written for a shell and get none, or the other way round.

use crate::why::prelude::*;

const SHELLS: [&str; 5] = ["sh", "bash", "ash", "dash", "zsh"];
const OPERATORS: [&str; 8] = ["&&", "||", "|", ">", ">>", "<", "&", "2>&1"];

pub fn of_container(container: &Container) -> Option<ManifestCause> {
    let handlers = [
        ("startupProbe", &container.startup_probe),
        ("livenessProbe", &container.liveness_probe),
        ("readinessProbe", &container.readiness_probe),
        ("postStart", &container.lifecycle.post_start),
        ("preStop", &container.lifecycle.pre_stop),
    ];
    let check = |field, words: Vec<&str>| {
        mistake(format!("{field} of container {}", container.name), &words)
    };
    // Without a command, the image's entrypoint may be a shell.
    check(
        "command",
        container
            .words()
            .filter(|_| !container.command.is_empty())
            .collect(),
    )
    .or_else(|| {
        handlers.iter().find_map(|(field, it)| {
            check(
                field,
                it.as_ref()?
                    .exec
                    .command
                    .iter()
                    .map(String::as_str)
                    .collect(),
            )
        })
    })
}

fn is_shell(word: &str) -> bool {
    SHELLS.contains(&word.rsplit('/').next().unwrap_or_default())
}

fn mistake(field: String, words: &[&str]) -> Option<ManifestCause> {
    let Some(shell) = words.iter().position(|word| is_shell(word)) else {
        let mut starts = words
            .iter()
            .filter_map(|word| Some(word.split_once(' ')?.0));
        return Some(
            match (
                *words.first()?,
                words.iter().find(|word| OPERATORS.contains(word)),
            ) {
                (program, _) if program.starts_with('-') => FlagAsCommand(field, program.into()),
                (_, Some(operator)) => OperatorWithoutShell(field, operator.to_string()),
                _ => FlagWithValue(
                    field,
                    starts
                        .find(|it| it.starts_with("--") && !it.contains('='))?
                        .into(),
                ),
            },
        );
    };
    // The word after -o is an option's name.
    let at = (shell + 1..words.len())
        .find(|at| !words[*at].starts_with('-') && !words[at - 1].ends_with('o'))?;
    if !words[shell..at]
        .iter()
        .any(|word| word.starts_with('-') && !word.starts_with("--") && word.contains('c'))
    {
        return words[at].contains(' ').then_some(ScriptAsFile(field));
    }
    let uses_arguments = ["$0", "$1", "$@", "$*", "${0", "${1", "${@"]
        .iter()
        .any(|it| words[at].contains(it));
    let has_more = words[at + 1..]
        .iter()
        .any(|word| *word != "--" && !is_shell(word));
    (has_more && !uses_arguments).then_some(ScriptInWords(field))
}
